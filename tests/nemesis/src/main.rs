//! Runs randomized fault simulations, one for each seed.

use std::process::ExitCode;

use quicraft_nemesis::runner::{Options, run, twice};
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
    let options = match Options::parse(std::env::args().skip(1)) {
        Ok(options) => options,
        Err(usage) => {
            eprintln!("{usage}");
            return ExitCode::from(CANNOT_RUN);
        }
    };
    let line = |line: String| println!("{line}");
    if options.twice {
        let same = twice(&options, line);
        println!(
            "{same} of {} seeds produced the same trace twice",
            options.seeds.len()
        );
        return ExitCode::SUCCESS;
    }
    match run(&options, line) {
        Ok(failed) if failed.is_empty() => ExitCode::SUCCESS,
        Ok(failed) => {
            println!(
                "{} of {} seeds failed: {failed:?}",
                failed.len(),
                options.seeds.len()
            );
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(CANNOT_RUN)
        }
    }
}
