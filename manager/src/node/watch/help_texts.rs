//! Gives each metric a help text, which is the first sentence of its description in `METRICS.md`.

const REFERENCE: &str = include_str!("../../../METRICS.md");

/// Describes all of Quicraft's metrics to the installed recorder.
pub(crate) fn describe_metrics() {
    for (name, kind, text) in REFERENCE.lines().filter_map(parse_row) {
        match kind {
            "counter" => metrics::describe_counter!(name, text),
            "gauge" => metrics::describe_gauge!(name, text),
            _ => metrics::describe_histogram!(name, text),
        }
    }
}

/// Returns the name, the type and the help text in a row of the table of metrics.
fn parse_row(line: &str) -> Option<(&str, &str, String)> {
    let mut cells = line.strip_prefix("| `")?.split('|').map(str::trim);
    let name = cells.next()?.strip_suffix('`')?;
    if !name.starts_with("quicraft_") {
        return None;
    }
    let kind = cells.next()?;
    let _labels = cells.next()?;
    let description = cells.next()?;
    let sentence = description.split_inclusive(". ").next()?.trim_end();

    // A Markdown link is reduced to its text.
    let mut parts = sentence.split("](");
    let mut text = parts.next()?.to_owned();
    for part in parts {
        if let Some((_target, rest)) = part.split_once(')') {
            text.push_str(rest);
        }
    }
    Some((name, kind, text.replace(['[', '`'], "")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_metric_has_a_sentence_without_markup() {
        let rows = REFERENCE.lines().filter_map(parse_row).collect::<Vec<_>>();
        assert_eq!(rows.len(), REFERENCE.matches("\n| `quicraft_").count());
        for (name, _, text) in &rows {
            assert!(
                text.ends_with('.') && !text.contains([']', '`']),
                "{name}: {text}"
            );
        }
        let moves = "Number of replica moves in progress in the cluster.".to_owned();
        assert!(rows.contains(&("quicraft_replica_moves", "gauge", moves)));
    }
}
