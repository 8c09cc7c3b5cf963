//! Checks the layering rules in ARCHITECTURE.md, which restrict the dependencies of each module.

use crate::rule::{assert_accepts, assert_rejects, assert_tree_passes, at};
use crate::source::{Source, read, tree};

/// The lines with which the transport re-exports other crates for applications.
const RE_EXPORT: &str = "pub use {quinn, rustls};";
const RE_EXPORT_RAFT: &str = "pub use openraft;";

/// Checks that `frame/`, `admission/` and `connection_state/` use no tasks, clocks, locks or
/// sockets.
fn pure_modules(source: &Source) -> Vec<String> {
    let modules =
        ["frame", "admission", "connection_state"].map(|module| format!("transport/src/{module}/"));
    if source.is_test
        || !modules
            .iter()
            .any(|module| source.path.starts_with(module.as_str()))
    {
        return Vec::new();
    }
    let words = ["async", "await", "quinn", "spawn", "Mutex"];
    let named = words.iter().flat_map(|word| source.naming(word));
    let clocks = source.code().filter(|(_, line)| line.contains("::now("));
    named
        .chain(clocks)
        .map(|(line, _)| {
            at(
                source,
                line,
                "this module must not use tasks, clocks, locks or sockets",
            )
        })
        .collect()
}

#[test]
fn frame_admission_and_connection_state_are_pure() {
    assert_tree_passes(pure_modules);
    assert_rejects(
        pure_modules,
        "transport/src/frame/header.rs",
        "async fn read() {}",
    );
    assert_rejects(
        pure_modules,
        "transport/src/admission/screen.rs",
        "use quinn::VarInt;",
    );
    assert_rejects(
        pure_modules,
        "transport/src/admission/record.rs",
        "let t = Instant::now();",
    );
    assert_rejects(
        pure_modules,
        "transport/src/connection_state/mod.rs",
        "async fn dial() {}",
    );
    assert_accepts(
        pure_modules,
        "transport/src/link/establish/dial.rs",
        "async fn dial() {}",
    );
    assert_accepts(
        pure_modules,
        "transport/src/frame/mod.rs",
        "//! Nothing is async or names quinn.",
    );
}

/// Checks that only `link/` and `endpoint.rs` use quinn.
fn quinn_at_the_edge(source: &Source) -> Vec<String> {
    let library = [
        "identity/src/",
        "certs/src/",
        "transport/src/",
        "storage/src/",
        "manager/src/",
        "quicraft/src/",
    ];
    // The test cluster wraps a socket in order to drop packets.
    let edge = [
        "transport/src/link/",
        "transport/src/endpoint.rs",
        "quicraft/src/testing/",
    ];
    let starts = |prefixes: &[&str]| {
        prefixes
            .iter()
            .any(|prefix| source.path.starts_with(prefix))
    };
    if !starts(&library) || starts(&edge) {
        return Vec::new();
    }
    let naming = ["quinn", "quinn_proto", "quinn_udp"]
        .into_iter()
        .flat_map(|word| source.naming(word));
    let found = naming.filter(|(_, line)| {
        let re_export = source.path == "transport/src/lib.rs" && line.trim() == RE_EXPORT;
        // Close codes convert to quinn's integer type, and use nothing else from quinn.
        let number = source.path == "transport/src/close.rs" && line.trim() == "use quinn::VarInt;";
        !re_export && !number
    });
    found
        .map(|(line, _)| at(source, line, "only link/ and endpoint.rs may use quinn"))
        .collect()
}

#[test]
fn only_the_link_and_the_endpoint_use_quinn() {
    let rule = quinn_at_the_edge;
    assert_tree_passes(rule);
    assert_rejects(rule, "transport/src/service.rs", "use quinn::Connection;");
    assert_rejects(
        rule,
        "transport/src/close.rs",
        "use quinn::ConnectionError;",
    );
    assert_rejects(
        rule,
        "transport/src/raft_common/codec.rs",
        "fn a(_: quinn_proto::VarInt) {}",
    );
    assert_rejects(rule, "transport/src/lib.rs", "pub use quinn::Connection;");
    assert_accepts(
        rule,
        "transport/src/link/io/stream.rs",
        "use quinn::RecvStream;",
    );
    assert_accepts(rule, "transport/src/lib.rs", RE_EXPORT);
}

/// Checks that only `openraft_010/` uses openraft 0.10, only `openraft_09/` uses openraft 0.9, and
/// only `raft_common/` uses bincode. An application then builds only the openraft version that it
/// uses. The rule does not apply to the manager or to applications.
fn raft_in_its_module(source: &Source) -> Vec<String> {
    let below = ["identity/src/", "certs/src/", "transport/src/"];
    if !below.iter().any(|prefix| source.path.starts_with(prefix)) {
        return Vec::new();
    }
    let modules: [(&str, &[&str]); 3] = [
        ("transport/src/openraft_010/", &["openraft"]),
        // This module re-exports its version under the name `openraft`.
        ("transport/src/openraft_09/", &["openraft09", "openraft"]),
        ("transport/src/raft_common/", &["bincode"]),
    ];
    let module = modules
        .iter()
        .find(|(module, _)| source.path.starts_with(module));
    let own = module.map_or(&[][..], |(_, own)| own);
    let words = ["openraft", "openraft09", "bincode"].into_iter();
    let naming = words
        .filter(|word| !own.contains(word))
        .flat_map(|word| source.naming(word));
    naming
        .filter(|(_, line)| {
            !(source.path == "transport/src/lib.rs" && line.trim() == RE_EXPORT_RAFT)
        })
        .map(|(line, _)| {
            at(
                source,
                line,
                "only openraft_010/ and openraft_09/ may use openraft, and only raft_common/ bincode",
            )
        })
        .collect()
}

#[test]
fn only_raft_modules_use_openraft_and_bincode() {
    let rule = raft_in_its_module;
    assert_tree_passes(rule);
    assert_rejects(
        rule,
        "transport/src/link/lanes/append/sender.rs",
        "use openraft::Vote;",
    );
    assert_rejects(
        rule,
        "transport/src/frame/header.rs",
        "bincode::config::standard();",
    );
    assert_rejects(rule, "identity/src/check.rs", "use bincode;");
    assert_accepts(
        rule,
        "transport/src/openraft_010/wire/vote.rs",
        "use openraft::Vote;",
    );
    assert_accepts(rule, "manager/src/lib.rs", "use openraft::Raft;");
    assert_accepts(
        rule,
        "transport/src/openraft_09/wire.rs",
        "use openraft09::Vote;",
    );
    assert_rejects(rule, "transport/src/openraft_09/wire.rs", "use bincode;");
    assert_rejects(
        rule,
        "transport/src/openraft_010/timing.rs",
        "use openraft09::Vote;",
    );
    assert_rejects(
        rule,
        "transport/src/raft_common/errors.rs",
        "use openraft::Vote;",
    );
    assert_accepts(rule, "transport/src/raft_common/codec.rs", "use bincode;");
    assert_accepts(rule, "transport/src/lib.rs", RE_EXPORT_RAFT);
    assert_rejects(rule, "transport/src/link/peer.rs", "use openraft09::Vote;");
}

/// Checks that only `certs` creates certificates, and only `identity` reads the wall clock.
fn certificates_in_their_crate(source: &Source) -> Vec<String> {
    // The simulation needs invalid certificates, and the etcd benchmark needs certificates for
    // etcd. `certs` can issue neither.
    let others = ["tests/tests/sim/wrong/", "tests/bench/src/stores/"];
    if others.iter().any(|module| source.path.starts_with(module)) {
        return Vec::new();
    }
    let words = [
        ("rcgen", "certs"),
        ("SystemTime::now", "identity"),
        ("UNIX_EPOCH.elapsed", "identity"),
    ];
    let of_others = words
        .into_iter()
        .filter(|(_, owner)| !source.path.starts_with(&format!("{owner}/")));
    let found = of_others.flat_map(|(word, owner)| {
        let uses = source.code().filter(move |(_, line)| line.contains(word));
        uses.map(move |(line, _)| at(source, line, &format!("only {owner} may use `{word}`")))
    });
    found.collect()
}

#[test]
fn only_certs_makes_certificates_and_only_identity_reads_the_wall_clock() {
    let rule = certificates_in_their_crate;
    assert_tree_passes(rule);
    assert_rejects(
        rule,
        "transport/src/link/establish/dial.rs",
        "let now = std::time::SystemTime::now();",
    );
    assert_rejects(rule, "tests/src/lib.rs", "use rcgen::KeyPair;");
    assert_rejects(rule, "identity/src/store.rs", "use rcgen::KeyPair;");
    assert_rejects(rule, "certs/src/facts.rs", "UNIX_EPOCH.elapsed()");
    assert_accepts(rule, "certs/src/authority/own.rs", "use rcgen::KeyPair;");
    assert_accepts(rule, "identity/src/clock.rs", "SystemTime::now()");
    assert_accepts(rule, "quicraft/src/context.rs", "time: SystemTime,");
}

/// Checks that only the admission code can create an `AuthenticatedNode`. The compiler already
/// restricts who can call the constructor. This rule ensures that the constructor stays private and
/// that no second one is added.
fn authenticated_node_from_admission(source: &Source) -> Vec<String> {
    if source.path == "transport/src/admission/proof.rs" {
        let makers = source.code().filter(|(_, line)| {
            let makes = line.contains("-> Self") || line.contains("-> AuthenticatedNode");
            makes && line.trim() != "pub(super) const fn new(node: NodeId) -> Self {"
        });
        let open = source.code().filter(|(_, line)| {
            line.contains("pub") && line.contains("node: NodeId,") || line.contains("Default")
        });
        return makers
            .chain(open)
            .map(|(line, _)| {
                at(
                    source,
                    line,
                    "AuthenticatedNode must have a single constructor",
                )
            })
            .collect();
    }
    let inside = source.path.starts_with("transport/src/admission/");
    let found = source.code().filter(|(_, line)| {
        let code: String = line.split_whitespace().collect();
        let makes = code.contains("AuthenticatedNode::new(")
            || code.contains("AuthenticatedNode::for_tests(");
        makes && !source.is_test && !inside || code.contains("forAuthenticatedNode{") && !inside
    });
    found
        .map(|(line, _)| {
            at(
                source,
                line,
                "only admission/ may create an AuthenticatedNode",
            )
        })
        .collect()
}

#[test]
fn only_admission_creates_an_authenticated_node() {
    let rule = authenticated_node_from_admission;
    assert_tree_passes(rule);
    let proof = "transport/src/admission/proof.rs";
    assert_rejects(rule, proof, "pub const fn new(node: NodeId) -> Self {");
    assert_rejects(rule, proof, "pub fn trust(node: NodeId) -> Self {");
    assert_rejects(
        rule,
        proof,
        "#[derive(Default)]\npub struct AuthenticatedNode {",
    );
    assert_rejects(
        rule,
        "transport/src/link/lanes/serve.rs",
        "let node = AuthenticatedNode::new(id);",
    );
    assert_rejects(
        rule,
        "transport/src/link/lanes/serve.rs",
        "impl From<NodeId> for AuthenticatedNode {",
    );
    assert_accepts(
        rule,
        proof,
        "pub(super) const fn new(node: NodeId) -> Self {",
    );
}

/// Checks that the manager's `forward/` does not use `group/`, which is built on it.
fn forward_below_group(source: &Source) -> Vec<String> {
    let is_forward = source.path.starts_with("manager/src/forward/");
    let found = source
        .code()
        .filter(|(_, line)| is_forward && line.contains("crate::group::"));
    found
        .map(|(line, _)| at(source, line, "forward/ must not use group/"))
        .collect()
}

#[test]
fn forwarding_does_not_depend_on_groups() {
    let (rule, import) = (forward_below_group, "use crate::group::Group;");
    assert_tree_passes(rule);
    assert_rejects(rule, "manager/src/forward/ask.rs", import);
    assert_accepts(rule, "manager/src/cluster/mod.rs", import);
}

/// Checks that the libraries start blocking work only through the transport's `task` module.
fn blocking_in_one_place(source: &Source) -> Vec<String> {
    let libraries = [
        "transport/src/",
        "storage/src/",
        "manager/src/",
        "quicraft/src/",
    ];
    let is_library = libraries.iter().any(|it| source.path.starts_with(it));
    if source.is_test || !is_library || source.path == "transport/src/task.rs" {
        return Vec::new();
    }
    let is_direct = |line: &str| {
        line.contains(".spawn_blocking")
            || line.contains("tokio::") && line.contains("spawn_blocking")
    };
    let found = source.code().filter(|(_, line)| is_direct(line));
    let advice =
        "use quicraft_transport::task::spawn_blocking, so that simulations are deterministic";
    found.map(|(line, _)| at(source, line, advice)).collect()
}

#[test]
fn blocking_work_starts_in_one_place() {
    let (rule, path) = (blocking_in_one_place, "storage/src/runner.rs");
    assert_tree_passes(rule);
    assert_rejects(rule, path, "tokio::task::spawn_blocking(work)");
    assert_accepts(rule, path, "quicraft_transport::task::spawn_blocking(work)");
}

/// Reports unbounded channels.
fn bounded(source: &Source) -> Vec<String> {
    let words = [
        "unbounded_channel",
        "unbounded",
        "UnboundedSender",
        "UnboundedReceiver",
    ];
    let found = words.iter().flat_map(|word| {
        source
            .naming(word)
            .map(move |(line, _)| at(source, line, "every queue must be bounded"))
    });
    found.collect()
}

#[test]
fn no_queue_is_unbounded() {
    assert_tree_passes(bounded);
    assert_rejects(
        bounded,
        "transport/src/event.rs",
        "let (a, b) = mpsc::unbounded_channel();",
    );
    assert_rejects(
        bounded,
        "examples/src/lib.rs",
        "futures::channel::mpsc::unbounded()",
    );
    assert_accepts(
        bounded,
        "transport/src/event.rs",
        "// never unbounded\nlet a = mpsc::channel(1);",
    );
}

/// Checks that dependencies follow the order identity, transport, storage, manager, and then either
/// `quicraft` or drills and examples. The transport may also depend on `certs`, which it optionally
/// re-exports.
fn one_way(source: &Source) -> Vec<String> {
    let forbidden: &[&str] = match source.path.as_str() {
        "identity/Cargo.toml" => &["quicraft-", "quinn", "openraft", "tokio", "rcgen"],
        "certs/Cargo.toml" => &[
            "quicraft-transport",
            "quicraft-manager",
            "quinn",
            "openraft",
            "tokio",
        ],
        "transport/Cargo.toml" => &[
            "quicraft-storage",
            "quicraft-manager",
            "quicraft-tests",
            "quicraft-drills",
            "quicraft-examples",
            "rcgen",
        ],
        "storage/Cargo.toml" => &["quicraft-manager", "quicraft.", "quicraft-tests", "quinn"],
        "quicraft/Cargo.toml" => &["quicraft-tests", "quicraft-drills", "quicraft-examples"],
        "manager/Cargo.toml" => &[
            "quicraft.",
            "quicraft-certs",
            "quicraft-tests",
            "quicraft-drills",
            "quicraft-examples",
            "quinn",
            "rcgen",
        ],
        "tests/drills/Cargo.toml" => &["quicraft-tests", "quicraft-examples"],
        _ => return Vec::new(),
    };
    // Dev-dependencies are exempt.
    let manifest = source.text.split("[dev-dependencies]").next().unwrap_or("");
    let found = (1..).zip(manifest.lines()).filter(|(_, line)| {
        let dependency = line.contains('=') && !line.starts_with("name") && !line.starts_with('#');
        dependency
            && forbidden
                .iter()
                .any(|name| line.trim_start().starts_with(name))
    });
    found
        .map(|(line, text)| {
            at(
                source,
                line,
                &format!("this crate must not depend on {text}"),
            )
        })
        .collect()
}

#[test]
fn dependencies_point_one_way() {
    assert_tree_passes(one_way);
    assert_rejects(
        one_way,
        "certs/Cargo.toml",
        "[dependencies]\nquicraft-transport.workspace = true",
    );
    assert_rejects(
        one_way,
        "identity/Cargo.toml",
        "[dependencies]\nquicraft-certs.workspace = true",
    );
    assert_rejects(one_way, "transport/Cargo.toml", "rcgen.workspace = true");
    assert_rejects(one_way, "manager/Cargo.toml", "quinn = \"0.11\"");
    assert_rejects(
        one_way,
        "tests/drills/Cargo.toml",
        "quicraft-examples.workspace = true",
    );
    assert_accepts(
        one_way,
        "transport/Cargo.toml",
        "quicraft-identity.workspace = true\n[dev-dependencies]\nquicraft-certs.workspace = true",
    );
}

/// Checks that `kv` builds with `--cfg without_drills`, which is too slow to compile in CI.
fn unconditional_drills(source: &Source) -> Vec<String> {
    let path = source.path.as_str();
    if !path.starts_with("examples/src/") || path.ends_with("/kv-cluster.rs") || source.is_test {
        return Vec::new();
    }
    let gated = "#[cfg(not(without_drills))]\npub use quicraft_drills";
    let source = Source::new(path, &source.text.replace(gated, "\n"));
    let found = source.naming("quicraft_drills");
    let found = found.map(|(line, _)| at(&source, line, "kv must build without the drills"));
    found.collect()
}

#[test]
fn kv_does_not_need_the_drills() {
    assert_tree_passes(unconditional_drills);
    let import = "use quicraft_drills::wait;";
    assert_rejects(unconditional_drills, "examples/src/kv/a.rs", import);
}

/// Checks that no library sets or reads the process-wide default crypto provider, and that only one
/// file selects a crypto library.
fn explicit_provider(source: &Source) -> Vec<String> {
    let library = [
        "identity/src/",
        "certs/src/",
        "transport/src/",
        "storage/src/",
        "manager/src/",
        "quicraft/src/",
    ];
    if !library.iter().any(|module| source.path.starts_with(module)) {
        return Vec::new();
    }
    let global = ["install_default", "get_default", "get_default_or_install"];
    let chooses = source.path == "identity/src/crypto.rs";
    let libraries = ["ring", "aws_lc_rs", "default_provider"];
    let named = global
        .into_iter()
        .chain(libraries.into_iter().filter(|_| !chooses))
        .flat_map(|word| source.naming(word));
    named
        .map(|(line, _)| {
            at(
                source,
                line,
                "use the crypto provider from identity/src/crypto.rs",
            )
        })
        .collect()
}

#[test]
fn default_crypto_provider_is_never_used() {
    let rule = explicit_provider;
    assert_tree_passes(rule);
    assert_rejects(
        rule,
        "transport/src/endpoint.rs",
        "rustls::crypto::ring::default_provider().install_default();",
    );
    assert_rejects(
        rule,
        "identity/src/crypto.rs",
        "provider.install_default()?;",
    );
    assert_rejects(rule, "identity/src/check.rs", "use rustls::crypto::ring;");
    assert_accepts(
        rule,
        "identity/src/crypto.rs",
        "use rustls::crypto::ring as library;",
    );
}

/// A rule for a module that has been moved or renamed would pass without checking anything.
#[test]
fn checked_modules_exist() {
    let tree = tree();
    for module in [
        "transport/src/frame/",
        "transport/src/admission/",
        "transport/src/link/",
        "transport/src/openraft_010/",
        "transport/src/openraft_09/",
        "transport/src/raft_common/",
    ] {
        let files = tree.iter().filter(|source| source.path.starts_with(module));
        assert!(
            files.count() >= 3,
            "{module} is missing or has too few files"
        );
    }
    let root = &read("transport/src/lib.rs").text;
    assert!(root.contains(RE_EXPORT) && root.contains(RE_EXPORT_RAFT));
    assert!(
        read("transport/src/admission/proof.rs")
            .text
            .contains("pub(super) const fn new(")
    );
}
