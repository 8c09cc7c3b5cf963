//! Tests of the threads on which the reads of a state run.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;

use futures_util::FutureExt as _;
use futures_util::future::join_all;

use super::*;
use crate::limits::READ_THREADS_MAX;

const LIMIT: Duration = Duration::from_secs(60);

fn runner() -> Runner {
    Runner::BlockingPool(Arc::default())
}

fn reads(runner: &Runner) -> Arc<Reads<u64>> {
    Reads::new(Arc::default(), runner.clone(), Handle::current())
}

/// Reads that block until this value is dropped.
struct Blocked {
    _releases: Vec<mpsc::Sender<()>>,
    begun: Arc<Semaphore>,
}

impl Blocked {
    fn queue(reads: &Arc<Reads<u64>>, count: usize) -> Self {
        let begun = Arc::new(Semaphore::new(0));
        let queue_one = |_| {
            let (release, released) = mpsc::channel();
            let begun = Arc::clone(&begun);
            let reads = Arc::clone(reads);
            let read = move |_: &u64| {
                begun.add_permits(1);
                released.recv_timeout(LIMIT).is_ok()
            };
            tokio::spawn(async move { reads.run(None, read).await });
            release
        };
        Self {
            _releases: (0..count).map(queue_one).collect(),
            begun,
        }
    }

    async fn until_begun(&self, count: usize) {
        let begun = self.begun.acquire_many(count.try_into().unwrap());
        drop(timeout(LIMIT, begun).await.unwrap());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_state_may_use_the_whole_budget_and_another_can_still_read() {
    let runner = runner();
    let busy = reads(&runner);
    let blocked = Blocked::queue(&busy, READ_THREADS_MAX + 2);
    blocked.until_begun(READ_THREADS_MAX + 1).await;

    assert_eq!(reads(&runner).run(None, |&state| state).await.unwrap(), 0);
    let deadline = Instant::now() + Duration::from_millis(200);
    let refused = busy.run(Some(deadline), |_| ()).await;
    assert!(matches!(refused, Err(ReadError::Overloaded { waiting: 1 })));
    assert_eq!(blocked.begun.available_permits(), READ_THREADS_MAX + 1);
}

#[tokio::test]
async fn reads_that_have_waited_for_a_command_all_run_before_the_next_one() {
    let reads = reads(&runner());
    let first_command = reads.state.write().await;
    let mut together = join_all((0..2).map(|_| {
        reads.run(None, |&state| {
            #[expect(clippy::disallowed_methods, reason = "the read must outlast a turn")]
            std::thread::sleep(5 * SHORT_WORK_MAX);
            state
        })
    }));
    assert!((&mut together).now_or_never().is_none());
    // The dispatcher runs until it waits for the lock.
    tokio::task::yield_now().await;
    let mut second_command = pin!(reads.state.write().map(|mut state| *state += 1));
    assert!(second_command.as_mut().now_or_never().is_none());
    drop(first_command);
    let (results, ()) = tokio::join!(together, second_command);
    assert!(results.iter().all(|result| matches!(result, Ok(0))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn caller_that_stops_polling_or_panics_delays_no_command() {
    let reads = reads(&runner());
    let mut paused = pin!(reads.run(None, |&state| state));
    let command = reads.state.write().await;
    assert!(paused.as_mut().now_or_never().is_none());
    drop(command);
    let panicked = reads.run(None, |_| panic!("on purpose")).await;
    assert!(matches!(panicked, Err(ReadError::Panicked(_))));
    *timeout(LIMIT, reads.state.write()).await.unwrap() += 1;
    assert_eq!(paused.await.unwrap(), 0);
}

#[tokio::test]
async fn read_whose_caller_has_left_does_not_run() {
    let reads = reads(&runner());
    let runs = Arc::new(AtomicUsize::new(0));
    let count = || {
        let runs = Arc::clone(&runs);
        reads.run(None, move |_| runs.fetch_add(1, Ordering::Relaxed))
    };
    assert!(count().now_or_never().is_none());
    assert_eq!(count().await.unwrap(), 0);
}

#[test]
fn waiting_read_ends_when_the_runtime_shuts_down() {
    let runtime = || {
        tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap()
    };
    let stopping = runtime();
    let reads = Reads::<u64>::new(Arc::default(), runner(), stopping.handle().clone());
    let mut read = pin!(reads.run(None, |_| ()));
    assert!(read.as_mut().now_or_never().is_none());
    drop(stopping);
    assert!(matches!(runtime().block_on(read), Err(ReadError::Stopped)));
}
