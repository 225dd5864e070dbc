//! Writes to stderr. A service does that through a queue, because the reader of its pipe may stop reading.

use std::collections::VecDeque;
use std::io;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use dqlitepy_common::prometheus;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;

/// Lines beyond this many waiting bytes are dropped.
const CAPACITY: usize = 1 << 20;
/// How long a caller waits for its line, so that the line normally precedes what the caller does next.
const LINE_WAIT: Duration = Duration::from_millis(100);
/// How long the end of the program waits for the remaining lines.
const EXIT_WAIT: Duration = Duration::from_secs(2);

struct Queue {
    has_writer: bool,
    lines: VecDeque<String>,
    /// The size of `lines` and of the line that is being written.
    bytes: usize,
    dropped: u64,
}

static QUEUE: Mutex<Queue> = Mutex::new(Queue {
    has_writer: false,
    lines: VecDeque::new(),
    bytes: 0,
    dropped: 0,
});
static CHANGED: Condvar = Condvar::new();

fn queue() -> MutexGuard<'static, Queue> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// From now on, a blocked stderr does not block the callers of `write`.
pub fn never_block() -> io::Result<()> {
    thread::Builder::new().name("stderr".to_owned()).spawn(drain)?;
    queue().has_writer = true;
    Ok(())
}

pub(super) fn write(line: String) {
    let mut queue = queue();
    if !queue.has_writer {
        drop(queue);
        return write_now(line.as_bytes());
    }
    if queue.bytes >= CAPACITY {
        queue.dropped += 1;
        return;
    }
    let was_idle = queue.bytes == 0;
    queue.bytes += line.len();
    queue.lines.push_back(line);
    CHANGED.notify_all();
    if was_idle {
        drop(CHANGED.wait_timeout_while(queue, LINE_WAIT, |queue| queue.bytes > 0));
    }
}

/// Waits for the queued lines, for a limited time.
pub(super) fn flush() {
    drop(CHANGED.wait_timeout_while(queue(), EXIT_WAIT, |queue| queue.bytes > 0));
}

/// Returns the queue's metrics in Prometheus' format. They are the only way to report a blocked log.
pub fn log_metrics() -> String {
    let Queue { bytes, dropped, .. } = *queue();
    let waiting = prometheus::metric(
        "dqlitepy_log_waiting_bytes",
        "gauge",
        "Bytes of the log that stderr has not accepted yet.",
        [("", bytes)],
    );
    let dropped = prometheus::metric(
        "dqlitepy_log_dropped_lines_total",
        "counter",
        "Lines of the log that were dropped because stderr was blocked.",
        [("", dropped)],
    );
    waiting + &dropped
}

fn drain() {
    let mut reported = 0;
    loop {
        let waited = CHANGED.wait_while(queue(), |queue| queue.lines.is_empty());
        let mut waiting = waited.unwrap_or_else(PoisonError::into_inner);
        let (line, dropped) = (waiting.lines.pop_front().unwrap_or_default(), waiting.dropped);
        let is_last = waiting.lines.is_empty();
        drop(waiting);
        write_now(line.as_bytes());
        if is_last && dropped > reported {
            let count = dropped - std::mem::replace(&mut reported, dropped);
            write_now(format!("Warning: stderr was blocked, and {count} lines of the log were dropped.\n").as_bytes());
        }
        queue().bytes -= line.len();
        CHANGED.notify_all();
    }
}

fn write_now(mut bytes: &[u8]) {
    let stderr = io::stderr();
    while !bytes.is_empty() {
        match rustix::io::write(&stderr, bytes) {
            Ok(written @ 1..) => bytes = &bytes[written..],
            Err(Errno::INTR) => {}
            // The program of `run` shares the pipe, and may have made it non-blocking.
            Err(Errno::AGAIN) => _ = poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], None),
            // Nobody can be told that stderr is closed.
            _ => return,
        }
    }
}
