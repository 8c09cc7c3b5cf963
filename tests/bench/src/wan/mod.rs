//! Measures commit latency with long round trips and packet loss.
//!
//! Three nodes run the real transport, TLS and QUIC on an in-memory network. Time is virtual and
//! advances only when all tasks are idle, so the results do not depend on the machine's speed. The
//! leader sends each entry to two followers and needs one acknowledgement.

mod figures;
mod groups;
mod one_group;
mod setting;

use std::thread;
use std::time::Duration;

use clap::Args;

use self::figures::Figures;
use self::setting::Controller;
use self::setting::Setting;
use crate::pair::Failure;

/// Options of the `wan` benchmark.
#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// Round-trip times in milliseconds.
    #[arg(long, value_delimiter = ',', default_values_t = [20, 50, 100, 200])]
    round_trips: Vec<u64>,
    /// Packet loss rates in percent.
    #[arg(long, value_delimiter = ',', default_values_t = [0.0, 0.1, 1.0, 3.0])]
    losses: Vec<f64>,
    /// Number of concurrent clients in the single-group test, which also measures one client alone.
    #[arg(long, default_value_t = 64)]
    clients: u32,
    /// Number of single-client groups in the multi-group test, run at 100 ms with 0% and 1% loss.
    #[arg(long, default_value_t = 64)]
    groups: u64,
    /// Virtual seconds per measurement.
    #[arg(long, default_value_t = 15)]
    seconds: u64,
    /// Number of rounds, each with a different seed for packet loss.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Print the results as one JSON object on the last line.
    #[arg(long)]
    json: bool,
}

/// The network conditions for the multi-group test.
const GROUPS_ROUND_TRIP: u64 = 100;
const GROUPS_LOSS: f64 = 1.0;

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let losses_fine = options.losses.iter().all(|loss| (0.0..50.0).contains(loss));
    let round_trips_fine = options
        .round_trips
        .iter()
        .all(|ms| (2..=1_000).contains(ms));
    if !losses_fine || !round_trips_fine || options.clients == 0 || options.groups == 0 {
        return Err(
            "--losses must be from 0 to below 50, --round-trips from 2 to 1000, \
             and --clients and --groups at least 1"
                .into(),
        );
    }
    // Each simulation has its own clock, so they can run in parallel.
    let both = thread::scope(|scope| {
        let running =
            Controller::ALL.map(|controller| scope.spawn(move || all(options, controller)));
        running.map(|thread| {
            thread
                .join()
                .unwrap_or_else(|_| Err("a run panicked".to_owned()))
        })
    });
    let mut figures = Figures::default();
    for of_one in both {
        figures.merge(of_one?);
    }
    println!("{figures}");
    if options.json {
        println!("{}", figures.json()?);
    }
    Ok(())
}

/// Runs all scenarios with one controller. The error is a string so that it can cross threads.
fn all(options: &Options, controller: Controller) -> Result<Figures, String> {
    let mut figures = Figures::default();
    measure(options, controller, &mut figures).map_err(|error| error.to_string())?;
    Ok(figures)
}

fn measure(
    options: &Options,
    controller: Controller,
    figures: &mut Figures,
) -> Result<(), Failure> {
    let time = Duration::from_secs(options.seconds);
    for seed in 1..=u64::from(options.rounds) {
        for &round_trip in &options.round_trips {
            for &loss in &options.losses {
                let setting = Setting::new(controller, round_trip, loss, seed);
                let taken = setting.run(one_group::write(&setting, options.clients, time))?;
                figures.add_one_group(&setting, &taken)?;
            }
        }
        for loss in [0.0, GROUPS_LOSS] {
            let setting = Setting::new(controller, GROUPS_ROUND_TRIP, loss, seed);
            let taken = setting.run(groups::write(&setting, options.groups, time))?;
            figures.add_groups(&setting, &taken)?;
        }
    }
    Ok(())
}
