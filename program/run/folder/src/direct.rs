//! Answers the frequent questions of a mount in the same process. Its changes go through the socket, like a program's.

use std::io;
use std::sync::Arc;

use crate::folder::Folder;
use crate::guard::Guard;
use crate::machine::Request;
use crate::protocol::Purpose;
use crate::requests::{Reply, perform_at};
use crate::rule::Rule;

pub struct Direct(pub(crate) Arc<Folder>, pub(crate) Arc<Guard>);

impl Direct {
    pub fn rule(&self) -> &Rule {
        &self.0.rule
    }

    /// Returns whether a database at this path is replicated.
    pub fn covers(&self, path: &str) -> bool {
        self.0.covers(path)
    }

    /// Returns whether the path has a database, with a placeholder or a source.
    pub fn knows(&self, path: &str) -> bool {
        self.0.knows(path)
    }

    /// Applies the other hosts' changes, if there is a leader. The folder itself is "".
    pub fn refresh(&self, path: &str) {
        let folder = &*self.0;
        if path.is_empty() || folder.covers(path) {
            folder.refresh();
            folder.retry(path);
        }
    }

    /// Returns the database that a reader of this path has to get, or None if the file itself is current. Needs a leader.
    pub fn database(&self, path: &str) -> io::Result<Option<String>> {
        match self.knows(path).then(|| perform_at(&self.0, Request::Look, path)) {
            Some(Ok(Reply::Database(database))) => Ok(Some(database.name)),
            Some(Err(refusal)) => {
                self.warn(format!("opening {path}: {}", refusal.error));
                Err(io::Error::from_raw_os_error(refusal.errno))
            }
            _ => Ok(None),
        }
    }

    /// Does the same as far as this host knows.
    pub fn shown_database(&self, path: &str) -> Option<String> {
        let placed = self.0.placed(path).filter(|_| self.0.is_intact(path));
        placed.or_else(|| (!self.is_cut_off()).then(|| self.database(path).ok()?)?)
    }

    /// Notes that the writer of a new file is no SQLite.
    pub fn expect_copy(&self, path: &str) {
        self.1.expect(path, Purpose::Create);
    }

    /// Returns whether the last attempt to reach a leader has failed.
    pub fn is_cut_off(&self) -> bool {
        self.0.is_cut_off()
    }

    /// Writes to the log, and to each `run --attach`.
    pub fn warn(&self, message: String) {
        self.0.alarms.warn(message);
    }
}
