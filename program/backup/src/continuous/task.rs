//! Background threads that can be asked to stop, and a log for operations that are retried.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use dqlitepy_base::failure::{Failure, Result};

use crate::writing::metrics::Metrics;

/// How long a stop waits for the last changes, so that it ends before a service manager would kill the process.
pub const STOP_WITHIN: Duration = Duration::from_secs(8);
const STALLED_AFTER: Duration = Duration::from_secs(60);

/// A flag that asks threads to stop, and wakes them if they sleep in `wait`.
#[derive(Clone, Default)]
pub struct Stop(Arc<(Mutex<bool>, Condvar)>);

impl Stop {
    pub fn request(&self) {
        *self.0.0.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.0.1.notify_all();
    }

    pub fn is_requested(&self) -> bool {
        self.wait(Duration::ZERO)
    }

    /// Sleeps, unless a stop is requested. Returns whether a stop is requested.
    pub fn wait(&self, duration: Duration) -> bool {
        let requested = self.0.0.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self
            .0
            .1
            .wait_timeout_while(requested, duration, |requested| !*requested);
        *waited.unwrap_or_else(PoisonError::into_inner).0
    }
}

pub fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<JoinHandle<T>> {
    let thread = thread::Builder::new().name("backup".to_owned()).spawn(work);
    thread.map_err(|error| Failure::new(format!("cannot start a thread for the backup: {error}")))
}

/// A thread that is asked to stop when this is dropped.
pub struct Task {
    stop: Stop,
    thread: JoinHandle<()>,
}

impl Task {
    pub fn start(work: impl FnOnce(Stop) + Send + 'static) -> Result<Self> {
        let stop = Stop::default();
        let shared = stop.clone();
        let thread = spawn(move || work(shared))?;
        Ok(Self { stop, thread })
    }

    pub fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }

    /// Stops the thread and waits for it until `gives_up` returns true. Returns whether the thread has ended.
    pub fn finish(self, mut gives_up: impl FnMut() -> bool) -> bool {
        self.stop.request();
        while !self.is_finished() && !gives_up() {
            thread::sleep(Duration::from_millis(10));
        }
        self.is_finished()
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.stop.request();
    }
}

/// Logs the failures of an operation that is retried: the first one, then one a minute, and the recovery.
pub struct RetryLog {
    subject: String,
    logged: Option<Instant>,
}

impl RetryLog {
    pub fn new(subject: String) -> Self {
        Self { subject, logged: None }
    }

    /// Counts and logs the result if it is a failure, and otherwise returns its value.
    pub fn note<T>(&mut self, metrics: &Metrics, result: Result<T>) -> Option<T> {
        match &result {
            Ok(_) if self.logged.take().is_some() => log::info!("{} works again", self.subject),
            Ok(_) => {}
            Err(failure) => {
                metrics.count_failure();
                if self
                    .logged
                    .is_none_or(|logged| logged.elapsed() > Duration::from_secs(60))
                {
                    log::warn!("{} failed and is retried: {failure}", self.subject);
                    self.logged = Some(Instant::now());
                }
            }
        }
        result.ok()
    }
}

/// Logs once a minute that the backup does not advance. It has its own thread, because all others may be blocked.
pub fn watch_age(metrics: Arc<Metrics>) -> Result<Task> {
    Task::start(move |stop| {
        while !stop.wait(STALLED_AFTER.saturating_sub(metrics.age())) {
            if metrics.age() >= STALLED_AFTER {
                log::warn!("no backup has succeeded for {} s", metrics.age().as_secs());
                stop.wait(STALLED_AFTER);
            }
        }
    })
}
