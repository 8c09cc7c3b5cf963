//! Checks that manager/METRICS.md lists exactly the metrics and events that the code defines, and
//! gives the right kind for each metric.

use std::collections::{BTreeMap, BTreeSet};

use crate::source::{read, tree};

const KINDS: [&str; 3] = ["counter", "gauge", "histogram"];

/// Returns the name and kind of each metric that the source `text` records.
fn metrics(text: &str) -> BTreeSet<(String, &'static str)> {
    let mut found = BTreeSet::new();
    for kind in KINDS {
        for after in text.split(&format!("metrics::{kind}!(")).skip(1) {
            let name = after.trim_start().strip_prefix('"');
            let name = name.and_then(|name| name.split('"').next());
            let name = name.unwrap_or_else(|| panic!("a {kind} without a literal name"));
            found.insert((name.to_owned(), kind));
        }
    }
    found
}

/// Returns the event names that the `name` method in the source `text` can return.
fn events(text: &str) -> BTreeSet<String> {
    let (_, after) = text
        .split_once("pub const fn name(&self)")
        .expect("missing `name` method");
    let (body, _) = after
        .split_once("\n    }\n")
        .expect("missing end of function");
    let named = body.split("=> \"").skip(1);
    named
        .filter_map(|after| after.split('"').next())
        .map(str::to_owned)
        .collect()
}

/// Returns the rows of the table under `heading`, keyed by their first cell and without backticks.
pub(crate) fn table(text: &str, heading: &str) -> BTreeMap<String, Vec<String>> {
    let (_, after) = text
        .split_once(&format!("## {heading}\n"))
        .unwrap_or_else(|| panic!("METRICS.md has no section {heading}"));
    let part = after.split("\n## ").next().unwrap_or_default();
    let rows = part.lines().filter(|line| line.starts_with("| `"));
    let mut named = BTreeMap::new();
    for row in rows {
        let mut cells = row.trim_matches('|').split('|');
        let name = cells.next().expect("empty row").trim().trim_matches('`');
        let rest = cells.map(|cell| cell.trim().replace('`', "")).collect();
        let previous = named.insert(name.to_owned(), rest);
        assert_eq!(previous, None, "{name} is listed twice");
    }
    named
}

pub(crate) fn documented() -> String {
    read("manager/METRICS.md").text
}

#[test]
fn metrics_table_matches_the_code() {
    let library = [
        "identity/src/",
        "certs/src/",
        "transport/src/",
        "manager/src/",
    ];
    let sources = tree().iter().filter(|source| {
        let is_library = library.iter().any(|prefix| source.path.starts_with(prefix));
        is_library && source.is_rust() && !source.is_test
    });
    let actual: BTreeSet<_> = sources.flat_map(|source| metrics(&source.text)).collect();
    let table = table(&documented(), "Metrics");
    let shown: BTreeSet<_> = table
        .iter()
        .map(|(name, cells)| {
            let kind = KINDS.into_iter().find(|kind| *kind == cells[0]);
            (name.clone(), kind.unwrap_or("invalid metric kind"))
        })
        .collect();
    assert!(actual.len() > 20, "{actual:?}");
    let missing: Vec<_> = actual.difference(&shown).collect();
    let gone: Vec<_> = shown.difference(&actual).collect();
    assert!(missing.is_empty(), "manager/METRICS.md lacks {missing:?}");
    assert!(
        gone.is_empty(),
        "manager/METRICS.md lists unknown metrics {gone:?}"
    );
    for (name, kind) in &actual {
        assert!(name.starts_with("quicraft_"), "{name}");
        assert_eq!(
            *kind == "counter",
            name.ends_with("_total"),
            "{name}: {kind}"
        );
    }
}

#[test]
fn event_tables_match_the_code() {
    let mut all = BTreeSet::new();
    for (code, heading) in [
        (
            "manager/src/watch/event.rs",
            "Events of groups and the cluster",
        ),
        ("transport/src/event.rs", "Events of links"),
    ] {
        let actual = events(&read(code).text);
        let table = table(&documented(), heading);
        let shown: BTreeSet<_> = table.into_keys().collect();
        let missing: Vec<_> = actual.difference(&shown).collect();
        let gone: Vec<_> = shown.difference(&actual).collect();
        assert!(actual.len() > 10, "{actual:?}");
        assert!(missing.is_empty(), "{heading} lacks {missing:?}");
        assert!(gone.is_empty(), "{heading} lists unknown events {gone:?}");
        // Both sets of events share one counter, so their names must be distinct.
        for event in actual {
            assert!(all.insert(event.clone()), "two events are named {event}");
        }
    }
}

#[test]
fn metrics_events_and_tables_are_parsed_from_samples() {
    let code = "metrics::counter!(\n  \"a_total\", \"b\" => c); metrics::gauge!(\"d\")";
    let found: Vec<_> = metrics(code).into_iter().collect();
    assert_eq!(
        found,
        [("a_total".to_owned(), "counter"), ("d".to_owned(), "gauge")]
    );
    let code = "pub const fn name(&self) -> &str {\n match self {\n A => \"a\",\n B => \"b\",\n    }\n    }\n => \"c\"";
    let found: Vec<_> = events(code).into_iter().collect();
    assert_eq!(found, ["a", "b"]);
    let text = "## One\n| metric | kind |\n| `a` | counter | `x` |\n## Two\n| `b` | gauge |\n";
    assert_eq!(
        table(text, "One"),
        BTreeMap::from([("a".to_owned(), vec!["counter".to_owned(), "x".to_owned()])])
    );
}
