//! A fixed number of threads that take work from a queue.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use dqlitepy_base::failure::{Failure, Result};

use super::task::spawn;

type Work = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Work>,
    is_closed: bool,
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    changed: Condvar,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the next piece of work; None after the pool was dropped.
    fn next(&self) -> Option<Work> {
        let is_idle = |queue: &mut Queue| queue.waiting.is_empty() && !queue.is_closed;
        let queue = self.changed.wait_while(self.lock(), is_idle);
        queue.unwrap_or_else(PoisonError::into_inner).waiting.pop_front()
    }
}

/// Dropping the pool discards the waiting work. Its threads finish what they have begun.
pub struct Pool(Arc<Shared>);

impl Pool {
    pub fn new(threads: usize) -> Result<Self> {
        let pool = Self(Arc::default());
        for _ in 0..threads {
            let shared = Arc::clone(&pool.0);
            spawn(move || {
                while let Some(work) = shared.next() {
                    // `Pending::result` reports the panic.
                    let _ = catch_unwind(AssertUnwindSafe(work));
                }
            })?;
        }
        Ok(pool)
    }

    pub fn start<T: Send + 'static>(&self, work: impl FnOnce() -> Result<T> + Send + 'static) -> Pending<T> {
        let (send, result) = mpsc::sync_channel(1);
        self.0
            .lock()
            .waiting
            .push_back(Box::new(move || drop(send.send(work()))));
        self.0.changed.notify_one();
        Pending(Some(result))
    }

    /// Discards the work that no thread has begun.
    pub fn clear(&self) {
        self.0.lock().waiting.clear();
    }

    /// Does the next piece of work on this thread. Returns false if there is none.
    #[cfg(test)]
    pub fn run_next(&self) -> bool {
        let work = self.0.lock().waiting.pop_front();
        work.map(|work| work()).is_some()
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.clear();
        self.0.lock().is_closed = true;
        self.0.changed.notify_all();
    }
}

/// The result of work that was given to a pool. The default value stands for no work.
pub struct Pending<T>(Option<Receiver<Result<T>>>);

impl<T> Default for Pending<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> Pending<T> {
    /// Whether there is no work, or its result was taken.
    pub fn is_idle(&self) -> bool {
        self.0.is_none()
    }

    /// Takes the result if the work is done.
    pub fn result(&mut self) -> Option<Result<T>> {
        let result = match self.0.as_ref()?.try_recv() {
            Ok(result) => result,
            Err(TryRecvError::Empty) => return None,
            Err(TryRecvError::Disconnected) => Err(Failure::new("a thread of the backup failed")),
        };
        self.0 = None;
        Some(result)
    }
}
