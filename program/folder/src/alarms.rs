//! Passes warnings, and the order to stop the program, to the log, the main thread and each `run --attach`.

use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, OnceLock};

use crate::host::{Event, Host, lock};
use crate::protocol::Message;

pub(crate) struct Alarms {
    attached: Mutex<Vec<Arc<UnixStream>>>,
    reason_to_stop: OnceLock<String>,
    host: Arc<dyn Host>,
}

impl Alarms {
    pub(crate) fn new(host: Arc<dyn Host>) -> Self {
        Self {
            attached: Mutex::default(),
            reason_to_stop: OnceLock::new(),
            host,
        }
    }

    pub(crate) fn warn(&self, message: String) {
        log::warn!("{message}");
        self.broadcast(&Message::Warning(message));
    }

    /// Has all programs killed. Only the first reason counts.
    pub(crate) fn stop(&self, reason: String) {
        if self.reason_to_stop.set(reason.clone()).is_ok() {
            self.broadcast(&Message::Stop(reason));
            self.host.report(Event::MustStop);
        }
    }

    pub(crate) fn reason_to_stop(&self) -> Option<String> {
        self.reason_to_stop.get().cloned()
    }

    /// Sends `Done`, and from then on each alarm. The stream has a timeout for writes.
    pub(crate) fn attach(&self, stream: &Arc<UnixStream>) {
        let mut attached = lock(&self.attached);
        if self
            .reason_to_stop()
            .map_or(Message::Done, Message::Stop)
            .send(&mut &**stream)
            .is_ok()
        {
            attached.push(Arc::clone(stream));
        }
    }

    pub(crate) fn detach(&self, stream: &Arc<UnixStream>) {
        lock(&self.attached).retain(|other| !Arc::ptr_eq(other, stream));
    }

    fn broadcast(&self, message: &Message) {
        lock(&self.attached).retain(|stream| message.send(&mut &**stream).is_ok());
    }
}
