//! Runs the requested seeds, several at a time, and prints the results.

use std::collections::{BTreeSet, VecDeque};
use std::fmt::Write as _;
use std::fs;
use std::io;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Instant;

use quicraft_tests::lock;

use super::case::{Case, Settings};
use super::options::Options;
use super::process::Launcher;
use super::seeds::Passed;
use super::shrink::shrink;
use crate::simulation::Report;

/// The maximum number of violations printed for one run. The first matters most, and many others
/// follow from it.
const SHOWN: usize = 12;

/// Runs all requested seeds and passes the output for each to `line`. Returns the seeds that
/// failed.
///
/// # Errors
///
/// If the state file or the trace cannot be read or written, or a process cannot be started.
pub fn run(
    launcher: &Launcher,
    options: &Options,
    line: impl Fn(String) + Sync,
) -> io::Result<Vec<u64>> {
    let passed = options.state.as_deref().map(Passed::read).transpose()?;
    let done = |seed: &u64| passed.as_ref().is_some_and(|passed| passed.has(*seed));
    let left: VecDeque<_> = options
        .seeds
        .iter()
        .copied()
        .filter(|seed| !done(seed))
        .collect();
    if left.len() < options.seeds.len() {
        let before = options.seeds.len() - left.len();
        line(format!(
            "{before} of {} seeds already passed",
            options.seeds.len()
        ));
    }
    let (left, passed) = (Mutex::new(left), Mutex::new(passed));
    let failed = Mutex::new(Vec::new());
    let played = AtomicUsize::new(0);
    let work = || -> io::Result<()> {
        loop {
            let Some(seed) = lock(&left).pop_front() else {
                return Ok(());
            };
            let begin = Instant::now();
            let report = play(launcher, options, seed)?;
            let took = begin.elapsed().as_secs_f64();
            let text = format!("{}; {took:.1} s", summary(seed, &report));
            let played = played.fetch_add(1, Ordering::Relaxed) + 1;
            keep(options, seed, &report, &mut lock(&passed))?;
            if report.violations.is_empty() {
                line(text);
                continue;
            }
            lock(&failed).push(seed);
            // Report the failure immediately, because shrinking can take minutes.
            line(text + &explain(seed, options, &report));
            line(reduce(launcher, seed, options));
            if options.first {
                lock(&left).clear();
                line(format!("first failure after {played} seeds"));
            }
        }
    };
    thread::scope(|scope| {
        let workers: Vec<_> = (0..options.jobs).map(|_| scope.spawn(work)).collect();
        let mut workers = workers.into_iter();
        workers.try_for_each(|worker| worker.join().unwrap_or_else(|panic| resume_unwind(panic)))
    })?;
    let mut failed = failed.into_inner().unwrap_or_else(PoisonError::into_inner);
    failed.sort_unstable();
    Ok(failed)
}

/// Returns the run for `seed`, with only `faults` if they are given.
fn case(seed: u64, settings: Settings, faults: Option<&BTreeSet<usize>>) -> Case {
    let mut case = settings.case(seed);
    if let Some(faults) = faults {
        case.schedule = case.schedule.only(faults);
    }
    case
}

/// Plays one seed. If it is played twice, a difference between the runs is a violation.
fn play(launcher: &Launcher, options: &Options, seed: u64) -> io::Result<Report> {
    let case = Case {
        is_traced: options.twice || options.trace.is_some(),
        ..case(seed, options.settings, options.faults.as_ref())
    };
    let mut report = launcher.play(&case)?;
    if options.twice {
        let again = launcher.play(&case)?;
        report.violations.extend(difference(&report, &again));
    }
    Ok(report)
}

/// Describes the first event in which two runs differ, if there is one.
fn difference(one: &Report, two: &Report) -> Option<String> {
    let pairs = one.events.iter().zip(&two.events);
    let same = pairs.take_while(|(one, two)| one == two).count();
    let [first, second] =
        [one, two].map(|it| it.events.get(same).map_or("the end", String::as_str));
    (one.hash != two.hash)
        .then(|| format!("two runs differ after {same} events:\n    {first}\n    {second}"))
}

fn summary(seed: u64, report: &Report) -> String {
    let Report {
        requests,
        answered,
        refused,
        unknown,
        elections,
        hash,
        repairs,
        served_after,
        ..
    } = report;
    let repairs = repairs
        .iter()
        .map(|(what, count)| format!("{count} {what}; "));
    let served = served_after.map(|time| format!("majority served after {time:.1?}; "));
    let repairs: String = repairs.chain(served).collect();
    format!(
        "seed {seed:>10}  {requests:>5} requests: {answered} answered, {refused} refused, {unknown} unknown; \
         {elections} elections; {repairs}trace {hash:016x}"
    )
}

/// Writes the trace if requested, and records the seed if it passed.
fn keep(
    options: &Options,
    seed: u64,
    report: &Report,
    passed: &mut Option<Passed>,
) -> io::Result<()> {
    if let Some(trace) = &options.trace {
        fs::write(trace, report.events.join("\n") + "\n")?;
    }
    match passed {
        Some(passed) if report.violations.is_empty() => passed.record(seed),
        _ => Ok(()),
    }
}

/// Formats the violations and the command that reproduces them.
fn explain(seed: u64, options: &Options, report: &Report) -> String {
    let mut text = String::new();
    // Writing to a string cannot fail.
    let mut add = |what: std::fmt::Arguments<'_>| {
        let (Ok(()) | Err(_)) = writeln!(text, "{what}");
    };
    add(format_args!(""));
    let shown = report.violations.iter().take(SHOWN);
    for violation in shown {
        add(format_args!("  VIOLATION {violation}"));
    }
    let more = report.violations.len().saturating_sub(SHOWN);
    if more > 0 {
        add(format_args!("  and {more} more"));
    }
    let spec = options.settings.spec(seed);
    add(format_args!(
        "  kind: {}; features: [{}]",
        spec.kind, spec.features
    ));
    text.push_str("  replay: ");
    text.push_str(&command(seed, options.settings, options.faults.as_ref()));
    text
}

/// Shrinks a failed run if possible, and formats its faults.
fn reduce(launcher: &Launcher, seed: u64, options: &Options) -> String {
    let all = options.settings.spec(seed).schedule(seed);
    let mut faults = options.faults.clone().unwrap_or_else(|| all.numbers());
    let mut text = String::new();
    if options.attempts > 0 {
        let kept = shrink(&faults, options.attempts, |some| {
            let report = launcher.play(&case(seed, options.settings, Some(some)));
            report.is_ok_and(|report| !report.violations.is_empty())
        });
        if kept.len() < faults.len() {
            let smaller = command(seed, options.settings, Some(&kept));
            text = format!("  seed {seed} also fails with fewer faults: {smaller}\n");
            faults = kept;
        }
    }
    format!(
        "{text}  the faults of seed {seed}:\n{}\n",
        all.only(&faults)
    )
}

/// Returns the command that replays a run.
fn command(seed: u64, settings: Settings, faults: Option<&BTreeSet<usize>>) -> String {
    let mut command = format!("cargo nemesis --seeds {seed}");
    let mut add = |option: &str, value: Option<String>| {
        if let Some(value) = value {
            command.push_str(&format!(" --{option} {value}"));
        }
    };
    add("kind", settings.kind.map(|kind| kind.to_string()));
    add("nodes", settings.nodes.map(|nodes| nodes.to_string()));
    add("groups", settings.groups.map(|groups| groups.to_string()));
    add(
        "seconds",
        settings.seconds.map(|seconds| seconds.to_string()),
    );
    if let Some(faults) = faults {
        let numbers: Vec<_> = faults.iter().map(ToString::to_string).collect();
        command.push_str(" --faults ");
        command.push_str(&numbers.join(","));
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::Trace;

    fn traced(events: &[&str]) -> Report {
        let (trace, mut report) = (Trace::new(true), Report::default());
        events.iter().for_each(|event| trace.record(event));
        (report.hash, report.events) = trace.finish();
        report
    }

    #[tokio::test(start_paused = true)]
    async fn runs_differ_if_simultaneous_events_change_places() {
        let one = traced(&["a", "b", "c"]);
        assert_eq!(difference(&one, &traced(&["a", "b", "c"])), None);
        let swapped = difference(&one, &traced(&["a", "c", "b"])).unwrap();
        assert!(swapped.contains("after 1 events"), "{swapped}");
        let shorter = difference(&one, &traced(&["a", "b"])).unwrap();
        assert!(shorter.ends_with("the end"), "{shorter}");
    }
}
