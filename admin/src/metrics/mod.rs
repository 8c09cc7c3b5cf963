//! The process-wide Prometheus recorder for Quicraft's metrics.
//!
//! Each version of the `metrics` facade has its own global recorder. This module installs the one
//! for the version that Quicraft uses, so an application's exporter may have any other version.

mod groups;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use quicraft_manager::{NodeStanding, RaftManager};
use tokio::time::Instant;

use self::groups::{GroupSeries, SplitRecorder};

/// The handle of the Prometheus metrics recorder, or `None` if another global recorder was
/// installed first.
static RECORDER: OnceLock<Option<Handle>> = OnceLock::new();

/// How often the recorder aggregates its buffered samples.
const UPKEEP: Duration = Duration::from_secs(1);

/// How often the recorder looks for unused series of groups. There may be a hundred thousand.
const REMOVAL_INTERVAL: Duration = Duration::from_secs(5);

/// The histogram that is exported in buckets, like those of groups. The exporter's default is a summary,
/// which cannot be aggregated.
const BUCKETED: &str = "quicraft_log_sync_seconds";

/// The upper bounds of those buckets, in seconds.
const BUCKETS: [f64; 8] = [0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0];

/// The recorded series.
#[derive(Clone)]
struct Handle {
    groups: Arc<GroupSeries>,
    others: PrometheusHandle,
}

impl Handle {
    fn render(&self) -> String {
        let mut text = self.others.render();
        self.groups.render(&mut text);
        text
    }
}

/// Installs the recorder, and starts a thread that maintains it. Call this before you start the
/// transport, because each metric is registered only once.
///
/// Does nothing if the process already has a recorder for version 0.24 of the `metrics` facade.
/// That recorder then receives Quicraft's metrics. To use your own recorder, install it before
/// calling this.
pub fn start() {
    RECORDER.get_or_init(|| {
        let (recorder, handle) = recorder()?;
        metrics::set_global_recorder(recorder).ok()?;
        let maintained = handle.clone();
        let spawned = thread::Builder::new()
            .name("metrics".into())
            .spawn(move || keep_up(&maintained));
        if let Err(error) = spawned {
            tracing::warn!(
                target: "quicraft::admin", %error,
                "cannot start a thread, so metrics use memory until they are scraped"
            );
        }
        Some(handle)
    });
}

fn recorder() -> Option<(SplitRecorder, Handle)> {
    let others = PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Full(BUCKETED.into()), &BUCKETS)
        .ok()?
        .build_recorder();
    let handle = Handle {
        groups: Arc::default(),
        others: others.handle(),
    };
    let groups = Arc::clone(&handle.groups);
    Some((SplitRecorder { groups, others }, handle))
}

/// Renders the metrics recorded since [`start`], or returns `None` if our recorder is not
/// installed. On Linux, the text includes the usual `process_` metrics.
pub fn text() -> Option<String> {
    let recorder = RECORDER.get()?.as_ref()?;
    #[cfg(target_os = "linux")]
    {
        let process = metrics_process::Collector::default();
        process.describe();
        process.collect();
    }
    Some(recorder.render())
}

/// Leaves the series of removed nodes out of the metrics `text`. The `metrics` facade cannot delete a
/// series, and a node's ID is never used again.
pub(crate) fn without_removed_nodes(text: String, manager: &RaftManager) -> String {
    let Ok(state) = manager.cluster_state() else {
        return text;
    };
    without_peers(&text, |peer| {
        state.standing(peer) == Some(NodeStanding::Removed)
    })
}

fn without_peers(text: &str, is_removed: impl Fn(u64) -> bool) -> String {
    text.split_inclusive('\n')
        .filter(|line| !peer_of(line).is_some_and(&is_removed))
        .collect()
}

/// Returns the node in the label `peer`, if `line` is one of Quicraft's series and has that label.
fn peer_of(line: &str) -> Option<u64> {
    let (_, labels) = line.strip_prefix("quicraft_")?.split_once('{')?;
    let value = labels
        .split([',', '}'])
        .find_map(|label| label.strip_prefix("peer="))?;
    value.trim_matches('"').parse().ok()
}

/// Periodically aggregates the recorder's buffered samples, and drops unused series.
///
/// The recorder buffers one sample per request. Without this thread, the buffer would grow without
/// bound on a node whose metrics are never scraped.
#[expect(clippy::disallowed_methods, reason = "this thread runs on a timer")]
fn keep_up(recorder: &Handle) -> ! {
    let mut last_removal = Instant::now();
    loop {
        thread::sleep(UPKEEP);
        if last_removal.elapsed() >= REMOVAL_INTERVAL {
            last_removal = Instant::now();
            recorder.groups.remove_unused(last_removal);
        }
        // The panic hook reports a panic, and the next round tries again.
        drop(catch_unwind(AssertUnwindSafe(|| {
            recorder.others.run_upkeep()
        })));
    }
}

#[cfg(test)]
mod tests {
    use super::groups::LINGERING_MAX;
    use super::*;

    #[test]
    fn command_latency_is_counted_in_buckets() {
        let (recorder, handle) = recorder().unwrap();
        metrics::with_local_recorder(&recorder, || {
            metrics::histogram!("quicraft_command_seconds", "group" => "notes/0").record(0.02);
        });
        let text = handle.render();
        for expected in [
            r#"quicraft_command_seconds_bucket{group="notes/0",le="0.01"} 0"#,
            r#"quicraft_command_seconds_bucket{group="notes/0",le="0.03"} 1"#,
            r#"quicraft_command_seconds_bucket{group="notes/0",le="+Inf"} 1"#,
            r#"quicraft_command_seconds_sum{group="notes/0"} 0.02"#,
            r#"quicraft_command_seconds_count{group="notes/0"} 1"#,
        ] {
            assert!(text.lines().any(|line| line == expected), "{text}");
        }
    }

    #[test]
    fn series_of_a_group_are_dropped_a_minute_after_their_last_handle() {
        let (recorder, handle) = recorder().unwrap();
        let _running = metrics::with_local_recorder(&recorder, || {
            metrics::describe_counter!("quicraft_a_total", "Counts.");
            metrics::counter!("quicraft_a_total", "group" => "deleted").increment(1);
            metrics::gauge!("quicraft_b", "group" => "deleted").set(f64::NAN);
            metrics::histogram!("quicraft_c", "group" => "deleted").record(1);
            metrics::gauge!("quicraft_b", "group" => "differs").set(1);
            metrics::counter!("application_total", "group" => "own").increment(1);
            metrics::counter!("quicraft_a_total", "group" => "running")
        });
        let start = Instant::now();
        let text_after = |seconds| {
            let now = start + Duration::from_secs(seconds);
            handle.groups.remove_unused(now);
            handle.render()
        };
        assert_eq!(text_after(0), text_after(59));
        assert!(text_after(59).contains(r#"quicraft_b{group="deleted"} NaN"#));
        let text = text_after(60);
        let lines: Vec<_> = text.lines().filter(|line| !line.is_empty()).collect();
        assert_eq!(
            lines,
            [
                "# TYPE application_total counter",
                r#"application_total{group="own"} 1"#,
                "# HELP quicraft_a_total Counts.",
                "# TYPE quicraft_a_total counter",
                r#"quicraft_a_total{group="running"} 0"#,
                "# TYPE quicraft_b gauge",
                r#"quicraft_b{group="differs"} 1"#,
            ]
        );
    }

    #[test]
    fn only_a_limited_number_of_unused_series_lingers() {
        let (recorder, handle) = recorder().unwrap();
        let register = |group: usize| {
            metrics::with_local_recorder(
                &recorder,
                || metrics::counter!("quicraft_a_total", "group" => group.to_string()),
            )
        };
        let count_after_removal = || {
            handle.groups.remove_unused(Instant::now());
            handle.render().matches("{group=").count()
        };
        let running = register(0);
        (1..=LINGERING_MAX).map(register).for_each(drop);
        assert_eq!(count_after_removal(), 1 + LINGERING_MAX);
        drop(register(LINGERING_MAX + 1));
        assert_eq!(count_after_removal(), 1 + LINGERING_MAX);
        running.increment(7);
        assert!(handle.render().contains(r#"{group="0"} 7"#));
    }

    #[test]
    fn series_of_a_removed_peer_are_left_out() {
        let (recorder, handle) = recorder().unwrap();
        metrics::with_local_recorder(&recorder, || {
            for peer in ["3", "33", "self"] {
                metrics::gauge!("quicraft_link_up", "peer" => peer).set(0);
                metrics::gauge!("quicraft_lag", "group" => "a", "peer" => peer).set(0);
                metrics::gauge!("application_clients", "peer" => peer).set(0);
            }
        });
        let all = handle.render();
        let kept = without_peers(&all, |peer| peer == 3);
        let mut dropped: Vec<_> = all.lines().filter(|line| !kept.contains(line)).collect();
        dropped.sort_unstable();
        assert_eq!(
            dropped,
            [
                r#"quicraft_lag{group="a",peer="3"} 0"#,
                r#"quicraft_link_up{peer="3"} 0"#
            ]
        );
    }
}
