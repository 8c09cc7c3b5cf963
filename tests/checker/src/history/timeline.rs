//! Prints a timeline of operations that are not linearizable.

use std::collections::BTreeSet;
use std::fmt;

use super::operation::{Action, Operation, Outcome, Value};
use super::verdict::Anomaly;

/// The maximum number of columns in the diagram. A wider one would be unreadable.
const MOMENTS_MAX: usize = 100;

/// Writes an anomaly with one line per operation and a diagram of how they overlap.
pub(super) fn write(f: &mut fmt::Formatter<'_>, anomaly: &Anomaly) -> fmt::Result {
    let Anomaly {
        key,
        of,
        before,
        window,
    } = anomaly;
    writeln!(
        f,
        "group {} key {} is not linearizable: {} of its {of} operations cannot be explained",
        key.group,
        key.number,
        window.len()
    )?;
    let before: Vec<String> = before.iter().map(|value| held(*value)).collect();
    writeln!(f, "  initial value: {}", before.join(" or "))?;
    let moments: BTreeSet<u64> = window
        .iter()
        .flat_map(|operation| [Some(operation.begun), end(operation)])
        .flatten()
        .collect();
    let moments: Vec<u64> = moments.into_iter().collect();
    let words: Vec<String> = window.iter().map(describe).collect();
    let width = words.iter().map(String::len).max().unwrap_or_default();
    for (operation, words) in window.iter().zip(&words) {
        let until = end(operation).map_or_else(|| "...".to_owned(), |end| end.to_string());
        write!(f, "  {words:width$}  {:>8} to {until:<8}", operation.begun)?;
        if moments.len() <= MOMENTS_MAX {
            write!(f, " {}", diagram(operation, &moments))?;
        }
        writeln!(f)?;
    }
    Ok(())
}

/// Returns the operation's end time, unless its outcome is unknown and it may take effect later.
fn end(operation: &Operation) -> Option<u64> {
    (operation.outcome != Outcome::Unknown).then_some(operation.ended)
}

fn describe(operation: &Operation) -> String {
    let request = match operation.action {
        Action::Read => "read".to_owned(),
        Action::Write(value) => format!("write {value}"),
        Action::Swap { expected, new } => format!("swap {} for {new}", held(expected)),
    };
    let outcome = match operation.outcome {
        Outcome::Read(value) => held(value),
        Outcome::Written | Outcome::Swapped => "done".to_owned(),
        Outcome::Kept(value) => format!("kept {}", held(value)),
        Outcome::KeptUnseen => "kept".to_owned(),
        Outcome::NotDone => "not done".to_owned(),
        Outcome::Unknown => "unknown".to_owned(),
    };
    format!(
        "client {} at node {}: {request} -> {outcome}",
        operation.client, operation.node
    )
}

fn held(value: Option<Value>) -> String {
    value.map_or_else(|| "nothing".to_owned(), |value| value.to_string())
}

/// Draws the operation's interval, with one column for each start or end in the window.
fn diagram(operation: &Operation, moments: &[u64]) -> String {
    let end = end(operation);
    let column = |moment: &u64| match (moment, end) {
        (moment, _) if *moment < operation.begun => ' ',
        (moment, Some(end)) if *moment > end => ' ',
        (moment, _) if *moment == operation.begun => '|',
        (moment, Some(end)) if *moment == end => '|',
        (_, Some(_)) => '=',
        (_, None) => '.',
    };
    let picture: String = moments.iter().map(column).collect();
    picture.trim_end().to_owned()
}
