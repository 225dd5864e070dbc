//! Lets calls wait for the cluster after a start that has returned early, because a listed host was absent.

use std::sync::Arc;
use std::time::Instant;

use crate::client::WakeSlot;
use crate::error::{Kind, Result};
use crate::node::handle::{Node, Phase, Running, stopped_meanwhile};

impl Node {
    /// Like `call`, but first waits for a start that has returned early. `wake` interrupts the wait. `call` gets the deadline for both.
    pub(super) fn call_when_joined<T>(
        &self,
        wake: &WakeSlot,
        call: impl FnOnce(&Running, Instant) -> Result<T>,
    ) -> Result<T> {
        if let Ok(running) = self.running()
            && running.absent_hosts.lock().is_none()
        {
            return running.call(|running| call(running, running.deadline()));
        }
        let deadline = self.call_deadline();
        self.await_join(wake, deadline)?;
        self.call(|running| call(running, deadline))
    }

    /// Makes `name` the current database without opening it, if the node still waits for its cluster. Returns false if it does not.
    pub(super) fn defer_database(&self, name: &str) -> Result<bool> {
        match self.await_join(&self.starts, Instant::now()) {
            Err(error) if matches!(error.kind(), Kind::NoLeader | Kind::Timeout) => {}
            joined => return joined.map(|()| false),
        }
        match &*self.phase() {
            Phase::Starting(..) => *self.kept_database.lock() = Some(name.to_owned()),
            // Another thread's statement may have opened a database since.
            Phase::Running(running) if running.current.lock().is_none() => {
                *running.unopened_database.lock() = Some(name.to_owned());
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub(super) fn call_deadline(&self) -> Instant {
        Instant::now() + self.config.lock().options.call_timeout.get()
    }

    /// Blocks while the node waits for all listed hosts before it founds a cluster.
    pub(super) fn await_launch(&self, wake: &WakeSlot, deadline: Instant) -> Result<()> {
        let launch = match &*self.phase() {
            Phase::Starting(launch, _) if launch.has_returned_early() => Arc::clone(launch),
            _ => return Ok(()),
        };
        wake.call(|call| launch.wait(call, deadline, false))?;
        launch.outcome().transpose()?;
        self.running().map(drop).map_err(stopped_meanwhile)
    }

    fn await_join(&self, wake: &WakeSlot, deadline: Instant) -> Result<()> {
        self.await_launch(wake, deadline)?;
        self.call(|running| {
            if running.absent_hosts.lock().is_none() {
                return Ok(());
            }
            wake.call(|call| {
                running.wake.adopt(call)?;
                running.wait_joined(call, deadline)
            })
        })
    }
}
