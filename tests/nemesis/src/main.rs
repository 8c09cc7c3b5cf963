//! Runs randomized fault simulations, one for each seed.

use std::error::Error;
use std::fmt;
use std::process::ExitCode;
use std::sync::OnceLock;

use quicraft_nemesis::runner::{CHILD_ARGUMENT, Launcher, Options, play_as_child, run, simulate};
use quicraft_nemesis::simulation::grow_and_lose_a_zone;
use tokio::time::Instant;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// The exit code for errors other than a failing seed.
const CANNOT_RUN: u8 = 2;

fn main() -> ExitCode {
    // A run covers many seeds, so logging is off unless `RUST_LOG` is set.
    let chosen = std::env::var("RUST_LOG").ok();
    if let Some(filter) = chosen.and_then(|text| text.parse::<Targets>().ok()) {
        let virtual_time: fn(&mut Writer<'_>) -> fmt::Result = write_virtual_time;
        let lines = tracing_subscriber::fmt::layer();
        let lines = lines.with_timer(virtual_time).with_writer(std::io::stderr);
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

/// Writes the virtual time since the first line of the log.
fn write_virtual_time(writer: &mut Writer<'_>) -> fmt::Result {
    static FIRST: OnceLock<Instant> = OnceLock::new();
    let seconds = FIRST.get_or_init(Instant::now).elapsed().as_secs_f64();
    write!(writer, "{seconds:8.3}")
}

fn run_command() -> Result<ExitCode, Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1).peekable();
    if arguments.next_if_eq(CHILD_ARGUMENT).is_some() {
        play_as_child()?;
        return Ok(ExitCode::SUCCESS);
    }
    if arguments.next_if_eq("large").is_some() {
        let [nodes, shards] = <[_; 2]>::try_from(Vec::from_iter(arguments))
            .map_err(|_| "usage: quicraft-nemesis large NODES SHARDS")?;
        let (nodes, shards) = (nodes.parse()?, shards.parse()?);
        if !(6..=96).contains(&nodes) || nodes % 6 != 0 {
            return Err("NODES must be a multiple of 6, and at most 96".into());
        }
        let print = |line| println!("{line}");
        simulate(1, grow_and_lose_a_zone(nodes, shards, print))?;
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
