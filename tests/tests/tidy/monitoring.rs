//! Checks examples/monitoring against manager/METRICS.md and docs/operating.md. The alert rules and
//! the dashboard may use only documented metrics, labels and events. Each alert needs tests and a
//! row in the operations guide.
//!
//! `make alerts` checks that the rules are valid and fire when they should.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::metrics::{documented, table};
use crate::source::{names, read};

/// The labels that Prometheus adds to every series that it scrapes.
const TARGET_LABELS: [&str; 2] = ["instance", "job"];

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
            let own: BTreeSet<_> = names(&cells[1]).collect();
            let selector = rest[name.len()..].strip_prefix('{');
            let matchers = selector.and_then(|rest| rest.split('}').next());
            for matcher in matchers.into_iter().flat_map(|all| all.split(',')) {
                let label = names(matcher).next().unwrap_or_default();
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
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
    assert!(alerts.len() > 10, "{alerts:?}");
    assert_eq!(explained, alerts, "docs/operating.md and alerts.yml");
}

#[test]
fn dashboard_uses_documented_metrics() {
    let known = Known::read(&documented());
    let text = read("examples/monitoring/dashboard.json").text;
    let dashboard: Value = serde_json::from_str(&text).expect("JSON");
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();

    let variables = list(&dashboard["templating"]["list"]);
    let variables: Vec<_> = variables.iter().map(|it| text(&it["type"])).collect();
    assert_eq!(variables, ["datasource"]);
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
            wrong.extend(known.unknown(&text(&target["expr"]), &text(&target["legendFormat"])));
        }
    }
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
    assert!(panels.len() > 10);
}

#[test]
fn undocumented_metrics_and_labels_are_reported() {
    let known = Known::read(
        "## Metrics\n| `quicraft_a` | gauge | `peer` | `self` or another |\n| `quicraft_b` | histogram | | b |\n\
         | `quicraft_c_total` | counter | `event` | Events. |\n\
         ## Events of groups and the cluster\n| `one` | x |\n## Events of links\n| `two` | x |\n",
    );
    for (query, shown) in [
        (
            "max by (peer) (quicraft_a{peer=\"self\"}) > 0",
            "{{ $labels.peer }} {{ $value }}",
        ),
        (
            "rate(quicraft_b_sum[1m]) / rate(quicraft_b_count[1m])",
            "{{instance}}",
        ),
        (
            "quicraft_a and ignoring (peer, event) quicraft_c_total{event=~\"one|two\"}",
            "",
        ),
    ] {
        assert_eq!(known.unknown(query, shown), [""; 0], "{query}");
    }
    for (query, shown) in [
        ("quicraft_gone", ""),
        ("quicraft_a_sum", ""),
        ("quicraft_a{group=\"x\"}", ""),
        ("quicraft_a{peer=\"gone\"}", ""),
        ("quicraft_c_total{event=~\"one|gone\"}", ""),
        ("max by (group) (quicraft_a)", ""),
        ("quicraft_a", "{{group}}"),
        ("quicraft_a", "{{ $labels.group }}"),
        ("up", ""),
    ] {
        assert_ne!(known.unknown(query, shown), [""; 0], "{query} {shown}");
    }
}
