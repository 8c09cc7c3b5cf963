//! Writes the log on its own thread, so that a stalled reader cannot stop the node.
//!
//! A write to a full pipe blocks. If the runtime's threads wrote the log themselves, a stalled log
//! collector would stop them one by one. Lines therefore wait in a bounded queue, and are dropped
//! while it is full. The log reports their number when it continues.

use std::io::{self, Write};
use std::mem::take;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use super::lock::lock;

/// The maximum size of the lines that wait in the queue, in bytes. This holds a burst of several
/// thousand lines. The thread may be writing up to the same amount.
const QUEUE_BYTES_MAX: usize = 1 << 20;

/// How long [`LogQueue::drain`] waits. A reader that works takes a full queue much faster.
const DRAIN_MAX: Duration = Duration::from_secs(1);

/// A writer that never blocks. Each call to `write` is one line, which is kept or dropped as a whole.
#[derive(Debug, Default)]
pub(super) struct LogQueue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    lines: Vec<u8>,
    /// The number of lines that were dropped after the queued ones.
    dropped: u64,
    is_writing: bool,
}

impl State {
    fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.dropped == 0
    }
}

impl LogQueue {
    /// Starts a thread that writes the queued lines to `output` until the process exits.
    pub(super) fn start(output: impl Write + Send + 'static) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let (source, builder) = (Arc::clone(&queue), thread::Builder::new());
        let builder = builder.name("kv-log".to_owned());
        builder.spawn(move || source.write_to(output))?;
        Ok(queue)
    }

    /// Queues a line, or drops it if the queue is full.
    pub(super) fn push(&self, line: &[u8]) {
        let mut state = lock(&self.state);
        // Once a line is dropped, shorter ones are too, so that the report marks the gap.
        if state.dropped > 0 || state.lines.len() + line.len() > QUEUE_BYTES_MAX {
            state.dropped += 1;
        } else {
            state.lines.extend_from_slice(line);
        }
        self.changed.notify_all();
    }

    /// Blocks until all queued lines are written. Returns `false` if the output is stalled.
    pub(super) fn drain(&self) -> bool {
        let is_busy = |state: &mut State| state.is_writing || !state.is_empty();
        let state = lock(&self.state);
        let waited = self.changed.wait_timeout_while(state, DRAIN_MAX, is_busy);
        !waited.unwrap_or_else(PoisonError::into_inner).1.timed_out()
    }

    fn write_to(&self, mut output: impl Write) {
        loop {
            let (lines, dropped) = self.next_batch();
            // There is nowhere to report a failure. A pipe keeps a short write in one piece, so
            // lines are written singly in case other processes share the pipe.
            for line in lines.split_inclusive(|&byte| byte == b'\n') {
                drop(output.write_all(line));
            }
            if dropped > 0 {
                let line = format!("dropped {dropped} log lines, because the log was not read\n");
                drop(output.write_all(line.as_bytes()));
            }
        }
    }

    /// Waits for lines, and returns them with the number of lines that were dropped after them.
    fn next_batch(&self) -> (Vec<u8>, u64) {
        let mut state = lock(&self.state);
        state.is_writing = false;
        self.changed.notify_all();
        let waited = self.changed.wait_while(state, |state| state.is_empty());
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        state.is_writing = true;
        (take(&mut state.lines), take(&mut state.dropped))
    }
}

impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Read as _};

    use super::*;

    #[test]
    fn lines_beyond_the_limit_are_dropped_and_counted_while_the_reader_stalls() {
        let (reader, writer) = io::pipe().unwrap();
        let (queue, mut reader) = (LogQueue::start(writer).unwrap(), BufReader::new(reader));
        // This line does not fit in the pipe, so the thread blocks once it has begun to write it.
        queue.push(&vec![b'a'; QUEUE_BYTES_MAX]);
        reader.read_exact(&mut [0]).unwrap();
        queue.push(&vec![b'b'; QUEUE_BYTES_MAX - 1]);
        for line in [b"\n", b"c", b"d"] {
            queue.push(line);
        }
        assert!(!queue.drain());

        let mut lines = reader.lines().map(Result::unwrap);
        assert_eq!(lines.next().unwrap().len(), 2 * (QUEUE_BYTES_MAX - 1));
        assert!(lines.next().unwrap().starts_with("dropped 2 log lines"));
        queue.push(b"later\n");
        assert_eq!(lines.next().unwrap(), "later");
        assert!((0..60).any(|_| queue.drain()));
    }
}
