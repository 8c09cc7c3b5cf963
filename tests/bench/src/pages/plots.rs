//! Defines the plots. The keys refer to each benchmark's JSON output.

use super::bars::{Bars, Run};
use crate::all::{Collected, Measurement};
use crate::pair::Failure;

/// Returns the file name and SVG of every plot that has results.
pub(crate) fn all(collected: &Collected) -> Result<Vec<(&'static str, String)>, Failure> {
    let of = |name: &str| collected.of(name);
    let plots = [
        ("rpc.svg", of("rpc").map(calls)),
        ("rpc-cpu.svg", of("rpc").map(cpu_of_calls)),
        ("bulk.svg", of("bulk").map(bulk)),
        ("mixed.svg", of("mixed").map(mixed)),
        ("heartbeats.svg", of("heartbeats").map(heartbeats)),
        (
            "cluster-1.svg",
            of("cluster").map(|cluster| writes(cluster, ONE_GROUP)),
        ),
        (
            "cluster-64.svg",
            of("cluster").map(|cluster| writes(cluster, GROUPS)),
        ),
    ];
    let drawn = plots
        .into_iter()
        .filter_map(|(file, bars)| Some(bars?.svg().transpose()?.map(|svg| (file, svg))));
    drawn.collect()
}

const IN_FLIGHT: [&str; 5] = ["1", "16", "64", "256", "1024"];

/// The JSON key and display name of each transport.
const PEERS: [(&str, &str); 4] = [
    ("quicraft", "Quicraft"),
    ("tonic", "tonic gRPC"),
    ("tls", "TLS over TCP"),
    ("bare", "bare quinn"),
];

/// Builds a series by looking up each group's value at the JSON pointer that `pointer` returns.
fn series<const N: usize>(
    from: &Measurement,
    name: &str,
    groups: [&str; N],
    pointer: impl Fn(&str) -> String,
) -> (String, Vec<Option<f64>>) {
    let values = groups.into_iter().map(|group| from.figure(&pointer(group)));
    (name.to_owned(), values.collect())
}

fn names<const N: usize>(groups: [&str; N]) -> Vec<String> {
    groups.map(str::to_owned).to_vec()
}

fn calls(rpc: &Measurement) -> Bars {
    let others = PEERS.iter().filter(|(key, _)| *key != "quicraft");
    Bars {
        title: "Small calls per second: Quicraft relative to others (higher is better)",
        unit: "ratio of medians",
        run: Run::Ratio,
        groups_are: "calls in flight, 256 B request, 64 B response",
        groups: names(IN_FLIGHT),
        series: others
            .map(|(key, name)| {
                let named = format!("vs {name}");
                series(rpc, &named, IN_FLIGHT, |calls| {
                    format!("/calls_{calls}_vs_{key}")
                })
            })
            .collect(),
        command: rpc.command.clone(),
    }
}

fn cpu_of_calls(rpc: &Measurement) -> Bars {
    Bars {
        title: "CPU time per small call, both ends (lower is better)",
        unit: "us per call, log scale",
        run: Run::Log,
        groups_are: "calls in flight, 256 B request, 64 B response",
        groups: names(IN_FLIGHT),
        series: PEERS
            .iter()
            .map(|(key, name)| {
                let pointer = |calls: &str| format!("/medians/{key}/{calls}/cpu_us_per_call");
                series(rpc, name, IN_FLIGHT, pointer)
            })
            .collect(),
        command: rpc.command.clone(),
    }
}

fn bulk(bulk: &Measurement) -> Bars {
    const WAYS: [&str; 2] = ["default", "jumbo"];
    let peers = [
        ("bare", "bare quinn"),
        ("tonic", "tonic gRPC (best)"),
        ("tls", "TLS over TCP"),
    ];
    Bars {
        title: "Snapshot throughput: Quicraft relative to others (higher is better)",
        unit: "ratio of medians",
        run: Run::Ratio,
        groups_are: "largest datagram of Quicraft and bare quinn",
        groups: vec!["default".to_owned(), "jumbo path".to_owned()],
        series: peers
            .iter()
            .map(|(key, name)| {
                let named = format!("vs {name}");
                series(bulk, &named, WAYS, |way| format!("/{way}_vs_{key}"))
            })
            .collect(),
        command: bulk.command.clone(),
    }
}

fn mixed(mixed: &Measurement) -> Bars {
    const LOADS: [&str; 3] = ["idle", "snapshot", "append"];
    let shown = [
        ("quicraft", "p50_ms", "Quicraft p50"),
        ("quicraft", "p99_ms", "Quicraft p99"),
        ("tonic", "p50_ms", "tonic p50"),
        ("tonic", "p99_ms", "tonic p99"),
    ];
    Bars {
        title: "Heartbeat and vote latency under load (lower is better)",
        unit: "ms, log scale",
        run: Run::Log,
        groups_are: "background load on the same connection",
        groups: ["none", "snapshot", "8 MiB append batches"]
            .map(str::to_owned)
            .to_vec(),
        series: shown
            .iter()
            .map(|(peer, figure, name)| {
                series(mixed, name, LOADS, |load| {
                    format!("/medians/{peer}/{load}/{figure}")
                })
            })
            .collect(),
        command: mixed.command.clone(),
    }
}

fn heartbeats(heartbeats: &Measurement) -> Bars {
    const NUMBERS: [&str; 4] = ["1", "100", "1000", "10000"];
    let shown = [
        ("quicraft", "Quicraft"),
        ("tonic", "tonic gRPC"),
        ("driver", "benchmark overhead"),
    ];
    Bars {
        title: "CPU time per heartbeat, both ends (lower is better)",
        unit: "us per heartbeat, log scale",
        run: Run::Log,
        groups_are: "groups, each with a heartbeat every 100 ms to one peer",
        groups: names(NUMBERS),
        series: shown
            .iter()
            .map(|(key, name)| {
                let pointer =
                    |groups: &str| format!("/medians/{key}/{groups}/cpu_us_per_heartbeat");
                series(heartbeats, name, NUMBERS, pointer)
            })
            .collect(),
        command: heartbeats.command.clone(),
    }
}

/// A number of groups and the title of its plot.
type Writes = (&'static str, &'static str);

const ONE_GROUP: Writes = (
    "1",
    "Writes per second, three nodes, one group (higher is better)",
);
const GROUPS: Writes = (
    "64",
    "Writes per second, three nodes, 64 groups (higher is better)",
);

fn writes(cluster: &Measurement, (groups, title): Writes) -> Bars {
    const CLIENTS: [&str; 4] = ["1", "64", "1024", "4096"];
    let networks = [
        ("quicraft", "Quicraft"),
        ("propose", "Quicraft, Group::propose"),
        ("tonic", "tonic gRPC"),
        ("channel", "function call (ceiling)"),
    ];
    Bars {
        title,
        unit: "writes/s, log scale",
        run: Run::Log,
        groups_are: "clients, each with one write at a time",
        groups: names(CLIENTS),
        series: networks
            .iter()
            .map(|(key, name)| {
                let pointer =
                    |clients: &str| format!("/medians/{key}/{clients}/{groups}/writes_per_second");
                series(cluster, name, CLIENTS, pointer)
            })
            .collect(),
        command: cluster.command.clone(),
    }
}
