//! Connects the backup crate to this program's log, progress bars, errors and connections.

use dqlitepy_backup::cluster::connection::Connection;
use dqlitepy_backup::hooks::{self, Hooks};

use crate::connect::{self, milliseconds};
use crate::failure::Failure;
use crate::output::for_terminal;
use crate::terminal::{self, Bar, Unit};

pub(crate) fn install() {
    hooks::install(Hooks {
        log: terminal::say,
        warn: terminal::warn,
        remember_file: terminal::remember,
        forget_file: |path| terminal::forget(&path),
    });
}

/// Returns a function that starts a progress bar for a database.
pub(super) fn bars(action: &'static str) -> impl Fn(&str) -> Box<dyn FnMut(u64, u64) -> bool> {
    move |database| {
        let bar = Bar::new(&format!("{action} {}", for_terminal(database)), Unit::Bytes);
        Box::new(move |done, total| bar.update(done, total))
    }
}

impl From<dqlitepy_backup::failure::Failure> for Failure {
    fn from(failure: dqlitepy_backup::failure::Failure) -> Self {
        Self {
            kind: Some(failure.kind),
            message: failure.message,
        }
    }
}

impl From<connect::Connection> for Connection {
    fn from(connection: connect::Connection) -> Self {
        Self {
            timeout: milliseconds(connection.timeout_ms),
            leader_timeout: milliseconds(connection.leader_timeout_ms),
            addresses: connection.addresses,
        }
    }
}
