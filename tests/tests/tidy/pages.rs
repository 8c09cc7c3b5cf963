//! Checks the Markdown pages: links resolve, commands refer to existing packages, tests, binaries
//! and make targets, and the operations guide covers every close code.
//!
//! Arguments after `--` are not checked here, because `quicraft-bench` and `kv-cluster` have their
//! own tests for them.

use std::collections::BTreeSet;

use quicraft_transport::close::{CloseClass, CloseCode};

use crate::rule::{assert_accepts, assert_rejects, assert_tree_passes, at};
use crate::source::{Source, read, repo_root, tree};

fn is_document(source: &Source) -> bool {
    source.path.ends_with(".md")
}

/// Returns the link anchor of a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().chars();
    let kept = kept.filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.flat_map(char::to_lowercase)
        .map(|c| if c == ' ' { '-' } else { c })
        .collect()
}

/// Reports links to files or headings that do not exist.
fn dead_links(source: &Source) -> Vec<String> {
    if !is_document(source) {
        return Vec::new();
    }
    let directory = source
        .path
        .rsplit_once('/')
        .map_or("", |(directory, _)| directory);
    let mut dead = Vec::new();
    for (line, text) in source.lines() {
        for link in text.split("](").skip(1) {
            let link = link.split(')').next().unwrap_or("");
            if link.contains("://") {
                continue;
            }
            let (path, heading) = link.split_once('#').unwrap_or((link, ""));
            let file = if path.is_empty() {
                repo_root().join(&source.path)
            } else {
                repo_root().join(directory).join(path)
            };
            if !file.exists() {
                dead.push(at(source, line, &format!("{link}: no such file")));
            } else if !heading.is_empty() {
                let text = std::fs::read_to_string(file).unwrap_or_default();
                let mut headings = text.lines().filter(|line| line.starts_with('#'));
                if !headings.any(|line| anchor(line) == heading) {
                    dead.push(at(source, line, &format!("{link}: no such heading")));
                }
            }
        }
    }
    dead
}

#[test]
fn every_link_resolves() {
    assert_tree_passes(dead_links);
    assert_rejects(dead_links, "docs/a.md", "see [it](gone.md)");
    assert_rejects(dead_links, "README.md", "see [it](PROTOCOL.md#gone)");
    assert_accepts(
        dead_links,
        "docs/a.md",
        "[a](../PROTOCOL.md#t-transport), [b](https://example.org/a)",
    );
}

/// Returns the cargo and make commands in code blocks and inline code, with their line numbers.
fn commands(source: &Source) -> Vec<(usize, &str)> {
    let starts = ["cargo run ", "cargo test ", "make "];
    let (mut inside, mut found) = (false, Vec::new());
    for (line, text) in source.lines() {
        if text.trim_start().starts_with("```") {
            inside = !inside;
            continue;
        }
        let parts: Vec<_> = if inside {
            vec![text]
        } else {
            text.split('`').skip(1).step_by(2).collect()
        };
        for part in parts {
            let part = part.trim().trim_start_matches("$ ");
            if starts.iter().any(|start| part.starts_with(start)) {
                found.push((line, part));
            }
        }
    }
    found
}

/// Returns the directory of a package.
fn directory_of(package: &str) -> Option<&'static str> {
    let named = format!("name = \"{package}\"\n");
    let mut manifests = tree().iter().filter(|it| it.path.ends_with("/Cargo.toml"));
    let manifest = manifests.find(|it| it.text.contains(&named))?;
    manifest.path.strip_suffix("/Cargo.toml")
}

fn value<'a>(words: &[&'a str], flag: &str) -> Option<&'a str> {
    let place = words.iter().position(|word| *word == flag)?;
    words.get(place + 1).copied()
}

/// Returns an error message if `command` refers to something that does not exist.
fn missing_target(command: &str) -> Option<String> {
    let command = command.split(" -- ").next().unwrap_or("");
    let words: Vec<_> = command.split_whitespace().collect();
    if words[0] == "make" {
        let target = format!("{}:", words.get(1)?);
        let makefile = read("Makefile").text;
        let exists = makefile.lines().any(|line| line.starts_with(&target));
        return (!exists).then(|| format!("make has no target {target}"));
    }
    // A command without `-p` applies to the whole workspace, so there is nothing to check.
    let package = value(&words, "-p")?;
    let Some(directory) = directory_of(package) else {
        return Some(format!("there is no package {package}"));
    };
    let exists = |paths: &[String]| {
        paths
            .iter()
            .any(|path| repo_root().join(directory).join(path).exists())
    };
    if let Some(test) = value(&words, "--test")
        && !exists(&[format!("tests/{test}.rs"), format!("tests/{test}/main.rs")])
    {
        return Some(format!("{package} has no test {test}"));
    }
    if let Some(bin) = value(&words, "--bin")
        && !exists(&[
            format!("src/bin/{bin}.rs"),
            format!("src/bin/{bin}/main.rs"),
        ])
    {
        return Some(format!("{package} has no binary {bin}"));
    }
    let flags: BTreeSet<_> = ["-p", "--test", "--bin", "--features"].into();
    let filter = words
        .iter()
        .enumerate()
        .skip(2)
        .find(|(place, word)| !word.starts_with('-') && !flags.contains(words[place - 1]));
    let (_, filter) = filter.filter(|_| words[1] == "test")?;
    let names = |source: &Source| {
        let declares = |line: &str| {
            let line = line.trim_start().trim_start_matches("pub ");
            ["fn ", "mod ", "async fn "].iter().any(|word| {
                let name = line.strip_prefix(word);
                name.is_some_and(|name| name.contains(filter))
            })
        };
        source.path.starts_with(directory) && source.text.lines().any(declares)
    };
    (!tree().iter().any(names)).then(|| format!("{package} has no test that matches {filter}"))
}

fn dead_commands(source: &Source) -> Vec<String> {
    if !is_document(source) {
        return Vec::new();
    }
    let commands = commands(source).into_iter();
    let found = commands.filter_map(|(line, text)| Some(at(source, line, &missing_target(text)?)));
    found.collect()
}

#[test]
fn documented_commands_refer_to_existing_targets() {
    assert_tree_passes(dead_commands);
    for dead in [
        "`make gone`",
        "```\ncargo run -p quicraft-gone\n```",
        "| a | `cargo run -p quicraft-examples --bin gone -- --x` |",
        "```console\n$ cargo test -p quicraft-tests --test gone\n```",
        "`cargo test -p quicraft-tests --test sim no_such_test_anywhere_here`",
    ] {
        assert_rejects(dead_commands, "README.md", dead);
    }
    assert_accepts(
        dead_commands,
        "README.md",
        "`cargo test -p quicraft-tests --test sim bad_days` and `make verify`",
    );
}

/// C1, C2: the operations guide lists every close code with its class, in numeric order.
#[test]
fn operations_guide_lists_every_close_code() {
    let page = read("docs/operating.md").text;
    let documented = page.lines().filter_map(|line| {
        let mut cells = line.strip_prefix("| `")?.split('|');
        let code = cells.next()?.trim().strip_suffix('`')?;
        let known = CloseCode::ALL.iter().any(|it| it.label() == code);
        known.then(|| {
            (
                code.to_owned(),
                cells.next().unwrap_or("").trim().to_owned(),
            )
        })
    });
    let codes = CloseCode::ALL.iter().map(|code| {
        let class = match code.class() {
            CloseClass::Retry => "retry",
            CloseClass::RetryAfter => "retry-after",
            CloseClass::Fatal => "fatal",
            _ => "unknown class",
        };
        (code.label().to_owned(), class.to_owned())
    });
    assert_eq!(documented.collect::<Vec<_>>(), codes.collect::<Vec<_>>());
}
