//! Runs the requested seeds, several at a time, and prints the results.

use std::collections::{BTreeSet, VecDeque};
use std::fmt::Write as _;
use std::fs;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Instant;

use quicraft_tests::lock;

use super::one::{Settings, play};
use super::options::Options;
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
/// If the state file or the trace cannot be read or written.
pub fn run(options: &Options, line: impl Fn(String) + Sync) -> io::Result<Vec<u64>> {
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
    let error = Mutex::new(None);
    let played = AtomicUsize::new(0);
    thread::scope(|scope| {
        for _ in 0..options.jobs {
            scope.spawn(|| {
                loop {
                    let Some(seed) = lock(&left).pop_front() else {
                        return;
                    };
                    let begin = Instant::now();
                    let report = play(seed, options.settings, options.faults.as_ref());
                    let took = begin.elapsed().as_secs_f64();
                    let mut text = format!("{}; {took:.1} s", summary(seed, &report));
                    let played = played.fetch_add(1, Ordering::Relaxed) + 1;
                    let kept = keep(options, seed, &report, &mut lock(&passed));
                    if let Err(failure) = kept {
                        *lock(&error) = Some(failure);
                    }
                    if !report.violations.is_empty() {
                        lock(&failed).push(seed);
                        text.push_str(&explain(seed, options, &report));
                        // Report the failure immediately, because shrinking can take minutes.
                        line(std::mem::take(&mut text));
                        text.push_str(&reduce(seed, options));
                        if options.first {
                            lock(&left).clear();
                            text.push_str(&format!("first failure after {played} seeds"));
                        }
                    }
                    line(text);
                }
            });
        }
    });
    if let Some(error) = error.into_inner().unwrap_or_else(PoisonError::into_inner) {
        return Err(error);
    }
    let mut failed = failed.into_inner().unwrap_or_else(PoisonError::into_inner);
    failed.sort_unstable();
    Ok(failed)
}

/// Runs each seed twice and reports whether the traces match. Returns the number that do.
pub fn twice(options: &Options, line: impl Fn(String)) -> usize {
    let mut same = 0;
    for &seed in &options.seeds {
        let [one, two] = [(); 2].map(|()| play(seed, options.settings, options.faults.as_ref()));
        let [one, two] = [one, two].map(|mut report| {
            report.events.sort_unstable();
            report
        });
        let first = (one.events.iter().zip(&two.events)).position(|(one, two)| one != two);
        line(format!("{}; again {:016x}", summary(seed, &one), two.hash));
        match first {
            None if one.hash == two.hash => same += 1,
            None => line("  one run ended earlier".to_owned()),
            Some(first) => line(format!(
                "  the first {first} events are the same, then\n    {}\n    {}",
                one.events[first], two.events[first]
            )),
        }
    }
    same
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
        ..
    } = report;
    let repairs = repairs
        .iter()
        .map(|(what, count)| format!("{count} {what}; "));
    let repairs: String = repairs.collect();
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
    text.push_str("  replay: ");
    text.push_str(&command(seed, options.settings, options.faults.as_ref()));
    text
}

/// Shrinks a failed run if possible, and formats its faults.
fn reduce(seed: u64, options: &Options) -> String {
    let all = options.settings.spec(seed).schedule(seed);
    let mut faults = options.faults.clone().unwrap_or_else(|| all.numbers());
    let mut text = String::new();
    if options.attempts > 0 {
        let kept = shrink(&faults, options.attempts, |some| {
            !play(seed, options.settings, Some(some))
                .violations
                .is_empty()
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
    let mut command = format!("cargo run --release -p quicraft-nemesis -- --seeds {seed}");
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
