//! Reports a node's state to systemd, or to another service manager that speaks its `sd_notify` protocol.

use std::convert::Infallible;
use std::ffi::OsStr;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;
use std::{env, future, io};

use quicraft_manager::RaftManager;
use quicraft_manager::health::Health;
use sd_notify::NotifyState;
use tokio::time::{Instant, sleep};

/// The variable in which a service manager names its socket.
const ADDRESS_VARIABLE: &str = "NOTIFY_SOCKET";

/// The interval between two reports until startup has been reported as complete.
const STARTING_INTERVAL: Duration = Duration::from_millis(100);

/// The interval between two reports after that, unless the watchdog needs a shorter one.
const RUNNING_INTERVAL: Duration = Duration::from_secs(1);

/// The number of reports within the watchdog's timeout.
const REPORTS_PER_TIMEOUT: u32 = 4;

/// How long a node without a cluster waits before it reports that startup is complete. The operator
/// may be waiting for that report before starting the node's peers or adding the node. If running
/// peers refuse the node, the refusal arrives within this time, and startup fails.
const FIRST_START: Duration = Duration::from_secs(2);

/// The length of the status line, in characters. systemd ignores a message of more than 4 KiB.
const STATUS_CHARS_MAX: usize = 500;

/// Reports the node's health, if a service manager listens.
#[expect(clippy::infinite_loop, reason = "`Node::serve` drops the future")]
pub(super) async fn report_health(manager: &RaftManager) -> Infallible {
    let Some(address) = env::var_os(ADDRESS_VARIABLE) else {
        return future::pending().await;
    };
    let running_interval = match sd_notify::watchdog_enabled() {
        Some(timeout) => RUNNING_INTERVAL.min(timeout / REPORTS_PER_TIMEOUT),
        None => RUNNING_INTERVAL,
    };

    let began = Instant::now();
    let mut has_started = false;
    let mut has_warned = false;
    let mut reported_status = String::new();
    loop {
        let health = manager.health();
        let status = status_line(&health);
        let is_new = manager.transport().cluster_uid() == 0;
        let first_start_is_over = || is_new && began.elapsed() >= FIRST_START;
        let ends_start = !has_started && (health.is_ready() || first_start_is_over());

        let mut states = Vec::new();
        if health.is_live() {
            states.push(NotifyState::Watchdog);
        }
        if status != reported_status {
            states.push(NotifyState::Status(&status));
        }
        if ends_start {
            states.push(NotifyState::Ready);
        }
        match notify(&address, &states) {
            Ok(()) => {
                if ends_start {
                    has_started = true;
                }
                reported_status = status;
            }
            Err(error) if !has_warned => {
                has_warned = true;
                tracing::warn!(
                    target: "quicraft::node", ?address, %error,
                    "cannot notify the service manager, so the node keeps trying"
                );
            }
            Err(_) => {}
        }

        if has_started {
            sleep(running_interval).await;
        } else {
            sleep(STARTING_INTERVAL.min(running_interval)).await;
        }
    }
}

/// Reports that the node has begun to shut down, which also switches the watchdog off.
pub(super) fn report_stopping() {
    if let Some(address) = env::var_os(ADDRESS_VARIABLE) {
        let states = [NotifyState::Stopping, NotifyState::Status("stopping")];
        // The service manager notices the exit in any case.
        drop(notify(&address, &states));
    }
}

/// Sends `states` in one message, without blocking. `sd_notify::notify` would block the
/// application's server and its signal handling while the service manager's queue is full.
fn notify(address: &OsStr, states: &[NotifyState<'_>]) -> io::Result<()> {
    if states.is_empty() {
        return Ok(());
    }
    let message: String = states.iter().map(|state| format!("{state}\n")).collect();
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.send_to_addr(message.as_bytes(), &socket_address(address)?)?;
    Ok(())
}

fn socket_address(address: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = address.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(address)
}

/// Describes `health` in one line. Control characters are replaced, because a line break in a
/// peer's text would begin a separate `sd_notify` message.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_manager_that_does_not_read_blocks_no_notification() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let _listener = UnixDatagram::bind(&path).unwrap();
        let send = || notify(path.as_os_str(), &[NotifyState::Watchdog]);
        send().unwrap();
        assert!((0..1_000_000).any(|_| send().is_err()));
    }
}
