//! Repeats a job on a thread of its own.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use dqlitepy_base::failure::{Cause, Failure, Result};

/// Dropping it ends the thread, without waiting for a round that has begun.
pub(super) struct Periodic(Sender<()>);

impl Periodic {
    /// Runs `round` after `pause`, and then after each pause that it returns.
    pub(super) fn start(
        name: &str,
        mut pause: Duration,
        mut round: impl FnMut() -> Duration + Send + 'static,
    ) -> Result<Self> {
        let (sender, wakes) = mpsc::channel();
        let repeat = move || {
            while wakes.recv_timeout(pause) != Err(RecvTimeoutError::Disconnected) {
                pause = round();
            }
        };
        let thread = thread::Builder::new().name(name.to_owned()).spawn(repeat);
        thread.map(|_| Self(sender)).map_err(|error| Failure {
            cause: Cause::Internal,
            message: format!("starting a thread: {error}"),
        })
    }

    /// Ends the present pause.
    pub(super) fn wake(&self) {
        let _ = self.0.send(());
    }
}
