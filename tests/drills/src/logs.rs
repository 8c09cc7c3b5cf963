//! Extracts the last lines and any panics from the nodes' logs, for failure reports.

use super::limits::{LOG_LINES, PANIC_LINES};

/// Formats the last lines of each log. `logs` yields pairs of node ID and log text.
pub(super) fn last_lines(logs: impl Iterator<Item = (u64, String)>) -> String {
    let mut all = String::new();
    for (node, text) in logs {
        let lines: Vec<&str> = text.lines().collect();
        let last = lines.get(lines.len().saturating_sub(LOG_LINES)..);
        all.push_str(&format!("--- the end of node {node}'s log\n"));
        for line in last.unwrap_or_default() {
            all.push_str(line);
            all.push('\n');
        }
    }
    all
}

/// Returns a message for each node whose log mentions a panic, with the first matching lines.
///
/// A panic stops one group on that node permanently while the process and its other groups keep
/// running. It therefore counts as a failure even if nothing else went wrong.
pub(super) fn panics(logs: impl Iterator<Item = (u64, String)>) -> Vec<String> {
    logs.filter_map(|(node, text)| {
        let matching: Vec<&str> = text
            .lines()
            .filter(|line| line.contains("panicked"))
            .take(PANIC_LINES)
            .collect();
        (!matching.is_empty())
            .then(|| format!("node {node} has panicked:\n{}", matching.join("\n")))
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Assigns the texts to nodes 1, 2 and so on.
    fn logs(texts: &[String]) -> impl Iterator<Item = (u64, String)> {
        (1..).zip(texts.iter().cloned())
    }

    #[test]
    fn panic_is_found_early_in_a_long_log() {
        let panic = "ERROR quicraft::kv: panicked node=2 place=a.rs:7:1 message_of_panic=\"x\"";
        let later = "ERROR openraft: AppendEntries: error: panicked\n".repeat(PANIC_LINES + 5);
        let text = format!(
            "started\n{panic}\n{later}{}",
            "other\n".repeat(LOG_LINES * 2)
        );
        let found = panics(logs(&["well\n".to_owned(), text, String::new()]));
        let [one] = found.as_slice() else {
            panic!("{found:?}");
        };
        let lines: Vec<&str> = one.lines().collect();
        assert_eq!(lines[..2], ["node 2 has panicked:", panic]);
        assert_eq!(lines.len(), 1 + PANIC_LINES);
    }

    #[test]
    fn only_the_last_lines_are_shown() {
        let long: String = (0..=LOG_LINES)
            .map(|line| format!("line {line}\n"))
            .collect();
        let shown = last_lines(logs(&["one\n".to_owned(), long]));
        let lines: Vec<&str> = shown.lines().collect();
        assert_eq!(lines[..2], ["--- the end of node 1's log", "one"]);
        assert_eq!(lines[2..4], ["--- the end of node 2's log", "line 1"]);
        assert_eq!(lines.len(), 3 + LOG_LINES);
    }
}
