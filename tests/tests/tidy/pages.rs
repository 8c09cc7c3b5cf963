//! Checks the Markdown pages: links resolve, and commands refer to existing packages, tests,
//! binaries and make targets.
//!
//! Arguments after `--` are not checked here, because `quicraft-bench` and `kv-cluster` have their
//! own tests for them.

use std::collections::BTreeSet;

use pulldown_cmark::{Event, OffsetIter, Options, Parser, Tag};

use crate::assert_none;
use crate::source::{Source, read, repo_root, tree};

/// Parses a Markdown page into events and their byte ranges. Other files have no events.
fn markdown(source: &Source) -> OffsetIter<'_> {
    let text = source.path.ends_with(".md").then_some(source.text.as_str());
    Parser::new_ext(text.unwrap_or(""), Options::ENABLE_TABLES).into_offset_iter()
}

fn at_byte(source: &Source, offset: usize, what: &str) -> String {
    source.at(source.text[..offset].split('\n').count(), what)
}

/// Returns the link anchor of a heading.
fn anchor(heading: &str) -> String {
    let heading = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = heading.replace(|c: char| !c.is_alphanumeric() && !" -_".contains(c), "");
    kept.replace(' ', "-")
}

/// Reports links to files or headings that do not exist.
fn dead_links(source: &Source) -> Vec<String> {
    let page = repo_root().join(&source.path);
    let dead = markdown(source).filter_map(|(event, range)| {
        let Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) = event else {
            return None;
        };
        let (path, heading) = dest_url.split_once('#').unwrap_or((&dest_url, ""));
        let file = match path {
            "" => page.clone(),
            _ if path.contains("://") => return None,
            _ => page.parent()?.join(path),
        };
        let has_heading = || {
            let text = std::fs::read_to_string(&file).unwrap_or_default();
            Parser::new(&text).into_offset_iter().any(|(event, range)| {
                matches!(event, Event::Start(Tag::Heading { .. }))
                    && anchor(&text[range]) == heading
            })
        };
        let resolves = file.exists() && (heading.is_empty() || has_heading());
        let what = format!("{dest_url}: no such file or heading");
        (!resolves).then(|| at_byte(source, range.start, &what))
    });
    dead.collect()
}

#[test]
fn every_link_resolves() {
    assert_none(tree().iter().flat_map(dead_links));
    let sample = Source::new("README.md", "[a](gone.md) [b](PROTOCOL.md#gone)");
    assert_eq!(dead_links(&sample).len(), 2);
}

#[test]
fn feature_index_names_existing_files() {
    let page = read("ARCHITECTURE.md").text;
    let (_, from_index) = page.split_once("## Where each feature is").unwrap();
    let (index, _) = from_index.split_once("\n## ").unwrap();
    let paths: Vec<_> = index.split('`').skip(1).step_by(2).collect();
    assert!(paths.len() > 100, "{} paths", paths.len());

    let missing = paths.iter().filter(|path| !repo_root().join(path).exists());
    assert_none(missing.map(|path| format!("ARCHITECTURE.md: {path} does not exist")));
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

/// Reports the cargo and make commands in code blocks and inline code that cannot run.
fn dead_commands(source: &Source) -> Vec<String> {
    let starts = ["cargo run ", "cargo test ", "make "];
    let mut dead = Vec::new();
    for (event, range) in markdown(source) {
        let code = match &event {
            Event::Code(code) => code.as_ref(),
            Event::Start(Tag::CodeBlock(_)) => &source.text[range.clone()],
            _ => continue,
        };
        let commands = code
            .lines()
            .map(|line| line.trim().trim_start_matches("$ "));
        let commands = commands.filter(|line| starts.iter().any(|start| line.starts_with(start)));
        let missing = commands.filter_map(missing_target);
        dead.extend(missing.map(|what| at_byte(source, range.start, &what)));
    }
    dead
}

#[test]
fn documented_commands_refer_to_existing_targets() {
    assert_none(tree().iter().flat_map(dead_commands));
    let sample = "`make gone`\n```\n$ cargo test -p quicraft-tests --test gone\n```";
    assert_eq!(dead_commands(&Source::new("README.md", sample)).len(), 2);
}
