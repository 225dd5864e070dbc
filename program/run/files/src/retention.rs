//! Decides for how long the backups need the content of a deleted file.
//!
//! A backup may store a database, pause for any time, and then store the files. Its restore has to undo the deletions in between.
//! That concerns only the files that existed when it read the database.

use std::sync::Arc;
use std::time::Duration;

use dqlitepy::Connection as Session;

use crate::entry::now;
use crate::room::Deleted;
use crate::store::KEEP_DELETED;

/// A program may delete a file shortly before the row that names it.
const SHORTEST: Duration = Duration::from_secs(4);

/// Asks the leader at this address. Returns its term if it confirms that no backup has lately read the folder.
pub type TermWithoutBackups = Arc<dyn Fn(&str) -> Option<u64> + Send + Sync>;

pub(crate) struct Retention {
    ask: TermWithoutBackups,
    term: Option<u64>,
    /// The latest time at which a backup may have read a database.
    last_read: i64,
}

impl Retention {
    pub(crate) fn new(ask: TermWithoutBackups) -> Self {
        Self {
            ask,
            term: None,
            last_read: 0,
        }
    }

    pub(crate) fn update(&mut self, session: &Session) {
        let term = session.leader().ok().and_then(|leader| (self.ask)(&leader));
        // A new leader does not know what was read from the previous one.
        if term.is_none() || term != self.term {
            self.last_read = self.last_read.max(now());
        }
        self.term = term;
    }

    pub(crate) fn needs(&self, deleted: &Deleted) -> bool {
        let may_be_named = deleted.created <= self.last_read;
        let retention = if may_be_named { KEEP_DELETED } else { SHORTEST };
        deleted.time > now() - retention.as_nanos() as i64
    }
}
