//! Decides for how long the backups need the content of a deleted file.
//!
//! A backup may store a database, pause for any time, and then store the files. Its restore has to undo the deletions in between.
//! That concerns only the files that existed when it read the database.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::file::entry::now;
use crate::publish::writer::Writer;
use crate::stored::room::Deleted;
use crate::stored::store::KEEP_DELETED;

/// A program may delete a file shortly before the row that names it.
const SHORTEST: Duration = Duration::from_secs(4);
/// The leader forgets a backup after 10 minutes, and a single round may take longer.
const LONGEST_GAP: Duration = Duration::from_secs(500);

/// Asks the leader at this address. Returns its term if it confirms that no backup has lately read the folder.
pub type TermWithoutBackups = Arc<dyn Fn(&str) -> Option<u64> + Send + Sync>;

pub(crate) struct Retention {
    ask: TermWithoutBackups,
    term: Option<u64>,
    asked: Instant,
    /// The latest time at which a backup may have read a database.
    last_read: i64,
    /// The highest id of a content at that time. Unlike the times of files, it does not depend on any host's clock.
    last_content: i64,
}

impl Retention {
    pub(crate) fn new(ask: TermWithoutBackups) -> Self {
        Self {
            ask,
            term: None,
            asked: Instant::now(),
            last_read: 0,
            last_content: 0,
        }
    }

    pub(crate) fn update(&mut self, writer: &Writer) {
        let term = writer.session.leader().ok().and_then(|leader| (self.ask)(&leader));
        // A new leader does not know what was read from the previous one.
        if term.is_none() || term != self.term || self.asked.elapsed() > LONGEST_GAP {
            (self.last_read, self.last_content) = (self.last_read.max(now()), writer.last_content);
        }
        (self.term, self.asked) = (term, Instant::now());
    }

    pub(crate) fn needs(&self, deleted: &Deleted) -> bool {
        let may_be_named = deleted.created <= self.last_read || deleted.content <= self.last_content;
        let retention = if may_be_named { KEEP_DELETED } else { SHORTEST };
        deleted.time > now() - retention.as_nanos() as i64
    }
}
