//! Wakes the callers that wait for a node when it stops or fails.

use std::sync::{Arc, Weak};

use super::EngineCallbacks;
use crate::client::WakeSlot;
use crate::error::{Error, Kind, Result};
use crate::log;

impl EngineCallbacks {
    pub(crate) fn register(&self, wake: &Arc<WakeSlot>) {
        let mut wakes = self.wakes.lock();
        wakes.retain(|slot| slot.strong_count() > 0);
        wakes.push(Arc::downgrade(wake));
    }

    pub(crate) fn wake_all(&self, why: &Error) {
        let slots: Vec<_> = self.wakes.lock().iter().filter_map(Weak::upgrade).collect();
        for slot in slots {
            slot.close(why.clone());
        }
    }

    /// Marks the node as failed and cancels its calls. Used for faults that only an operator can repair.
    pub(crate) fn lose(&self, why: Error) {
        let why = self.lost.get_or_init(|| why);
        log::error(format_args!("node {} at {}: {why}", self.me.id, self.me.address));
        self.wake_all(why);
    }

    /// Returns true if the engine hit an assertion or another internal error.
    pub(crate) fn has_failed(&self) -> bool {
        self.lost.get().is_some_and(|why| why.kind() == Kind::Internal)
    }

    pub(crate) fn check(&self) -> Result<()> {
        match self.lost.get() {
            Some(why) => Err(why.clone()),
            None => Ok(()),
        }
    }
}
