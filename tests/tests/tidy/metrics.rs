//! Checks that manager/METRICS.md lists exactly the metrics and events that the code defines, and
//! that the alert rules and the dashboard in examples/monitoring use only those. Each alert also
//! needs tests and a row in the operations guide.
//!
//! `make alerts` checks that the rules are valid and fire when they should.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::assert_none;
use crate::source::{names, read, tree};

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
fn table(text: &str, heading: &str) -> BTreeMap<String, Vec<String>> {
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

fn documented() -> String {
    read("manager/METRICS.md").text
}

#[test]
fn metrics_table_matches_the_code() {
    let library = [
        "identity/src/",
        "certs/src/",
        "transport/src/",
        "storage/src/",
        "manager/src/",
        "quicraft/src/",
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
            "manager/src/node/watch/event.rs",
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

/// The labels that Prometheus adds to every series that it scrapes, and `pod` on Kubernetes.
const TARGET_LABELS: [&str; 3] = ["instance", "job", "pod"];

/// The metrics and events that METRICS.md documents.
struct Known {
    /// The table cells of each metric: its kind, its labels and its description.
    metrics: BTreeMap<String, Vec<String>>,
    events: BTreeSet<String>,
}

impl Known {
    fn read(text: &str) -> Self {
        let events = ["Events of groups and the cluster", "Events of links"];
        let events = events.iter().flat_map(|part| table(text, part).into_keys());
        Self {
            metrics: table(text, "Metrics"),
            events: events.collect(),
        }
    }

    /// Returns the table cells of a metric. The `_sum`, `_count` and `_bucket` series of a
    /// histogram resolve to that histogram.
    fn metric(&self, name: &str) -> Option<&[String]> {
        let whole = ["_sum", "_count", "_bucket"]
            .iter()
            .find_map(|part| self.metrics.get(name.strip_suffix(part)?))
            .filter(|cells| cells[0] == "histogram");
        self.metrics.get(name).or(whole).map(Vec::as_slice)
    }

    /// Reports the undocumented metrics, labels and label values in `query`, and in `shown`, the
    /// text that is displayed with its result.
    fn unknown(&self, query: &str, shown: &str) -> Vec<String> {
        let mut labels: BTreeSet<_> = TARGET_LABELS.into();
        let mut wrong = Vec::new();
        for (start, _) in query.match_indices("quicraft_") {
            let rest = &query[start..];
            let name = names(rest).next().unwrap_or_default();
            let Some(cells) = self.metric(name) else {
                wrong.push(format!("{name} is not a documented metric"));
                continue;
            };
            let mut own: BTreeSet<_> = names(&cells[1]).collect();
            if name.ends_with("_bucket") {
                own.insert("le");
            }
            let selector = rest[name.len()..].strip_prefix('{');
            let matchers = selector.and_then(|rest| rest.split('}').next());
            for matcher in matchers.into_iter().flat_map(|all| all.split(',')) {
                let label = names(matcher).next().unwrap_or_default();
                if TARGET_LABELS.contains(&label) {
                    continue;
                }
                if !own.contains(label) {
                    wrong.push(format!("{name} has no label {label}"));
                }
                let values = matcher.split('"').nth(1).unwrap_or_default().split('|');
                let known = |value: &str| match label {
                    "event" => self.events.contains(value),
                    // The values of other labels are listed in the metric's description.
                    _ => names(&cells[2]).any(|word| word == value),
                };
                let gone = values.filter(|value| !known(value));
                wrong.extend(gone.map(|value| format!("{name} has no {label} {value}")));
            }
            labels.extend(own);
        }
        if !query.contains("quicraft_") {
            wrong.push(format!("{query} uses no Quicraft metric"));
        }
        let named = grouped_by(query).into_iter().chain(placeholders(shown));
        let unknown = named.filter(|label| !labels.contains(label));
        wrong.extend(unknown.map(|label| format!("{query} has no label {label} to show")));
        wrong
    }
}

/// Returns the labels that a query groups or joins by.
fn grouped_by(query: &str) -> Vec<&str> {
    let words = ["by", "without", "on", "ignoring"];
    let lists = query.split('(').zip(query.split('(').skip(1));
    let lists = lists.filter(|(before, _)| {
        let last = before.split_whitespace().next_back();
        last.is_some_and(|word| words.contains(&word))
    });
    lists
        .flat_map(|(_, list)| names(list.split(')').next().unwrap_or_default()))
        .collect()
}

/// Returns the labels used in placeholders: `{{ $labels.peer }}` in alerts, and `{{peer}}` in
/// Grafana.
fn placeholders(text: &str) -> Vec<&str> {
    let inside = text.split("{{").skip(1);
    let inside = inside.filter_map(|rest| rest.split("}}").next());
    inside
        .map(|label| label.trim().trim_start_matches("$labels."))
        .filter(|label| !label.starts_with("$value"))
        .collect()
}

/// Returns the values of `field` in a YAML document that has one field per line.
fn fields<'a>(text: &'a str, field: &str) -> Vec<&'a str> {
    let lines = text
        .lines()
        .map(|line| line.trim().trim_start_matches("- "));
    lines
        .filter_map(|line| line.strip_prefix(field)?.strip_prefix(": "))
        .collect()
}

#[test]
fn alerts_use_documented_metrics_and_have_tests_and_runbooks() {
    let known = Known::read(&documented());
    let rules = read("examples/monitoring/alerts.yml").text;
    let tests = read("examples/monitoring/alerts_test.yml").text;
    let page = read("docs/operating.md").text;
    let (_, help) = page
        .split_once("\n## When an alert fires\n")
        .expect("missing the section that runbook_url links to");
    let help = help.split("\n## ").next().unwrap_or_default();
    let explained: BTreeSet<_> = help
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split('|').next())
        .flat_map(names)
        .collect();

    let mut alerts = BTreeSet::new();
    let mut wrong = Vec::new();
    for rule in rules.split("- alert: ").skip(1) {
        let name = rule.lines().next().unwrap_or_default();
        alerts.insert(name);
        let [query, summary, url] =
            ["expr", "summary", "runbook_url"].map(|field| match fields(rule, field)[..] {
                [value] => value,
                _ => panic!("{name} must have exactly one {field}, on a single line"),
            });
        wrong.extend(known.unknown(query, summary));
        if !url.ends_with("/docs/operating.md#when-an-alert-fires") {
            wrong.push(format!("{name} does not link to the operations guide"));
        }
        let marker = format!("alertname: {name}\n");
        let first_char = |test: &str| {
            test.split("exp_alerts:")
                .nth(1)?
                .trim_start()
                .chars()
                .next()
        };
        let ends: BTreeSet<_> = tests
            .split(&marker)
            .skip(1)
            .filter_map(first_char)
            .collect();
        if ends != ['-', '['].into() {
            wrong.push(format!(
                "alerts_test.yml must test {name} both firing and not firing"
            ));
        }
    }
    assert_none(wrong);
    assert!(alerts.len() > 10, "{alerts:?}");
    assert_eq!(explained, alerts, "docs/operating.md and alerts.yml");
}

/// The health reasons that no rule selects, each with the alert that fires whenever the reason lasts.
const IMPLIED_REASONS: [(&str, &str); 6] = [
    ("stopping", "QuicraftNotReady"),
    ("excluded", "QuicraftNotReady"),
    ("group_failed", "QuicraftGroupFailed"),
    ("no_quorum", "QuicraftGroupWithoutLeader"),
    ("peers_low_on_space", "QuicraftDiskFull"),
    ("replicas_differ", "QuicraftReplicasDiffer"),
];

#[test]
fn every_health_reason_has_an_alert() {
    use quicraft_manager::Label as _;
    use quicraft_manager::health::SymptomKind;

    let reasons: BTreeSet<_> = SymptomKind::ALL.iter().map(|kind| kind.label()).collect();

    let rules = read("examples/monitoring/alerts.yml").text;
    let mut covered = BTreeSet::new();
    for matcher in rules.split("quicraft_health_reason{reason=").skip(1) {
        let values = matcher.split('"').nth(1).expect("missing quotes");
        covered.extend(values.split('|'));
    }
    for (reason, alert) in IMPLIED_REASONS {
        assert!(fields(&rules, "alert").contains(&alert), "{alert} is gone");
        covered.insert(reason);
    }
    assert_eq!(covered, reasons, "alerts.yml and `SymptomKind`");
}

/// Each effect that the status can warn of, and the alerts for its causes, without their common prefix.
const STATUS_ALERTS: [(&str, &[&str]); 22] = [
    ("RefusingRequests", &["OtherCluster"]),
    ("Unavailable", &["GroupWithoutLeader"]),
    ("RefusingData", &["DiskFull"]),
    ("Differing", &["ReplicasDiffer"]),
    ("LockedOut", &["CertificateEnds", "CrlOverdue", "CaNearEnd"]),
    (
        "Degraded",
        &[
            "NodeDown",
            "GroupFailed",
            "GroupStuck",
            "ReplicaContradicted",
            "ReplicasMissing",
        ],
    ),
    ("Unready", &["NotReady", "ClusterNotFormed"]),
    ("Unlinked", &["LinkDown", "PeerParked"]),
    ("AcceptingRevoked", &["CrlMissing", "CrlOutdated"]),
    ("RefusingCertificates", &["ClockWrong"]),
    ("MayNotRestart", &["CannotRestart", "CredentialsUnreadable"]),
    (
        "Expiring",
        &["CertificateNearEnd", "CrlNearEnd", "CaNearEnd"],
    ),
    ("RunningOut", &["ResourceLow"]),
    ("Filling", &["DiskFull", "ResourceLow"]),
    ("Uncopyable", &["NoRoomForCopy"]),
    ("Growing", &["SnapshotFailed"]),
    ("Lagging", &["FollowerBehind", "GroupStuck"]),
    ("Unsettled", &["GroupWithoutLeader", "FollowerBehind"]),
    ("Undialable", &["AddressWrong"]),
    ("Unstable", &["TimingUnsafe"]),
    ("Unwell", &["TaskFailed", "RestoreUnfinished"]),
    ("Unused", &["ShardsUnused"]),
];

#[test]
fn every_warning_of_the_status_has_an_alert() {
    let code = read("admin/src/diagnosis/effects.rs").text;
    let (_, variants) = code.split_once("enum Effect {").expect("missing `Effect`");
    let (variants, _) = variants.split_once('}').expect("missing end of enum");
    let effects: Vec<_> = names(variants).collect();
    assert_eq!(effects, STATUS_ALERTS.map(|(effect, _)| effect));

    let rules = read("examples/monitoring/alerts.yml").text;
    let shipped = fields(&rules, "alert");
    for alert in STATUS_ALERTS.iter().flat_map(|(_, alerts)| *alerts) {
        let alert = format!("Quicraft{alert}");
        assert!(shipped.contains(&alert.as_str()), "{alert} is gone");
    }
}

#[test]
fn dashboard_uses_documented_metrics() {
    let known = Known::read(&documented());
    let text = read("examples/monitoring/dashboard.json").text;
    let dashboard: Value = serde_json::from_str(&text).expect("JSON");
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();

    let variables = list(&dashboard["templating"]["list"]);
    let variables: Vec<_> = variables
        .iter()
        .map(|variable| [text(&variable["name"]), text(&variable["type"])])
        .collect();
    assert_eq!(variables, [["datasource", "datasource"], ["job", "query"]]);
    let (mut ids, mut wrong) = (BTreeSet::new(), Vec::new());
    let panels = list(&dashboard["panels"]);
    for panel in &panels {
        let title = text(&panel["title"]);
        if !panel["id"].as_u64().is_some_and(|id| ids.insert(id)) {
            wrong.push(format!("{title} has no unique ID"));
        }
        if panel["type"] == "row" {
            continue;
        }
        if text(&panel["fieldConfig"]["defaults"]["unit"]).is_empty() {
            wrong.push(format!("{title} has no unit"));
        }
        let targets = list(&panel["targets"]);
        assert!(!targets.is_empty(), "{title} has no query");
        for target in targets {
            if target["datasource"]["uid"] != "${datasource}" {
                wrong.push(format!("{title} does not query the selected data source"));
            }
            let query = text(&target["expr"]);
            if query.matches("quicraft_").count() != query.matches("{job=\"$job\"").count() {
                wrong.push(format!("{title} mixes the series of several clusters"));
            }
            wrong.extend(known.unknown(&query, &text(&target["legendFormat"])));
        }
    }
    assert_none(wrong);
    assert!(panels.len() > 10);
}

#[test]
fn undocumented_metrics_labels_and_events_are_reported() {
    let known = Known::read(&documented());
    for query in [
        "quicraft_gone",
        "quicraft_events_total{event=\"gone\"}",
        "sum by (gone) (quicraft_events_total)",
    ] {
        assert_eq!(known.unknown(query, "").len(), 1, "{query}");
    }
}
