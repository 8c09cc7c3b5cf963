//! The project's performance targets, compared with the measured results.

use crate::all::Collected;
use crate::report::Table;

#[derive(Clone, Copy, Debug)]
enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

/// A bound on one result of a benchmark. If `less` is not empty, the result at that key is
/// subtracted first.
#[derive(Clone, Copy, Debug)]
struct Target {
    what: &'static str,
    measurement: &'static str,
    figure: &'static str,
    less: &'static str,
    bound: Bound,
}

const fn target(what: &'static str, at: (&'static str, &'static str), bound: Bound) -> Target {
    let (measurement, figure) = at;
    Target {
        what,
        measurement,
        figure,
        less: "",
        bound,
    }
}

const fn beyond_idle(what: &'static str, figure: &'static str) -> Target {
    Target {
        less: "/idle_p99_ms",
        ..target(what, ("mixed", figure), Bound::AtMost(5.0))
    }
}

use Bound::{AtLeast, AtMost};

const TARGETS: [Target; 19] = [
    target(
        "256 calls in flight: calls/s relative to tonic",
        ("rpc", "/calls_256_vs_tonic"),
        AtLeast(12.0),
    ),
    target(
        "256 calls in flight: calls/s relative to bare quinn",
        ("rpc", "/calls_256_vs_bare"),
        AtLeast(0.8),
    ),
    target(
        "1 call in flight: p50 relative to tonic",
        ("rpc", "/p50_1_vs_tonic"),
        AtMost(0.6),
    ),
    target(
        "1 call in flight: p50 relative to bare quinn",
        ("rpc", "/p50_1_vs_bare"),
        AtMost(1.15),
    ),
    target(
        "256 calls in flight: CPU per call relative to tonic",
        ("rpc", "/cpu_256_vs_tonic"),
        AtMost(0.1),
    ),
    target(
        "snapshot, ordinary datagrams: bytes/s relative to bare quinn",
        ("bulk", "/default_vs_bare"),
        AtLeast(0.95),
    ),
    target(
        "snapshot, jumbo path: bytes/s relative to tonic",
        ("bulk", "/jumbo_vs_tonic"),
        AtLeast(1.3),
    ),
    target(
        "snapshot, jumbo path: bytes/s relative to TLS over TCP",
        ("bulk", "/jumbo_vs_tls"),
        AtLeast(1.3),
    ),
    beyond_idle(
        "heartbeats during a snapshot: p99 increase over idle, ms",
        "/snapshot_p99_ms",
    ),
    beyond_idle(
        "heartbeats during 8 MiB batches: p99 increase over idle, ms",
        "/append_p99_ms",
    ),
    target(
        "10,000 groups: CPU per heartbeat relative to tonic",
        ("heartbeats", "/cpu_10000_vs_tonic"),
        AtMost(0.1),
    ),
    target(
        "1,000 groups: datagrams/s relative to 100 groups",
        ("heartbeats", "/datagrams_1000_vs_100"),
        AtMost(2.0),
    ),
    target(
        "idle group: bytes of memory on each side",
        ("heartbeats", "/bytes_per_idle_group"),
        AtMost(4_096.0),
    ),
    target(
        "1,024 clients, 64 groups: writes/s relative to tonic",
        ("cluster", "/writes_1024_64_vs_tonic"),
        AtLeast(3.0),
    ),
    target(
        "1,024 clients, 64 groups: writes/s relative to function calls",
        ("cluster", "/writes_1024_64_vs_channel"),
        AtLeast(0.5),
    ),
    target(
        "snapshot, three disconnects: bytes sent relative to its size",
        ("snapshot-resume", "/ratio"),
        AtMost(1.05),
    ),
    target(
        "snapshot, three disconnects: successful resumes",
        ("snapshot-resume", "/resumes"),
        AtLeast(3.0),
    ),
    target(
        "snapshot, three disconnects and a receiver crash: bytes sent relative to its size",
        ("snapshot-resume", "/both_ratio"),
        AtMost(1.05),
    ),
    target(
        "idle link: bytes of memory at both ends",
        ("scale", "/bytes_per_idle_link"),
        AtMost(2.0 * 512.0 * 1024.0),
    ),
];

impl Target {
    fn found(&self, collected: &Collected) -> Option<f64> {
        let measurement = collected.of(self.measurement)?;
        let less = if self.less.is_empty() {
            Some(0.0)
        } else {
            measurement.figure(self.less)
        };
        Some(measurement.figure(self.figure)? - less?)
    }

    fn row(&self, collected: &Collected) -> [String; 5] {
        let bound = match self.bound {
            AtLeast(least) => format!("at least {least}"),
            AtMost(most) => format!("at most {most}"),
        };
        let found = self.found(collected);
        let verdict = match (found, self.bound) {
            (None, _) => "not measured",
            (Some(found), AtLeast(least)) if found >= least => "yes",
            (Some(found), AtMost(most)) if found <= most => "yes",
            (Some(_), _) => "**no**",
        };
        [
            self.what.to_owned(),
            format!("`{}`", self.measurement),
            bound,
            found.map_or_else(|| "-".to_owned(), short),
            verdict.to_owned(),
        ]
    }
}

fn short(found: f64) -> String {
    if found.abs() >= 100.0 {
        format!("{found:.0}")
    } else {
        format!("{found:.2}")
    }
}

/// Returns a table of all targets and whether each was met.
pub(crate) fn table(collected: &Collected) -> Table {
    let mut table = Table::new(["figure", "command", "target", "measured", "reached"]);
    for target in TARGETS {
        table.row(target.row(collected));
    }
    table
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::all::Measurement;

    fn collected(name: &str, figures: &str) -> Collected {
        let mut collected = Collected::default();
        let said = vec![figures.to_owned()];
        collected.put(Measurement::new(name, name, Duration::ZERO, said).unwrap());
        collected
    }

    fn reached(target: &Target, collected: &Collected) -> String {
        let [.., reached] = target.row(collected);
        reached
    }

    #[test]
    fn bounds_are_inclusive() {
        let least = target("a", ("rpc", "/a"), AtLeast(2.0));
        let most = target("a", ("rpc", "/a"), AtMost(2.0));
        let of = |figure: &str| collected("rpc", &format!("{{\"a\": {figure}}}"));
        assert_eq!(
            [reached(&least, &of("2")), reached(&most, &of("2"))],
            ["yes", "yes"]
        );
        assert_eq!(reached(&least, &of("1.99")), "**no**");
        assert_eq!(reached(&most, &of("2.01")), "**no**");
        assert_eq!(reached(&most, &of("null")), "not measured");
    }

    #[test]
    fn latency_under_load_is_measured_above_idle() {
        let mixed = collected("mixed", "{\"idle_p99_ms\": 1.0, \"snapshot_p99_ms\": 6.5}");
        let target = beyond_idle("a", "/snapshot_p99_ms");
        assert_eq!(target.found(&mixed), Some(5.5));
        assert_eq!(reached(&target, &mixed), "**no**");
    }
}
