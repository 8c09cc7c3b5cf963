//! Decides from the samples of a soak test whether any resource usage grew.
//!
//! Two windows of equal length are compared: the first and the last of the second half of the run.
//! The first half is ignored because usage that grows early and then levels off is not a leak.
//!
//! Memory is checked per process, and only for processes that ran from before the first window to
//! the end, because a restarted process is smaller. Medians are compared, since building a snapshot
//! causes a brief spike. In runs shorter than ten minutes, memory is reported but not checked.
//!
//! Tasks, file descriptors, connections and streams are summed over all nodes, because a leader has
//! more than a follower and leaders move. Only samples that include every node are used. The
//! minimum of the last window must not exceed the maximum of the first: a leak shows in every
//! sample, whereas in-flight work does not. The check is skipped if there are too few samples.
//!
//! Idle call streams are pooled up to a per-link limit, so streams are checked only after a full
//! warm-up. A separate, exact check after the load verifies that idle nodes return to their
//! baseline.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use serde::Serialize;

use super::sample::{NodeSample, Sample};

/// The time needed to fill the caches, in seconds.
const WARM_UP: f64 = 300.0;

/// The length of each window as a fraction of the second half of the run.
const WINDOW: f64 = 0.3;

/// The minimum number of complete samples per window. With fewer, only memory is checked.
const SAMPLES_MIN: usize = 5;

/// The two time windows to compare, in seconds since the load began.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Windows {
    pub(super) first: RangeInclusive<f64>,
    pub(super) last: RangeInclusive<f64>,
    /// Whether the warm-up ended before the first window.
    pub(super) is_warm: bool,
}

impl Windows {
    pub(super) fn of(seconds: f64) -> Self {
        let warm = seconds / 2.0;
        let width = (seconds - warm) * WINDOW;
        Self {
            first: warm..=warm + width,
            last: seconds - width..=seconds,
            is_warm: warm >= WARM_UP,
        }
    }
}

/// The change in one resource between the two windows.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Growth {
    /// The node ID, or `None` for the sum over all nodes.
    pub node: Option<u64>,
    /// The name of the resource.
    pub of: &'static str,
    /// The minimum, median and maximum in the first window.
    pub first: [f64; 3],
    /// The minimum, median and maximum in the last window.
    pub last: [f64; 3],
    /// Whether growth of this resource counts as a failure.
    pub judged: bool,
}

impl Growth {
    /// Returns the growth of the median, in percent.
    pub fn percent(&self) -> f64 {
        let [_, first, _] = self.first;
        let [_, last, _] = self.last;
        (last - first) / first.max(f64::MIN_POSITIVE) * 100.0
    }

    /// Describes the growth if it counts as a failure. Memory must grow by less than `percent`
    /// percent.
    pub(super) fn fault(&self, percent: f64) -> Option<String> {
        let ([_, first, most], [fewest, last, _]) = (self.first, self.last);
        if let Some(node) = self.node {
            let grown = self.percent();
            return (self.judged && grown >= percent).then(|| {
                format!(
                    "the memory of node {node} grew by {grown:.1} % ({first:.1} to {last:.1} MiB); \
                     the limit is {percent} %"
                )
            });
        }
        let of = self.of;
        (self.judged && fewest > most).then(|| {
            format!("the {of} of all nodes grew: from at most {most} to at least {fewest}")
        })
    }
}

type Count = fn(&NodeSample) -> u64;

const STREAMS: &str = "streams";

const COUNTED: [(&str, Count); 4] = [
    ("tasks", |it| it.tasks),
    ("descriptors", |it| it.descriptors),
    ("connections", |it| it.links),
    (STREAMS, |it| it.streams),
];

/// Compares the windows, for the memory of each sufficiently old process and the totals of the
/// other resources.
pub(super) fn growth(samples: &[Sample], windows: &Windows) -> Vec<Growth> {
    let within = |window: &RangeInclusive<f64>| -> Vec<&Sample> {
        let inside = samples.iter().filter(|it| window.contains(&it.at));
        inside.collect()
    };
    let (first, last) = (within(&windows.first), within(&windows.last));
    let nodes: BTreeSet<u64> = samples
        .iter()
        .flat_map(|it| &it.nodes)
        .map(|it| it.node)
        .collect();
    let mut found = Vec::new();
    for &node in &nodes {
        let of = |window: &[&Sample]| -> Vec<(f64, f64)> {
            let own = window.iter().flat_map(|sample| {
                let own = sample.nodes.iter().filter(|it| it.node == node);
                own.map(|it| (sample.at - it.age, it.memory_mib))
            });
            own.collect()
        };
        let (first, last) = (of(&first), of(&last));
        let mut both = first.iter().chain(&last);
        if !both.all(|(born, _)| born < windows.first.start()) {
            continue;
        }
        let memory = |all: &[(f64, f64)]| spread(all.iter().map(|(_, memory)| *memory));
        if let (Some(first), Some(last)) = (memory(&first), memory(&last)) {
            found.push(Growth {
                node: Some(node),
                of: "memory, MiB",
                first,
                last,
                judged: windows.is_warm,
            });
        }
    }
    for (of, count) in COUNTED {
        let sums = |window: &[&Sample]| -> Vec<f64> {
            let whole = window.iter().filter(|it| it.nodes.len() == nodes.len());
            let sums = whole.map(|it| it.nodes.iter().map(count).sum::<u64>() as f64);
            sums.collect()
        };
        let (first, last) = (sums(&first), sums(&last));
        let looks = first.len().min(last.len());
        let spreads = spread(first.into_iter()).zip(spread(last.into_iter()));
        found.extend(spreads.map(|(first, last)| Growth {
            node: None,
            of,
            first,
            last,
            judged: looks >= SAMPLES_MIN && (of != STREAMS || windows.is_warm),
        }));
    }
    found
}

/// Returns the minimum, median and maximum, or `None` if there are no values.
fn spread(values: impl Iterator<Item = f64>) -> Option<[f64; 3]> {
    let mut all: Vec<f64> = values.collect();
    all.sort_by(f64::total_cmp);
    Some([*all.first()?, *all.get(all.len() / 2)?, *all.last()?])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Generates samples in which node 1 runs throughout and node 2 restarts at 310 s.
    fn samples(memory: impl Fn(f64) -> f64, tasks: impl Fn(u64) -> u64) -> Vec<Sample> {
        let sample = |second: u64| {
            let at = second as f64;
            let node = |node: u64, born: f64| NodeSample {
                node,
                age: (at - born).max(0.0),
                memory_mib: memory(at),
                tasks: tasks(second),
                descriptors: 9,
                ..NodeSample::default()
            };
            let second = if at < 310.0 { 0.0 } else { 310.0 };
            Sample {
                at,
                nodes: vec![node(1, 0.0), node(2, second)],
                ..Sample::default()
            }
        };
        (0..=600).step_by(5).map(sample).collect()
    }

    fn faults(samples: &[Sample]) -> Vec<String> {
        let growth = growth(samples, &Windows::of(600.0));
        // Node 2 restarted too recently for its memory to be checked.
        let nodes: Vec<u64> = growth.iter().filter_map(|it| it.node).collect();
        assert_eq!((nodes, growth.len()), (vec![1], 1 + COUNTED.len()));
        growth.iter().filter_map(|it| it.fault(5.0)).collect()
    }

    #[test]
    fn flat_usage_is_not_a_fault() {
        assert_eq!(faults(&samples(|_| 50.0, |_| 7)), Vec::<String>::new());
        // Occasional spikes in both windows.
        let spiky = samples(
            |at| if at % 25.0 == 0.0 { 90.0 } else { 50.0 },
            |at| 7 + at % 5,
        );
        assert_eq!(faults(&spiky), Vec::<String>::new());
    }

    #[test]
    fn growth_is_a_fault_at_the_limit() {
        let end = |memory: f64| move |at: f64| if at < 400.0 { 100.0 } else { memory };
        assert_eq!(faults(&samples(end(104.9), |_| 7)), Vec::<String>::new());
        let found = faults(&samples(end(105.0), |_| 7));
        assert!(found[0].contains("node 1 grew by 5.0 %"), "{found:?}");
        let found = faults(&samples(|_| 50.0, |at| 7 + at / 200));
        assert!(
            found[0].contains("the tasks of all nodes grew"),
            "{found:?}"
        );
    }
}
