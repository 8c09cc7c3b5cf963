//! Times the features of the `quicraft` crate, each next to its floor, which is the time of the
//! simplest operation that the feature must include.
//!
//! Three nodes with default settings run in this process.

mod accounts;
mod named;
mod requests;
mod starts;
mod states;
mod watchers;

use std::time::{Duration, Instant};

use clap::ValueEnum;
use futures_util::future::try_join_all;
use quicraft::{Node, Shard, Shards};

use self::accounts::{Accounts, Command};
use crate::Failure;
use crate::report::{Report, Samples, Table, median};
use crate::site::Site;

/// Options of the `features` benchmark.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Features to measure [default: all].
    #[arg(long, value_delimiter = ',', value_enum)]
    only: Vec<Feature>,
    /// Number of rounds to measure.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=10))]
    rounds: u32,
    /// Measure only the small case of each feature.
    #[arg(long)]
    small: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Feature {
    Snapshots,
    Loading,
    Watchers,
    QueryAll,
    Queries,
    RequestIds,
    Starts,
    NamedShards,
}

/// The measurements of all cases.
struct Run {
    options: Options,
    /// The name of each case, and the name of its floor.
    cases: Vec<(String, &'static str)>,
    samples: Samples,
}

impl Run {
    fn rounds(&self) -> std::ops::Range<u32> {
        0..self.options.rounds
    }

    /// Returns those of `sizes` that should be measured. The first one is the small case.
    fn sizes<T: Copy>(&self, sizes: &[T]) -> Vec<T> {
        let count = if self.options.small { 1 } else { sizes.len() };
        sizes[..count].to_vec()
    }

    /// Records one round of `case`, and of its floor.
    fn record(
        &mut self,
        case: &str,
        took: Duration,
        floor: &'static str,
        floor_took: Duration,
    ) -> Result<(), Failure> {
        if self.cases.iter().all(|(known, _)| known != case) {
            self.cases.push((case.to_owned(), floor));
        }
        for (part, took) in [("feature", took), ("floor", floor_took)] {
            let millis = took.as_secs_f64() * 1e3;
            self.samples
                .add(&format!("{case}/{part}"), &[("ms", millis)])?;
        }
        Ok(())
    }
}

/// Three running nodes with a set of [`Accounts`].
struct Cluster {
    nodes: Vec<Node>,
    shards: Vec<Shards<Accounts>>,
    site: Site,
}

impl Cluster {
    async fn start(shards: u32) -> Result<Self, Failure> {
        let site = Site::new()?;
        let nodes = site.start(|node| accounts::declare(node, shards)).await?;
        let shards = nodes.iter().map(|node| node.shards(accounts::SET));
        let cluster = Self {
            shards: shards.collect::<Result<_, _>>()?,
            nodes,
            site,
        };
        // A node's first write to a shard also opens its session.
        for shards in &cluster.shards {
            let first = shards.get(0).ok_or("there are no shards")?;
            first.propose(Command::deposit(0)).await?;
        }
        Ok(cluster)
    }

    /// Returns the first shard's handle on its leader.
    fn leader(&self) -> Result<Shard<Accounts>, Failure> {
        let handles = self.shards.iter().filter_map(|shards| shards.get(0));
        let leader = (1..)
            .zip(handles)
            .find(|(id, shard)| shard.leader() == Some(*id));
        let (_, shard) = leader.ok_or("the first shard has no leader")?;
        Ok(shard)
    }

    /// Stops the nodes, and returns their site.
    async fn stop(self) -> Result<Site, Failure> {
        try_join_all(self.nodes.iter().map(Node::shutdown)).await?;
        Ok(self.site)
    }
}

/// Returns the time that `work` takes, without the time to drop its result.
async fn time<T, E: Into<Failure>>(
    work: impl Future<Output = Result<T, E>>,
) -> Result<Duration, Failure> {
    let began = Instant::now();
    let _result = work.await.map_err(Into::into)?;
    Ok(began.elapsed())
}

fn median_of(times: &[Duration]) -> Duration {
    let seconds: Vec<_> = times.iter().map(Duration::as_secs_f64).collect();
    Duration::from_secs_f64(median(&seconds).unwrap_or(0.0))
}

pub(crate) async fn run(options: Options) -> Result<Report, Failure> {
    let features = if options.only.is_empty() {
        Feature::value_variants().to_vec()
    } else {
        options.only.clone()
    };
    let mut run = Run {
        options,
        cases: Vec::new(),
        samples: Samples::default(),
    };
    for feature in features {
        match feature {
            Feature::Snapshots => states::snapshots(&mut run).await?,
            Feature::Loading => states::loading(&mut run).await?,
            Feature::Watchers => watchers::measure(&mut run).await?,
            Feature::QueryAll => requests::query_all(&mut run).await?,
            Feature::Queries => requests::queries(&mut run).await?,
            Feature::RequestIds => requests::request_ids(&mut run).await?,
            Feature::Starts => starts::measure(&mut run).await?,
            Feature::NamedShards => named::measure(&mut run).await?,
        }
    }

    let Run { cases, samples, .. } = run;
    let mut table = Table::new("Case | ms | Floor | Floor, ms | Ratio");
    for (case, floor_name) in cases {
        let feature = format!("{case}/feature");
        let floor = format!("{case}/floor");
        table.row([
            case,
            samples.cell(&feature, "ms", 1),
            floor_name.to_owned(),
            samples.cell(&floor, "ms", 1),
            samples.ratio(&feature, &floor, "ms").to_string(),
        ]);
    }
    let mut report = Report::new(&samples);
    report.push(table);
    Ok(report)
}
