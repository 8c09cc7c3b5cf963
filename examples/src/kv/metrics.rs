//! The process-wide Prometheus metrics recorder.

use std::sync::OnceLock;
use std::time::Duration;

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};

/// The handle of the Prometheus metrics recorder, or `None` if another global recorder was
/// installed first.
static RECORDER: OnceLock<Option<PrometheusHandle>> = OnceLock::new();

/// How often the recorder aggregates its buffered samples into summary metrics.
const UPKEEP: Duration = Duration::from_secs(1);

/// Installs the recorder. Does nothing if the process already has one.
pub fn start() {
    RECORDER.get_or_init(|| PrometheusBuilder::new().install_recorder().ok());
}

/// Renders the metrics recorded since [`start`], or returns `None` if our recorder is not
/// installed.
pub fn text() -> Option<String> {
    Some(recorder()?.render())
}

/// Periodically aggregates the recorder's buffered samples into summary metrics.
///
/// The recorder buffers one sample per request. Without this task, the buffer would grow without
/// bound on a node whose metrics are never scraped.
pub(super) async fn upkeep() {
    while let Some(recorder) = recorder() {
        tokio::time::sleep(UPKEEP).await;
        recorder.run_upkeep();
    }
}

fn recorder() -> Option<&'static PrometheusHandle> {
    RECORDER.get()?.as_ref()
}
