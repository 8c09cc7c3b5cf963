//! Reports a node's state to systemd, or to another service manager that speaks its `sd_notify` protocol.

use std::convert::Infallible;
use std::time::Duration;
use std::{env, future};

use quicraft_manager::RaftManager;
use quicraft_manager::health::Health;
use sd_notify::NotifyState;
use tokio::time::{Instant, sleep};

/// The interval between two reports until the start has ended.
const STARTING_INTERVAL: Duration = Duration::from_millis(100);

/// The interval between two reports after that, unless the watchdog needs a shorter one.
const RUNNING_INTERVAL: Duration = Duration::from_secs(1);

/// The number of reports within the watchdog's timeout.
const REPORTS_PER_TIMEOUT: u32 = 4;

/// How long the start of a node without a cluster lasts. The operator may only go on to start its peers,
/// or to add it, once the start has ended. A refusal by running peers arrives sooner, and fails the start.
const FIRST_START: Duration = Duration::from_secs(2);

/// The length of the status line, in characters. systemd ignores a message of more than 4 KiB.
const STATUS_CHARS_MAX: usize = 500;

/// Reports the node's health, if a service manager listens.
pub(super) async fn report_health(manager: &RaftManager) -> Infallible {
    if env::var_os("NOTIFY_SOCKET").is_none() {
        return future::pending().await;
    }
    let running_interval = sd_notify::watchdog_enabled().map_or(RUNNING_INTERVAL, |timeout| {
        RUNNING_INTERVAL.min(timeout / REPORTS_PER_TIMEOUT)
    });
    let began = Instant::now();
    let mut has_started = false;
    let mut reported_status = String::new();
    loop {
        let health = manager.health();
        let status = status_line(&health);
        let mut states = Vec::new();
        if health.is_live() {
            states.push(NotifyState::Watchdog);
        }
        if status != reported_status {
            states.push(NotifyState::Status(&status));
        }
        let is_new = manager.transport().cluster_uid() == 0;
        if !has_started && (health.is_ready() || is_new && began.elapsed() >= FIRST_START) {
            has_started = true;
            states.push(NotifyState::Ready);
        }
        notify(&states);
        reported_status = status;

        if has_started {
            sleep(running_interval).await;
        } else {
            sleep(STARTING_INTERVAL.min(running_interval)).await;
        }
    }
}

/// Reports that the node has begun to shut down, which also switches the watchdog off.
pub(super) fn report_stopping() {
    notify(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
}

fn notify(states: &[NotifyState<'_>]) {
    if !states.is_empty()
        && let Err(error) = sd_notify::notify(states)
    {
        tracing::debug!(target: "quicraft::node", %error, "cannot notify the service manager");
    }
}

/// Describes `health` in one line. A line break in a peer's text would begin a message of its own.
fn status_line(health: &Health) -> String {
    let mut line = if health.is_ready() {
        "ready".to_owned()
    } else {
        "not ready".to_owned()
    };
    for reason in &health.reasons {
        line += &format!("; {reason}");
    }
    let line = line.replace(char::is_control, " ");
    line.chars().take(STATUS_CHARS_MAX).collect()
}
