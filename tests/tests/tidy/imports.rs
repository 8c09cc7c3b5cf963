//! Checks that the top-level modules of each library form no import cycle, so that each module can
//! be understood without the modules that are built on it. The same goes for the modules in
//! `quicraft/src/shard`, which hold most of that crate, and for those in the manager's layers.
//!
//! A module imports another if its code, apart from tests, names that module through `crate::` or
//! `super::`, or names an item that `lib.rs` re-exports from it.

use std::collections::{BTreeMap, VecDeque};
use std::iter::Peekable;
use std::vec::IntoIter;

use crate::assert_none;
use crate::source::{LIBRARIES, Source, tree};

const SHARD: &str = "quicraft/src/shard/";

const ADMIN: &str = "admin/src/";

const MANAGER: &str = "manager/src/";

/// The directories of the manager that only group other modules.
const LAYERS: [&str; 5] = ["api", "data", "node", "observation", "requests"];

/// The modules that each module imports, with one example of each import.
type Graph<'a> = BTreeMap<&'a str, BTreeMap<&'a str, String>>;

/// Splits the code into identifiers and single punctuation characters.
fn tokens(source: &Source) -> Vec<&str> {
    let is_punctuation = |c: char| !(c.is_alphanumeric() || c == '_');
    let lines = source.code().map(|(_, line)| line);
    let pieces = lines.flat_map(|line| line.split_inclusive(is_punctuation));
    let tokens = pieces.flat_map(|piece| {
        let (name, punctuation) = piece.split_at(piece.trim_end_matches(is_punctuation).len());
        [name, punctuation.trim()]
    });
    tokens.filter(|token| !token.is_empty()).collect()
}

/// Parses a path that may contain `{...}` groups, and returns the segments of each path that it
/// expands to. The name after an `as` becomes the last segment.
fn expand<'a>(tokens: &mut Peekable<IntoIter<&'a str>>, prefix: &[&'a str]) -> Vec<Vec<&'a str>> {
    let mut path = prefix.to_vec();
    while let Some(token) = tokens.next() {
        if token == "{" {
            let mut paths = Vec::new();
            while tokens.next_if_eq(&"}").is_none() && tokens.peek().is_some() {
                paths.extend(expand(tokens, &path));
                tokens.next_if_eq(&",");
            }
            return paths;
        }
        path.push(token);
        let has_separator = tokens
            .next_if_eq(&":")
            .and(tokens.next_if_eq(&":"))
            .is_some();
        if !has_separator && tokens.next_if_eq(&"as").is_none() {
            break;
        }
    }
    vec![path]
}

/// Returns the paths in `use` declarations, and all other paths that start with `crate` or `super`.
fn paths(source: &Source) -> Vec<Vec<&str>> {
    let mut tokens = tokens(source).into_iter().peekable();
    let mut paths = Vec::new();
    while let Some(&token) = tokens.peek() {
        if matches!(token, "crate" | "super") || tokens.next() == Some("use") {
            paths.extend(expand(&mut tokens, &[]));
        }
    }
    paths
}

/// Returns the segments of the module path of a file in the directory `root`.
fn module_of<'a>(source: &'a Source, root: &str) -> Vec<&'a str> {
    let path = source.path[root.len()..].trim_end_matches(".rs");
    path.trim_end_matches("/mod").split('/').collect()
}

/// Builds the import graph of the library whose files are in the directory `root`.
fn graph<'a>(files: &[&'a Source], root: &str) -> Graph<'a> {
    // Maps each name in the crate root to the module that defines it.
    let modules = files.iter().map(|source| module_of(source, root)[0]);
    let mut owners: BTreeMap<_, _> = modules.map(|module| (module, module)).collect();
    let lib = files
        .iter()
        .find(|it| matches!(module_of(it, root)[..], ["lib" | "mod"]));
    let lib = lib.expect("the root module was not found");
    for mut path in paths(lib) {
        path.retain(|segment| !matches!(*segment, "crate" | "self"));
        if let [module, .., name] = path[..]
            && owners.get(module) == Some(&module)
        {
            owners.entry(name).or_insert(module);
        }
    }

    let mut graph = Graph::new();
    for source in files {
        let module = module_of(source, root);
        for path in paths(source) {
            let supers = path.iter().take_while(|it| **it == "super").count();
            let name = match path[..] {
                ["crate", "shard", name, ..] if root == SHARD => Some(name),
                ["crate", name, ..] if root != SHARD => Some(name),
                _ if supers == module.len() => path.get(supers).copied(),
                _ => None,
            };
            let imported = name.and_then(|name| owners.get(name));
            if let Some(imported) = imported.filter(|imported| **imported != module[0]) {
                let example = format!("{} uses {}", source.path, path.join("::"));
                graph
                    .entry(module[0])
                    .or_default()
                    .insert(imported, example);
            }
        }
    }
    graph
}

/// Describes the shortest cycle whose alphabetically first module is `start`, if there is one.
fn cycle(graph: &Graph<'_>, start: &str) -> Option<String> {
    let mut visited = Vec::new();
    let mut queue = VecDeque::from([(start, String::new())]);
    while let Some((module, trail)) = queue.pop_front() {
        for (&imported, example) in graph.get(module).into_iter().flatten() {
            let trail = format!("{trail}\n  {module} -> {imported}: {example}");
            if imported == start {
                return Some(format!("import cycle:{trail}"));
            }
            if imported > start && !visited.contains(&imported) {
                visited.push(imported);
                queue.push_back((imported, trail));
            }
        }
    }
    None
}

fn cycles(sources: &[Source], root: &str) -> Vec<String> {
    let files = sources.iter().filter(|source| {
        let is_binary = source.path.contains("/src/bin/");
        source.path.starts_with(root) && source.is_rust() && !source.is_test && !is_binary
    });
    let graph = graph(&files.collect::<Vec<_>>(), root);
    graph
        .keys()
        .filter_map(|module| cycle(&graph, module))
        .collect()
}

#[test]
fn modules_form_no_import_cycle() {
    // `StorageError` wraps the log store's error, while the log store uses the `DiskWatch` that
    // records `StorageError`s. Even so, two modules must never import each other directly.
    let is_known = |cycle: &String| {
        cycle.contains("error -> log_store: storage/") && cycle.matches(" -> ").count() > 2
    };
    let found = LIBRARIES
        .iter()
        .chain([&ADMIN, &SHARD])
        .flat_map(|root| cycles(tree(), root));
    assert_none(found.filter(|cycle| !is_known(cycle)));
}

/// Returns a file of the manager as it would be if the modules in its layers were at the top level.
fn without_layers(source: &Source) -> Option<Source> {
    let (mut path, mut text) = (source.path.clone(), source.text.clone());
    for layer in LAYERS {
        path = path.replace(&format!("{MANAGER}{layer}/"), MANAGER);
        for prefix in ["crate::", "use ", "    "] {
            text = text.replace(&format!("{prefix}{layer}::"), prefix);
        }
    }
    let is_module = path.starts_with(MANAGER) && path != format!("{MANAGER}mod.rs");
    is_module.then(|| Source::new(&path, &text))
}

#[test]
fn modules_in_the_layers_of_the_manager_form_no_import_cycle() {
    let files = tree().iter().filter(|it| !it.is_test);
    let files = Vec::from_iter(files.filter_map(without_layers));
    assert_none(cycles(&files, MANAGER));
}

#[test]
fn cycle_is_found_through_groups_re_exports_and_super() {
    let with = |third: &str| {
        let files = [
            ("lib.rs", "pub use {a::Old as First, b::Second};"),
            ("a.rs", "use crate::{b::{One, Two}, a::Own};"),
            ("b/inner.rs", "fn f() { super::super::c::g(); }"),
            ("c/mod.rs", third),
        ];
        let files = files.map(|(name, text)| Source::new(&format!("x/src/{name}"), text));
        cycles(&files, "x/src/").len()
    };
    assert_eq!(with("use crate::First;"), 1);
    assert_eq!(with("use super::Second;"), 1);
    assert_eq!(with("#[cfg(test)]\nuse crate::First; // crate::a"), 0);
}
