//! Rebuilds indexes that the first builds of 0.2.0 created with different LIKE semantics.
//!
//! In those builds, LIKE and GLOB matched blobs. Now they never do, as in Debian's SQLite. An index that applies either operator
//! to blobs therefore has wrong entries, and SQLite reports a damaged database.
//!
//! A node checks the candidate indexes when it first opens a database, and rebuilds the damaged ones. The rebuild waits until all
//! members are upgraded, because an old member that became the leader would find the rebuilt indexes damaged.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::client::{Connector, WakeSlot, has_release_0_2_0};
use crate::db::handles::session::quoted;
use crate::db::session::Session;
use crate::db::sql::statements;
use crate::engine::checksum::checksum;
use crate::error::{Kind, Result};
use crate::log;
use crate::sys;

/// The name of a file in the data directory. It lists a database once its LIKE and GLOB indexes have been verified. Each line holds
/// one database name, except that the last line is a checksum of the list.
const NOTE: &str = "like-indexes";

/// The interval between background attempts to rebuild outdated LIKE indexes. A retry is needed if, for example, some members
/// still run an old version of this library.
const AGAIN: Duration = Duration::from_secs(5);
/// The timeout of one background attempt to rebuild a database's outdated LIKE indexes.
const LONG: Duration = Duration::from_secs(3600);

/// The maximum number of opened databases that are remembered. Most of them may have been deleted, and a second check does no harm.
const MOST_OPENED: usize = 1 << 14;

/// The query that finds the indexes that may depend on LIKE or GLOB, either directly or through a generated column. False matches
/// do no harm.
const INDEXES: &str = "
    SELECT i.tbl_name || char(10) || i.name FROM sqlite_schema AS i JOIN sqlite_schema AS t ON t.name = i.tbl_name
    WHERE i.type = 'index' AND t.type = 'table' AND (
        i.sql LIKE '%like%' OR i.sql LIKE '%glob%'
        OR (t.sql LIKE '%like%' OR t.sql LIKE '%glob%')
            AND EXISTS (SELECT 1 FROM pragma_table_xinfo(t.name) WHERE hidden = 2)
    ) ORDER BY i.tbl_name";

/// Checks the indexes that use LIKE or GLOB in one node's databases, and rebuilds those with wrong entries. Early builds of
/// libdqlitepy 0.2.0 create such entries, because they evaluate these operators differently for blobs.
pub(crate) struct LikeIndexes {
    connector: Arc<Connector>,
    wake: Arc<WakeSlot>,
    note: PathBuf,
    /// The names of the databases opened since this node started. A database's indexes are checked only when it is first opened.
    opened: Mutex<HashSet<String>>,
}

/// Adds the database to `opened`, and returns whether it was missing.
fn is_new(opened: &mut HashSet<String>, database: &str) -> bool {
    if opened.len() > MOST_OPENED {
        opened.clear();
    }
    opened.insert(database.to_owned())
}

impl LikeIndexes {
    pub(crate) fn new(connector: Arc<Connector>, wake: Arc<WakeSlot>, dir: &Path) -> Arc<Self> {
        Arc::new(Self {
            connector,
            wake,
            note: dir.join(NOTE),
            opened: Mutex::default(),
        })
    }

    /// Runs `check` on another thread, for a caller that must not wait for a leader.
    pub(crate) fn check_soon(self: &Arc<Self>, database: &str, deadline: Instant) {
        if !self.opened.lock().contains(database) {
            let (checks, database) = (Arc::clone(self), database.to_owned());
            // Without a thread the next session checks them.
            let _ = sys::spawn("dqlite-indexes", move || checks.check(&database, deadline));
        }
    }

    /// Checks the LIKE and GLOB indexes of a newly opened database, and rebuilds those with wrong entries. A background thread
    /// retries the rebuild if it fails, misses the deadline or must wait until other members are upgraded.
    pub(crate) fn check(self: &Arc<Self>, database: &str, deadline: Instant) {
        if !is_new(&mut self.opened.lock(), database) {
            return;
        }
        let Ok(found) = self.find(database, deadline) else {
            // The next call that opens the database tries again.
            self.opened.lock().remove(database);
            return;
        };
        if found.is_empty() || self.is_noted(database) || matches!(self.rebuild(database, deadline), Ok(true)) {
            return;
        }
        let (checks, database) = (Arc::clone(self), database.to_owned());
        // Without a thread the next start checks them.
        let _ = sys::spawn("dqlite-indexes", move || {
            while checks.wake.pause(AGAIN).is_ok() {
                match checks.rebuild(&database, Instant::now() + LONG) {
                    Ok(true) => return,
                    Err(error) if error.kind() == Kind::Sql => {
                        // Of a unique index, where rows are equal that it did not contain before.
                        log::warn(format_args!(
                            "an index of the database {database:?} that uses LIKE or GLOB is out of date and cannot be \
                             rebuilt: {error}. Drop it, or change the rows and use REINDEX"
                        ));
                        return;
                    }
                    Ok(false) | Err(_) => {}
                }
            }
        });
    }

    fn session(&self, database: &str) -> Result<Session> {
        Ok(Session::new(
            Arc::clone(&self.connector),
            database.to_owned(),
            self.wake.child()?,
        ))
    }

    /// Returns (table name, index name) of each index that may depend on LIKE or GLOB.
    fn find(&self, database: &str, deadline: Instant) -> Result<Vec<(String, String)>> {
        let found = self.session(database)?.texts(INDEXES, deadline)?;
        let pairs = found.iter().filter_map(|pair| pair.split_once('\n'));
        Ok(pairs
            .map(|(table, index)| (table.to_owned(), index.to_owned()))
            .collect())
    }

    /// Finds the indexes that may depend on LIKE or GLOB, and rebuilds those whose table fails SQLite's integrity check. Does
    /// nothing and returns false if a member still runs one of the first builds of libdqlitepy 0.2.0. Those builds evaluate LIKE
    /// differently.
    fn rebuild(&self, database: &str, deadline: Instant) -> Result<bool> {
        if has_release_0_2_0(&self.connector.for_call(&self.wake.child()?), deadline)? {
            return Ok(false);
        }
        let mut session = self.session(database)?;
        // Rows that break a CHECK, which may have a LIKE too, are none of the indexes' faults.
        exec(&mut session, "PRAGMA ignore_check_constraints = ON", deadline)?;
        let found = self.find(database, deadline)?;
        let mut rebuilt = Vec::new();
        for indexes in found.chunk_by(|one, next| one.0 == next.0) {
            let check = format!("PRAGMA integrity_check({})", quoted(&indexes[0].0));
            if session.texts(&check, deadline)?.iter().any(|fault| fault != "ok") {
                rebuilt.extend(indexes.iter().map(|(_, index)| index.as_str()));
            }
        }
        if !rebuilt.is_empty() {
            exec(&mut session, "BEGIN IMMEDIATE", deadline)?;
            for index in &rebuilt {
                exec(&mut session, &format!("REINDEX main.{}", quoted(index)), deadline)
                    .map_err(|error| error.at(format!("index {index}")))?;
            }
            exec(&mut session, "COMMIT", deadline)?;
            log::info(format_args!(
                "rebuilt the indexes {} of the database {database:?}: they were made by a build of 0.2, in which LIKE \
                 and GLOB matched blobs",
                rebuilt.join(", ")
            ));
        }
        self.note(database);
        Ok(true)
    }

    fn is_noted(&self, database: &str) -> bool {
        self.noted().lines().any(|line| line == database)
    }

    /// Reads the `NOTE` file, and returns its database names, one per line. The LIKE and GLOB indexes of these databases have been
    /// verified. Returns an empty string if the file's checksum is wrong, because a corrupted name could match an unverified
    /// database.
    fn noted(&self) -> String {
        let text = fs::read_to_string(&self.note).unwrap_or_default();
        let names = &text[..text.trim_end().rfind('\n').map_or(0, |at| at + 1)];
        if with_checksum(names) == text { names } else { "" }.to_owned()
    }

    /// Records in the `NOTE` file that the database was checked. Write errors are ignored, because they only cause another check
    /// after a restart.
    fn note(&self, database: &str) {
        let _ = fs::write(&self.note, with_checksum(&format!("{}{database}\n", self.noted())));
    }
}

/// Returns `names` followed by the checksum line `crc/<hex>`. `names` holds one database name per line. Older builds of this
/// library read the checksum line as another name. That is harmless, because no database has a slash in its name.
fn with_checksum(names: &str) -> String {
    format!("{names}crc/{:08x}\n", checksum(names.as_bytes(), 0))
}

fn exec(session: &mut Session, sql: &str, deadline: Instant) -> Result<()> {
    match statements(sql).next() {
        Some(statement) => session.exec(&statement, deadline).map(drop),
        None => Ok(()),
    }
}
