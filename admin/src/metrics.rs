//! The process-wide Prometheus recorder for Quicraft's metrics.
//!
//! Each version of the `metrics` facade has its own global recorder. This module installs the one
//! for the version that Quicraft uses, so an application's exporter may have any other version.

use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};

/// The handle of the Prometheus metrics recorder, or `None` if another global recorder was
/// installed first.
static RECORDER: OnceLock<Option<PrometheusHandle>> = OnceLock::new();

/// How often the recorder aggregates its buffered samples into summary metrics.
const UPKEEP: Duration = Duration::from_secs(1);

/// Installs the recorder, and starts a thread that maintains it. Call this before you start the
/// transport, because each metric is registered only once.
///
/// Does nothing if the process already has a recorder for version 0.24 of the `metrics` facade.
/// That recorder then receives Quicraft's metrics. If you want one, install it before this call.
pub fn start() {
    RECORDER.get_or_init(|| {
        let recorder = PrometheusBuilder::new().install_recorder().ok()?;
        let (thread, handle) = (
            thread::Builder::new().name("metrics".into()),
            recorder.clone(),
        );
        if let Err(error) = thread.spawn(move || keep_up(&handle)) {
            tracing::warn!(
                target: "quicraft::admin", %error,
                "cannot start a thread, so metrics use memory until they are scraped"
            );
        }
        Some(recorder)
    });
}

/// Renders the metrics recorded since [`start`], or returns `None` if our recorder is not
/// installed.
pub fn text() -> Option<String> {
    Some(RECORDER.get()?.as_ref()?.render())
}

/// Periodically aggregates the recorder's buffered samples into summary metrics.
///
/// The recorder buffers one sample per request. Without this thread, the buffer would grow without
/// bound on a node whose metrics are never scraped.
#[expect(clippy::disallowed_methods, reason = "this thread runs on a timer")]
fn keep_up(recorder: &PrometheusHandle) -> ! {
    loop {
        thread::sleep(UPKEEP);
        recorder.run_upkeep();
    }
}
