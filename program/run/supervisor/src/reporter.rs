//! Passes the folder's messages to the log and to systemd, and converts its errors.

use std::sync::Arc;

use dqlitepy::ErrorKind;
use dqlitepy_folder::{Error, Event, Host};

use crate::commands::serve::Service;
use crate::failure::Failure;
use crate::report;
use crate::terminal::{notify, say};

/// How much more time systemd is asked for while files are hashed and imported.
const EXTEND_US: u32 = 3_600_000_000;

pub(super) struct Reporter {
    service: Arc<Service>,
    wake: Box<dyn Fn() + Send + Sync>,
}

impl Reporter {
    /// `wake` makes the main thread ask whether the program has to stop.
    pub(super) fn new(service: &Arc<Service>, wake: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            service: Arc::clone(service),
            wake: Box::new(wake),
        })
    }
}

impl Host for Reporter {
    fn report(&self, event: Event<'_>) {
        match event {
            Event::Info(text) => say("info", text),
            Event::Warning(text) => say("warning", text),
            Event::Examining => notify(&format!("EXTEND_TIMEOUT_USEC={EXTEND_US}\nSTATUS=examining the folder")),
            Event::Waiting(reason) => {
                say("warning", &format!("waiting {reason}"));
                // Otherwise `systemctl start`, and the boot of this host, would wait for the other hosts.
                notify("READY=1\nSTATUS=waiting for the other members");
            }
            // A closed output must not leave the folder half exported.
            Event::Exported(path) => drop(report::line(&format!("wrote {}", path.display()))),
            Event::MustStop => (self.wake)(),
        }
    }

    fn is_stopping(&self) -> bool {
        self.service.is_stopping()
    }

    fn leader(&self) -> Result<String, Error> {
        Ok(self.service.member()?)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self {
            kind: Some(error.kind),
            ..Self::new(error.message)
        }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        Self {
            kind: failure.kind.unwrap_or(ErrorKind::Interrupted),
            message: failure.message,
        }
    }
}
