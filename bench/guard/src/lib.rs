//! Compares the instruction counts of the hot paths with a committed baseline.
//!
//! Instructions are counted with valgrind's callgrind, so machine load does not affect the result.
//! The program measures itself: `check` runs it under valgrind once per path with `path NAME`,
//! which executes that path once.
//!
//! This is a library so that cargo can compile it while it is still optimising the transport. A
//! binary would have to wait.

mod baseline;
mod counting;
mod pair;
mod paths;

use std::process::ExitCode;

use baseline::{Baseline, Verdict};

type Failure = Box<dyn std::error::Error>;

const USAGE: &str = "usage: quicraft-guard check | baseline | path NAME";

/// Runs the command in the arguments of this process.
pub fn run() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let done = match arguments[..] {
        ["check"] => check(),
        ["baseline"] => write(),
        ["path", name] => paths::run(name).map(|()| true),
        _ => Err(USAGE.into()),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Compares every path with the baseline. Returns `false` if any is outside the tolerance.
fn check() -> Result<bool, Failure> {
    let Some(here) = counting::tools() else {
        println!("skipped: instruction counts of the hot paths, because valgrind is not installed");
        return Ok(true);
    };
    let baseline = Baseline::read()?;
    if let Some(other) = baseline.made_elsewhere(&here) {
        println!("skipped: instruction counts of the hot paths, because {other}");
        println!(
            "         (`make guard-baseline` records one for this machine and prints the differences)"
        );
        return Ok(true);
    }
    let mut all_fine = true;
    for path in paths::ALL {
        let counted = counting::count(path.name)?;
        let verdict = baseline.judge(path, counted);
        println!("{verdict}");
        all_fine &= verdict.is_fine();
    }
    if !all_fine {
        println!("Investigate any path that grew. If the change is intended, run");
        println!("`make guard-baseline` and explain why in the commit message.");
    }
    Ok(all_fine)
}

/// Records the current counts as the baseline and prints the differences.
fn write() -> Result<bool, Failure> {
    let here = counting::tools().ok_or("valgrind is not installed")?;
    let before = Baseline::read().unwrap_or_default();
    let mut now = Baseline::made_with(here);
    for path in paths::ALL {
        let counted = counting::count(path.name)?;
        println!("{}", Verdict::of(path, before.count(path.name), counted));
        now.insert(path.name, counted);
    }
    now.write()?;
    Ok(true)
}
