//! Reports when another process releases the lock on a data directory.
//!
//! A wait in `flock` cannot be cancelled. All waiters for one directory therefore share a thread, so that handles which come and go
//! leave at most one behind.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::client::Wake;
use crate::fork::PerProcess;
use crate::sys;

/// The key is the device and inode of a directory.
type Waiters = HashMap<(u64, u64), Vec<Box<dyn Wake>>>;

static WAITERS: PerProcess<Mutex<Waiters>> = PerProcess::new();

/// Wakes `waiter` once the lock has been free. `directory` must be a descriptor that takes no other `flock`.
pub(crate) fn when_free(directory: &Arc<File>, waiter: Box<dyn Wake>) -> io::Result<()> {
    let key = directory.metadata().map(|found| (found.dev(), found.ino()))?;
    let mut all = WAITERS.get().lock();
    let waiters = match all.entry(key) {
        Entry::Occupied(watched) => watched.into_mut(),
        Entry::Vacant(new) => {
            let directory = Arc::clone(directory);
            sys::spawn("dqlite-watch", move || {
                // After a failure the waiters try the lock themselves.
                let _ = directory.lock().and_then(|()| directory.unlock());
                let waiters = WAITERS.get().lock().remove(&key);
                waiters.iter().flatten().for_each(|waiter| waiter.wake());
            })?;
            new.insert(Vec::new())
        }
    };
    waiters.retain(|waiter| waiter.is_alive());
    waiters.push(waiter);
    Ok(())
}
