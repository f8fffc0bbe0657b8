//! Queues log lines for a separate writer thread. The event loop must not write them itself, because a write blocks if
//! journald stops reading, and the member could then neither vote nor take over. For the same reason, a full queue
//! drops new lines instead of blocking. Dropped lines are counted.
//!
//! `tracing-appender` cannot replace this. It flushes only once, when its guard is dropped, whereas vipd flushes from a panic
//! hook and from the store's thread. It would also drop the fatal last line if its queue is full.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use vipd_node::metrics::Metrics;

/// The capacity of the queue. It holds a few thousand lines; a failover logs about twenty.
const QUEUE_MAX_BYTES: usize = 512 * 1024;

/// How long vipd waits at exit for the queue to drain. A working sink needs only milliseconds.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// A queue of log lines for the writer thread. Cheap to clone.
#[derive(Clone, Default)]
pub struct LogQueue(Arc<SharedLogQueue>);

#[derive(Default)]
struct SharedLogQueue {
    state: Mutex<LogQueueState>,
    /// Wakes the writer thread when a line is queued.
    filled: Condvar,
    /// Notified when all queued lines have been written.
    emptied: Condvar,
    metrics: OnceLock<Metrics>,
}

#[derive(Default)]
struct LogQueueState {
    lines: VecDeque<Vec<u8>>,
    /// The total size of the queued lines, including the line that is currently being written.
    bytes: usize,
    /// The number of dropped lines that `on_resumed` has not reported yet.
    dropped: u64,
}

impl LogQueue {
    /// Starts the thread that writes to `sink`. If lines were dropped, the thread passes their count to `on_resumed`
    /// once the sink has recovered.
    pub fn start(
        sink: impl Write + Send + 'static,
        on_resumed: impl Fn(u64) + Send + 'static,
    ) -> io::Result<Self> {
        let queue = Self::default();
        let writer = queue.clone();
        std::thread::Builder::new().name("log".to_owned()).spawn(move || writer.run(sink, on_resumed))?;
        Ok(queue)
    }

    /// Counts dropped lines in `metrics` from now on.
    pub fn count_in(&self, metrics: Metrics) {
        // Ignore a second call, because a process has only one `Metrics`.
        let _ = self.0.metrics.set(metrics);
    }

    /// Enqueues a final `message` before the process exits, and flushes the queue. The message is accepted even if the
    /// queue is full.
    pub fn write_last(&self, message: &str) {
        self.push(self.0.state.lock(), format!("{message}\n").into_bytes());
        self.wait_until_written();
    }

    /// Waits until every line is written, for [`FLUSH_TIMEOUT`] at most.
    pub fn wait_until_written(&self) {
        self.0.emptied.wait_while_for(&mut self.0.state.lock(), |state| state.bytes > 0, FLUSH_TIMEOUT);
    }

    fn run(&self, mut sink: impl Write, on_resumed: impl Fn(u64)) {
        loop {
            let line = self.next_line();
            let is_written = sink.write_all(&line).is_ok();
            let mut state = self.0.state.lock();
            state.bytes -= line.len();
            if !is_written {
                self.count_dropped(&mut state);
            }
            if state.bytes > 0 {
                continue;
            }
            self.0.emptied.notify_all();
            if is_written && state.dropped > 0 {
                let dropped = std::mem::take(&mut state.dropped);
                // Release the lock first: `on_resumed` logs a line, and logging takes the same lock.
                drop(state);
                on_resumed(dropped);
            }
        }
    }

    /// Waits for a line, and takes it from the queue.
    fn next_line(&self) -> Vec<u8> {
        let mut state = self.0.state.lock();
        loop {
            match state.lines.pop_front() {
                Some(line) => return line,
                None => self.0.filled.wait(&mut state),
            }
        }
    }

    fn push(&self, mut state: MutexGuard<'_, LogQueueState>, line: Vec<u8>) {
        state.bytes += line.len();
        state.lines.push_back(line);
        drop(state);
        self.0.filled.notify_one();
    }

    fn count_dropped(&self, state: &mut LogQueueState) {
        state.dropped += 1;
        if let Some(metrics) = self.0.metrics.get() {
            metrics.log_lines_dropped.inc();
        }
    }
}

impl Write for LogQueue {
    /// Enqueues `line`, or drops it if the queue is full. Never waits for the sink.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.0.state.lock();
        if state.bytes + line.len() > QUEUE_MAX_BYTES {
            self.count_dropped(&mut state);
        } else {
            self.push(state, line.to_vec());
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_blocked_log_drops_and_counts_lines() {
        const LINES: u64 = 4096;
        let (reader, sink) = io::pipe().unwrap();
        let (resumed, on_resumed) = mpsc::channel();
        let mut queue = LogQueue::start(sink, move |dropped| resumed.send(dropped).unwrap()).unwrap();
        let metrics = Metrics::new().unwrap();
        queue.count_in(metrics.clone());
        // Neither `write_all` nor `write_last` blocks, although the pipe is not being read yet.
        for _ in 0..LINES {
            queue.write_all(format!("{:1023}\n", "line").as_bytes()).unwrap();
        }
        queue.write_last("fatal");
        let dropped = metrics.log_lines_dropped.get();
        assert!(dropped > LINES / 2, "{dropped}");

        let lines = BufReader::new(reader).lines().map(Result::unwrap);
        let written = lines.take_while(|line| line != "fatal").count() as u64;
        assert_eq!(written + dropped, LINES);
        assert_eq!(on_resumed.recv_timeout(Duration::from_secs(10)), Ok(dropped));
    }
}
