//! Compares the write throughput of three in-process openraft nodes over different networks.
//!
//! The log and state machine are in memory, and clients call the leaders directly. Only the network
//! between the nodes differs: function calls (the upper bound), Quicraft or gRPC. A further variant
//! uses Quicraft's manager, and its clients propose to the group rather than to its Raft. Each
//! round starts a new cluster for each network in turn.

mod channel;
mod figures;
mod grpc;
mod load;
mod managed;
pub(crate) mod network;
pub(crate) mod quicraft;

use std::time::Duration;

use clap::{Args, ValueEnum};

use self::channel::Channels;
use self::figures::{Figures, Scenario};
use self::grpc::Grpc;
use self::load::Leader;
use self::managed::Managed;
use self::network::{Cluster, Network};
use self::quicraft::Quicraft;
use crate::pair::Failure;

/// Options of the `cluster` benchmark.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Numbers of clients, each with one write in flight.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64, 1_024, 4_096])]
    clients: Vec<usize>,
    /// Numbers of groups to spread the clients across.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64])]
    groups: Vec<u64>,
    /// Networks to measure.
    #[arg(long, value_delimiter = ',', value_enum, default_values_t = Kind::ALL)]
    networks: Vec<Kind>,
    /// Number of rounds to measure.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Seconds to measure each scenario.
    #[arg(long, default_value_t = 1.0)]
    seconds: f64,
    /// Print the results as one JSON object on the last line.
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Kind {
    /// Direct function calls.
    Channel,
    /// Quicraft on real sockets.
    Quicraft,
    /// Quicraft with the manager, which batches concurrent writes.
    Propose,
    /// gRPC on real sockets.
    Tonic,
}

impl Kind {
    const ALL: [Self; 4] = [Self::Channel, Self::Quicraft, Self::Propose, Self::Tonic];
}

pub(crate) async fn run(options: Options) -> Result<(), Failure> {
    let none = options.clients.contains(&0) || options.groups.contains(&0);
    if none || !(0.05..=60.0).contains(&options.seconds) {
        return Err(
            "--clients and --groups must be at least 1, and --seconds from 0.05 to 60".into(),
        );
    }
    let mut figures = Figures::default();
    for round in 0..options.rounds {
        for &groups in &options.groups {
            let mut networks = options.networks.clone();
            // Rotate the order so that no network always runs first.
            let first = round as usize % networks.len().max(1);
            networks.rotate_left(first);
            for network in networks {
                match network {
                    Kind::Channel => raw::<Channels>(groups, &options, &mut figures).await?,
                    Kind::Quicraft => raw::<Quicraft>(groups, &options, &mut figures).await?,
                    Kind::Tonic => raw::<Grpc>(groups, &options, &mut figures).await?,
                    Kind::Propose => {
                        let cluster = Managed::start(groups).await?;
                        let leaders = &cluster.leaders;
                        measure(managed::NAME, leaders, &options, &mut figures).await?;
                        cluster.stop().await?;
                    }
                }
            }
        }
    }
    println!("{}", figures.table()?);
    if options.json {
        println!("{}", figures.json()?);
    }
    Ok(())
}

/// Measures a cluster of plain Raft instances, without the manager.
async fn raw<N: Network>(
    groups: u64,
    options: &Options,
    figures: &mut Figures,
) -> Result<(), Failure> {
    let cluster = Cluster::<N>::start(groups).await?;
    measure(N::NAME, &cluster.leaders, options, figures).await?;
    cluster.stop().await
}

/// Measures one cluster with each number of clients.
async fn measure(
    network: &'static str,
    leaders: &[impl Leader],
    options: &Options,
    figures: &mut Figures,
) -> Result<(), Failure> {
    for &clients in &options.clients {
        let time = Duration::from_secs_f64(options.seconds);
        let taken = load::write(leaders, clients, time).await;
        let taken = taken.map_err(|error| format!("{network}, {clients} clients: {error}"))?;
        let scenario = Scenario {
            groups: leaders.len() as u64,
            clients,
            network,
        };
        figures.add(scenario, &taken)?;
    }
    Ok(())
}
