//! Closed-loop clients that write to group leaders in this process. Each starts its next write as
//! soon as the previous one commits.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver as _;
use quicraft_tests::raft::Command;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::network::GroupRaft;
use crate::pair::Failure;
use crate::peers::PeerFailure;
use crate::report::{Latencies, processor_time};

/// The unmeasured time in which all clients start and the windows grow.
const WARM_UP: Duration = Duration::from_millis(300);
/// Timeout for one write.
pub(crate) const LIMIT: Duration = Duration::from_secs(30);

/// Commands are 64 to 256 bytes long.
const SIZE_MIN: usize = 64;
const SIZES: usize = 193;
/// The buffer that commands are sliced from.
static COMMAND: [u8; SIZE_MIN + SIZES - 1] = [7; SIZE_MIN + SIZES - 1];

/// A client's handle to the leader of a group.
pub(crate) trait Leader: Clone + Send + Sync + 'static {
    /// Writes a command and waits until it is committed and applied.
    fn write(&self, command: Command) -> impl Future<Output = Result<(), PeerFailure>> + Send;

    /// Returns the leader's Raft.
    fn raft(&self) -> &GroupRaft;
}

impl Leader for GroupRaft {
    async fn write(&self, command: Command) -> Result<(), PeerFailure> {
        self.client_write(command).await?;
        Ok(())
    }

    fn raft(&self) -> &GroupRaft {
        self
    }
}

/// The results of one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Taken {
    pub(crate) writes_per_second: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    /// User and system CPU time of the whole process per write, in microseconds.
    pub(crate) cpu_us_per_write: f64,
}

const WARMING: u8 = 0;
const MEASURING: u8 = 1;
const OVER: u8 = 2;

/// Runs `clients` clients, spread across the groups, and measures them for `measured`.
pub(crate) async fn write(
    leaders: &[impl Leader],
    clients: usize,
    measured: Duration,
) -> Result<Taken, Failure> {
    let phase = Arc::new(AtomicU8::new(WARMING));
    let mut running = JoinSet::new();
    for client in 0..clients {
        let leader = leaders[client % leaders.len()].clone();
        running.spawn(write_on(leader, client, Arc::clone(&phase)));
    }
    sleep(WARM_UP).await;
    let (cpu, start) = (processor_time()?, Instant::now());
    phase.store(MEASURING, Ordering::Relaxed);
    sleep(measured).await;
    phase.store(OVER, Ordering::Relaxed);
    let (cpu, took) = (processor_time()?.saturating_sub(cpu), start.elapsed());

    let mut times = Latencies::new()?;
    while let Some(client) = timeout(LIMIT, running.join_next()).await? {
        for time in client?.map_err(|error| -> Failure { error })? {
            times.add(time);
        }
    }
    for leader in leaders {
        let metrics = leader.raft().metrics();
        if metrics.borrow_watched().current_leader != Some(*leader.raft().node_id()) {
            return Err("the leader changed during the run, which invalidates the result".into());
        }
    }
    Ok(taken(&times, took, cpu))
}

fn taken(times: &Latencies, took: Duration, cpu: Duration) -> Taken {
    let writes = times.count() as f64;
    Taken {
        writes_per_second: writes / took.as_secs_f64(),
        p50_ms: times.micros_at(0.5) / 1e3,
        p99_ms: times.micros_at(0.99) / 1e3,
        cpu_us_per_write: cpu.as_secs_f64() * 1e6 / writes,
    }
}

/// Runs one client, and returns the latencies of the writes that completed during the measurement.
async fn write_on(
    leader: impl Leader,
    client: usize,
    phase: Arc<AtomicU8>,
) -> Result<Vec<Duration>, PeerFailure> {
    let mut times = Vec::new();
    for number in 0.. {
        let start = Instant::now();
        leader.write(Command::new(command(client, number))).await?;
        match phase.load(Ordering::Relaxed) {
            WARMING => {}
            MEASURING => times.push(start.elapsed()),
            _ => break,
        }
    }
    Ok(times)
}

/// Returns a command whose size varies by write and by client.
fn command(client: usize, number: usize) -> Bytes {
    // 37 is coprime with the number of sizes, so every size occurs.
    let size = SIZE_MIN + (client + number * 37) % SIZES;
    Bytes::from_static(&COMMAND[..size])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_cover_every_size() {
        let mut sizes: Vec<usize> = (0..SIZES).map(|number| command(3, number).len()).collect();
        sizes.sort_unstable();
        assert_eq!(sizes, (64..=256).collect::<Vec<_>>());
    }

    #[test]
    fn results_are_normalized_per_second_and_per_write() {
        let mut times = Latencies::new().unwrap();
        for _ in 0..100 {
            times.add(Duration::from_millis(7));
        }
        let taken = taken(&times, Duration::from_secs(2), Duration::from_millis(10));
        assert_eq!(taken.writes_per_second, 50.0);
        assert_eq!(taken.cpu_us_per_write, 100.0);
        assert!((taken.p50_ms - 7.0).abs() < 0.01 && (taken.p99_ms - 7.0).abs() < 0.01);
    }
}
