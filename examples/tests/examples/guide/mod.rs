//! Checks the guides: the code of every stage runs, and the guides show only that code.

mod custom_membership;
mod ids;
mod moving;
#[cfg(feature = "openraft-09")]
mod moving_09;
#[cfg(feature = "openraft-09")]
mod network_09;
#[expect(unreachable_pub, reason = "it is written as an application's library")]
#[path = "../../../guide/mod.rs"]
mod stages;
mod taking_over;
#[cfg(feature = "openraft-09")]
mod upgrade;
mod wan;

use std::fs;
use std::path::Path;

use quicraft_manager::GroupName;

use self::stages::on_manager::AppGroup;
use self::stages::{on_manager, on_transport, own_network, server};
use crate::support::{files, top};

#[tokio::test]
async fn stage_one_runs_on_its_own_network() {
    own_network::run().await.unwrap();
}

#[tokio::test]
async fn stage_two_runs_on_the_transport() {
    let data = tempfile::tempdir().unwrap();
    let servers = server::set_up(data.path(), 2).unwrap();
    on_transport::run(&servers).await.unwrap();
}

#[tokio::test]
async fn stage_three_runs_on_the_manager_and_grows() {
    let data = tempfile::tempdir().unwrap();
    let servers = server::set_up(data.path(), 3).unwrap();
    on_manager::run(&servers).await.unwrap();
}

#[tokio::test]
async fn stage_three_keeps_the_data_of_stage_two() {
    let data = tempfile::tempdir().unwrap();
    let servers = server::set_up(data.path(), 2).unwrap();
    on_transport::run(&servers).await.unwrap();

    let nodes = on_manager::take_over(&servers).await.unwrap();
    let words = GroupName::parse("words").unwrap();
    let groups: Vec<AppGroup> = nodes
        .iter()
        .map(|node| node.manager.group(&words).unwrap())
        .collect();
    for group in &groups {
        let value = on_manager::get(group, "stage").await.unwrap();
        assert_eq!(value.as_deref(), Some("two"));
    }

    on_manager::put(&groups[1], "stage", "three").await.unwrap();
    let value = on_manager::get(&groups[0], "stage").await.unwrap();
    assert_eq!(value.as_deref(), Some("three"));
    for node in nodes {
        on_manager::stop(node).await.unwrap();
    }
}

/// Normalises code for comparison by removing whitespace and trailing commas.
fn squeezed(text: &str) -> String {
    let mut text: String = text.split_whitespace().collect();
    for (comma, end) in [(",)", ")"), (",}", "}"), (",]", "]")] {
        text = text.replace(comma, end);
    }
    text
}

/// Returns the Rust code blocks of a Markdown text, each with its starting line number.
fn blocks(text: &str) -> Vec<(usize, String)> {
    let mut blocks = Vec::new();
    let mut open: Option<(usize, String)> = None;
    for (number, line) in (1..).zip(text.lines()) {
        match &mut open {
            None if line == "```rust" => open = Some((number, String::new())),
            Some(_) if line == "```" => blocks.extend(open.take()),
            Some((_, block)) => {
                block.push_str(line);
                block.push('\n');
            }
            None => {}
        }
    }
    assert!(open.is_none(), "a code block is not closed");
    blocks
}

/// Removes whole-line comments from code.
fn uncommented(code: &str) -> String {
    let lines = code
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"));
    lines.collect::<Vec<_>>().join("\n")
}

/// Every Rust block in the README and the guides must appear in code that CI runs. A `// ...` line
/// marks an omission.
#[test]
fn the_guides_show_nothing_but_code_that_runs() {
    let directories = [
        "examples/src",
        "examples/kv/src",
        "examples/guide",
        "quicraft/examples",
        "examples/tests/examples/guide",
        "bench/src/cluster",
    ];
    let sources = directories
        .into_iter()
        .flat_map(|directory| files(directory, "rs"));
    let sources: Vec<String> = sources
        .map(|file| squeezed(&uncommented(&fs::read_to_string(file).unwrap())))
        .collect();
    let mut guides = files("docs", "md");
    guides.push(top("README.md"));
    let mut shown = 0;
    for guide in guides {
        for (line, block) in blocks(&fs::read_to_string(&guide).unwrap()) {
            shown += 1;
            for part in block.split("// ...\n") {
                let part = squeezed(&uncommented(part));
                // A part's trailing comma was removed from the source if a closing bracket follows
                // it there.
                let part = part.trim_end_matches(',');
                let found = sources.iter().any(|source| source.contains(part));
                assert!(
                    found,
                    "{}:{line}: this code is not in the examples: {part}",
                    guide.display()
                );
            }
        }
    }
    assert!(shown > 20, "{shown} blocks");
}

/// Lists the variants of an enum in a source file.
fn variants(file: &str, name: &str) -> Vec<String> {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).unwrap();
    let head = format!("pub enum {name} {{\n");
    let start = text.find(&head).unwrap() + head.len();
    let body = &text[start..start + text[start..].find("\n}").unwrap()];
    let lines = body.lines().filter_map(|line| line.strip_prefix("    "));
    let named = lines.filter(|line| line.starts_with(|first: char| first.is_ascii_uppercase()));
    named
        .map(|line| {
            line.chars()
                .take_while(|one| one.is_alphanumeric())
                .collect()
        })
        .collect()
}

/// An operator who hits an error must be able to look it up in docs/errors.md.
#[test]
fn the_errors_page_lists_every_error() {
    let page = fs::read_to_string(top("docs/errors.md")).unwrap();
    let tables: String = page
        .lines()
        .filter(|line| line.starts_with("| `"))
        .collect();
    for (file, name) in [
        ("../manager/src/data/error/cluster.rs", "ClusterError"),
        ("../manager/src/data/error/mod.rs", "RequestError"),
    ] {
        let variants = variants(file, name);
        assert!(variants.len() >= 7, "{name}: {variants:?}");
        for variant in variants {
            let told = tables.contains(&format!("`{variant}`"));
            assert!(told, "{name}::{variant} is missing from docs/errors.md");
        }
    }
}
