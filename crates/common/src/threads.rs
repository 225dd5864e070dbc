//! Starts threads that nobody joins.

use std::io;
use std::sync::{Arc, Mutex};
use std::thread::Builder;

pub trait SpawnDetached {
    /// Use this for each thread that may end soon, instead of dropping the handle of `spawn`.
    ///
    /// Dropping a handle calls `pthread_detach`, which in glibc reads the thread's descriptor once more after it has detached
    /// the thread. If the thread ends in between, the descriptor can be unmapped with its stack, and the caller crashes. So
    /// the new thread begins its work only when it is detached.
    fn spawn_detached<T>(self, body: impl FnOnce() -> T + Send + 'static) -> io::Result<()>;
}

impl SpawnDetached for Builder {
    fn spawn_detached<T>(self, body: impl FnOnce() -> T + Send + 'static) -> io::Result<()> {
        let gate = Arc::new(Mutex::new(()));
        let (_closed, same_gate) = (gate.lock(), Arc::clone(&gate));
        let thread = self.spawn(move || {
            drop(same_gate.lock());
            body();
        });
        thread.map(drop)
    }
}
