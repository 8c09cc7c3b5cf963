//! Runs randomized fault simulations, one for each seed.

use std::error::Error;
use std::process::ExitCode;

use quicraft_nemesis::runner::{CHILD_ARGUMENT, Launcher, Options, play_as_child, run};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// The exit code for errors other than a failing seed.
const CANNOT_RUN: u8 = 2;

fn main() -> ExitCode {
    // A run covers many seeds, so logging is off unless `RUST_LOG` is set.
    let chosen = std::env::var("RUST_LOG").ok();
    if let Some(filter) = chosen.and_then(|text| text.parse::<Targets>().ok()) {
        let lines = tracing_subscriber::fmt::layer();
        let lines = lines.without_time().with_writer(std::io::stderr);
        tracing_subscriber::registry()
            .with(lines)
            .with(filter)
            .init();
    }
    run_command().unwrap_or_else(|error| {
        eprintln!("{error}");
        ExitCode::from(CANNOT_RUN)
    })
}

fn run_command() -> Result<ExitCode, Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1).peekable();
    if arguments.next_if_eq(CHILD_ARGUMENT).is_some() {
        play_as_child()?;
        return Ok(ExitCode::SUCCESS);
    }
    let options = Options::parse(arguments)?;
    let mut launcher = Launcher::new(std::env::current_exe()?);
    launcher.timeout = options.timeout.unwrap_or(launcher.timeout);
    let failed = run(&launcher, &options, |line| println!("{line}"))?;
    let (count, all) = (failed.len(), options.seeds.len());
    if failed.is_empty() {
        println!("all {all} seeds passed");
        return Ok(ExitCode::SUCCESS);
    }
    println!("{count} of {all} seeds failed: {failed:?}");
    Ok(ExitCode::FAILURE)
}
