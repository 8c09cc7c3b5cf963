//! Checks the design rules in ARCHITECTURE.md that confine a dependency to one module or crate.

use crate::assert_none;
use crate::source::{LIBRARIES, Source, read, tree};

/// Returns the Rust files under any of these paths, without the files that only hold tests.
fn files_in(paths: &[&str]) -> impl Iterator<Item = &'static Source> {
    for path in paths {
        // A rule for a module that has been moved would pass without checking anything.
        let exists = tree().iter().any(|source| source.path.starts_with(path));
        assert!(exists, "{path} does not exist");
    }
    let code = tree().iter().filter(|it| it.is_rust() && !it.is_test);
    code.filter(|source| paths.iter().any(|path| source.path.starts_with(path)))
}

/// Asserts that no code under `scope` names any of `words`, except under the `allowed` paths.
#[track_caller]
fn assert_confined(words: &[&str], scope: &[&str], allowed: &[&str]) {
    // The transport re-exports these crates, and its close codes convert to quinn's integer type.
    let exempt = [
        ("transport/src/lib.rs", "pub use {quinn, rustls};"),
        ("transport/src/lib.rs", "pub use openraft;"),
        ("transport/src/close.rs", "use quinn::VarInt;"),
    ];
    let is_allowed = |source: &Source| allowed.iter().any(|it| source.path.starts_with(it));
    let mut wrong = Vec::new();
    for source in files_in(scope).filter(|source| !is_allowed(source)) {
        for word in words {
            let uses = source.naming(word);
            let uses = uses.filter(|(_, code)| !exempt.contains(&(&source.path, code.trim())));
            let message = format!("this module must not use `{word}`");
            wrong.extend(uses.map(|(line, _)| source.at(line, &message)));
        }
    }
    assert_none(wrong);
}

/// Reports each line of code under `scope` that `is_wrong` matches.
fn code_matching(scope: &[&str], is_wrong: impl Fn(&str) -> bool, advice: &str) -> Vec<String> {
    let mut found = Vec::new();
    for source in files_in(scope) {
        let wrong = source.code().filter(|(_, code)| is_wrong(code));
        found.extend(wrong.map(|(line, _)| source.at(line, advice)));
    }
    found
}

#[test]
fn frame_admission_and_connection_state_are_pure() {
    let pure = [
        "transport/src/frame",
        "transport/src/admission",
        "transport/src/connection_state",
    ];
    assert_confined(&["async", "await", "spawn", "Mutex"], &pure, &[]);
    let reads_clock = |code: &str| code.contains("::now(");
    assert_none(code_matching(&pure, reads_clock, "pass the time in"));
}

#[test]
fn only_the_link_and_the_endpoint_use_quinn() {
    // The test cluster wraps a socket in order to drop packets.
    let allowed = [
        "transport/src/link/",
        "transport/src/endpoint",
        "quicraft/src/testing",
    ];
    assert_confined(&["quinn", "quinn_proto", "quinn_udp"], &LIBRARIES, &allowed);
}

/// An application then builds only the openraft version that it uses.
#[test]
fn only_the_raft_modules_of_the_transport_use_openraft_and_bincode() {
    let transport = ["transport/src/"];
    let (v010, v09) = ("transport/src/openraft_010/", "transport/src/openraft_09/");
    // `openraft_09` re-exports its version under the name `openraft`.
    assert_confined(&["openraft"], &transport, &[v010, v09]);
    assert_confined(&["openraft09"], &transport, &[v09]);
    assert_confined(&["bincode"], &transport, &["transport/src/raft_common/"]);
}

#[test]
fn only_certs_creates_certificates() {
    assert_confined(&["rcgen"], &LIBRARIES, &["certs/"]);
}

#[test]
fn one_file_selects_the_crypto_library() {
    let words = ["ring", "aws_lc_rs", "default_provider"];
    assert_confined(&words, &LIBRARIES, &["identity/src/crypto.rs"]);
}

/// Simulations are deterministic because `task` can run blocking work on the calling thread.
#[test]
fn blocking_work_starts_in_one_place() {
    let is_direct = |code: &str| {
        code.contains(".spawn_blocking")
            || code.contains("tokio::") && code.contains("spawn_blocking")
    };
    let advice = "use quicraft_transport::internal::task::spawn_blocking";
    let mut found = code_matching(&LIBRARIES, is_direct, advice);
    found.retain(|message| !message.starts_with("transport/src/task.rs:"));
    assert_none(found);
}

/// The compiler then ensures that only `admission` creates an `AuthenticatedNode`.
#[test]
fn authenticated_node_has_one_private_constructor() {
    let mut files = files_in(&["transport/src/admission/"]);
    let source = files.find(|source| source.text.contains("pub struct AuthenticatedNode"));
    let code = source.expect("AuthenticatedNode was not found").code();
    let signs = ["-> Self", "-> AuthenticatedNode", "Default", "pub node"];
    let constructors: Vec<_> = code
        .map(|(_, code)| code.trim())
        .filter(|code| signs.iter().any(|sign| code.contains(sign)))
        .collect();
    let expected = "pub(super) const fn new(node: NodeId) -> Self {";
    assert_eq!(constructors, [expected]);
}

/// Cargo already refuses dependencies that would form a cycle.
#[test]
fn crates_do_not_depend_on_higher_layers() {
    let rig = [
        "quicraft-tests",
        "quicraft-drills",
        "quicraft-examples",
        "quicraft-small-examples",
    ];
    for (directory, forbidden) in [
        ("identity", &["quinn", "openraft", "bincode", "tokio"][..]),
        (
            "certs",
            &[
                "quicraft-transport",
                "quinn",
                "openraft",
                "bincode",
                "tokio",
            ],
        ),
        ("manager", &["quicraft-certs"]),
        ("quicraft", &rig),
        ("tests/drills", &["quicraft-tests"]),
    ] {
        let manifest = read(&format!("{directory}/Cargo.toml"));
        let lines = manifest.lines();
        let normal = lines.take_while(|(_, text)| *text != "[dev-dependencies]");
        let wrong = normal.filter(|(_, text)| forbidden.iter().any(|name| text.starts_with(name)));
        assert_none(wrong.map(|(line, _)| manifest.at(line, "this dependency is not allowed")));
    }
}

/// Checks that `kv` builds with `--cfg without_drills`, which is too slow to compile in CI.
#[test]
fn kv_does_not_need_the_drills() {
    let gated = "#[cfg(not(without_drills))]\npub use quicraft_drills";
    for source in files_in(&["examples/kv/src/"]).filter(|it| !it.path.contains("/kv-cluster")) {
        let source = Source::new(&source.path, &source.text.replace(gated, "\n"));
        let uses = source.naming("quicraft_drills");
        assert_none(uses.map(|(line, _)| source.at(line, "kv must build without the drills")));
    }
}

/// The number of places in each file that spawn a task directly. Such a task ends with one request, batch or
/// snapshot, or its result is awaited, or it has been given an owner before.
const SHORT_TASKS: [(&str, usize); 27] = [
    ("admin/src/routes/backup.rs", 1),
    ("manager/src/cluster/inspection/exports.rs", 1),
    ("manager/src/group/leases.rs", 1),
    ("manager/src/group/machine_tracker.rs", 1),
    ("manager/src/group/erased.rs", 1),
    ("manager/src/group/parked.rs", 1),
    ("manager/src/group/writes/cycle.rs", 2),
    ("manager/src/requests/forward/call.rs", 1),
    ("manager/src/requests/forward/group_queue.rs", 1),
    ("manager/src/requests/forward/request.rs", 1),
    ("quicraft/src/node/lifecycle.rs", 2),
    ("quicraft/src/shard/client.rs", 1),
    ("quicraft/src/shard/queries/subscriber.rs", 1),
    ("quicraft/src/shard/session.rs", 2),
    ("quicraft/src/shard/read_marker.rs", 1),
    ("quicraft/src/shard/supervisor.rs", 1),
    ("storage/src/log_store/completions.rs", 1),
    ("storage/src/log_store/wakeup.rs", 1),
    ("storage/src/machine/build.rs", 1),
    ("storage/src/machine/digest.rs", 1),
    ("storage/src/machine/durable.rs", 2),
    ("storage/src/machine/lending.rs", 1),
    ("storage/src/machine/reads/mod.rs", 1),
    ("storage/src/short_work.rs", 2),
    ("transport/src/link/lanes/call/client.rs", 1),
    ("transport/src/task.rs", 3),
    ("transport/src/task_owner.rs", 1),
];

/// The drill in `quicraft/tests/node/tasks.rs` covers exactly the tasks that have an owner.
#[test]
fn only_short_tasks_are_spawned_without_an_owner() {
    let is_unowned = |code: &str| {
        let spawns = [
            "tokio::spawn(",
            "detach(",
            "runtime.spawn(",
            "runtime().spawn(",
            "C::spawn(",
        ];
        spawns.iter().any(|spawn| code.contains(spawn)) && !code.contains(".own(")
    };
    let mut wrong = Vec::new();
    for source in files_in(&LIBRARIES) {
        let found = source.code().filter(|(_, code)| is_unowned(code)).count();
        let listed = SHORT_TASKS.iter().find(|(path, _)| *path == source.path);
        let allowed = listed.map_or(0, |&(_, count)| count);
        if found != allowed {
            wrong.push(format!(
                "{}: {found} tasks have no owner, and {allowed} are listed as short; use `TaskOwner`",
                source.path
            ));
        }
    }
    assert_none(wrong);
}
