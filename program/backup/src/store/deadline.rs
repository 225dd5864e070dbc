//! Puts a deadline on calls of the file system, which block for ever if a network mount has lost its server.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use dqlitepy_common::threads::SpawnDetached;

pub(super) const LIMIT: Duration = Duration::from_secs(30);
/// A blocked call cannot be cancelled, and keeps its thread.
const MOST_THREADS: usize = 256;
static THREADS: AtomicUsize = AtomicUsize::new(0);

struct Counted;

impl Drop for Counted {
    fn drop(&mut self) {
        THREADS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Makes a call on another thread. After a timeout it may still take effect.
pub(super) fn within<T: Send + 'static>(
    limit: Duration,
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let late = || {
        io::Error::new(
            ErrorKind::TimedOut,
            format!("the file system did not answer within {} s", limit.as_secs()),
        )
    };
    let (running, counted) = (THREADS.fetch_add(1, Ordering::Relaxed), Counted);
    if running >= MOST_THREADS {
        return Err(late());
    }
    let (send, result) = mpsc::sync_channel(1);
    thread::Builder::new()
        .name("backup-file".to_owned())
        .spawn_detached(move || {
            let _counted = counted;
            let _ = send.send(call());
        })?;
    result.recv_timeout(limit).map_err(|_| late())?
}

/// A file whose reads and writes have a deadline. Each one starts a thread, so it needs a large buffer in front.
pub(super) struct TimedFile {
    pub(super) file: Arc<File>,
    /// The position is unknown after a failure, so every later call fails too.
    has_failed: bool,
}

impl TimedFile {
    pub(super) fn new(file: File) -> Self {
        Self {
            file: Arc::new(file),
            has_failed: false,
        }
    }

    fn call<T: Send + 'static>(&mut self, call: impl FnOnce(&File) -> io::Result<T> + Send + 'static) -> io::Result<T> {
        if self.has_failed {
            return Err(io::Error::other("an earlier access to the file has failed"));
        }
        let file = Arc::clone(&self.file);
        within(LIMIT, move || call(&file)).inspect_err(|_| self.has_failed = true)
    }
}

impl Read for TimedFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (mut bytes, length) = (Vec::with_capacity(buffer.len()), buffer.len() as u64);
        let bytes = self.call(move |file| file.take(length).read_to_end(&mut bytes).map(|_| bytes))?;
        bytes.as_slice().read(buffer)
    }
}

impl Write for TimedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = bytes.to_vec();
        self.call(move |mut file| file.write_all(&bytes).map(|()| bytes.len()))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
