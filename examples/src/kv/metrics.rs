//! Everything that is counted and measured in this process, as Prometheus reads it.

use std::sync::OnceLock;
use std::time::Duration;

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};

/// There is one recorder in a process, whoever put it there first.
static RECORDER: OnceLock<Option<PrometheusHandle>> = OnceLock::new();

/// How often samples are folded into their summaries.
const UPKEEP: Duration = Duration::from_secs(1);

/// Counts from now on. Does nothing if the process counts already.
pub fn start() {
    RECORDER.get_or_init(|| PrometheusBuilder::new().install_recorder().ok());
}

/// What was counted since [`start`]; nothing if somebody else counts.
pub fn text() -> Option<String> {
    Some(recorder()?.render())
}

/// Folds samples for as long as it is polled. The recorder keeps one for each request until then, so a node that
/// nobody scrapes would grow without a bound.
pub(super) async fn upkeep() {
    while let Some(recorder) = recorder() {
        tokio::time::sleep(UPKEEP).await;
        recorder.run_upkeep();
    }
}

fn recorder() -> Option<&'static PrometheusHandle> {
    RECORDER.get()?.as_ref()
}
