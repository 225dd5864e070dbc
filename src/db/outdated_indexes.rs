//! Decides when to rebuild indexes whose entries an earlier release or go-dqlite has computed differently.
//!
//! Releases before 0.8 had SQLite 3.54.1. Its successor has other results for some dates, numbers and JSON texts, in functions and
//! in conversions. In the first builds of 0.2.0, LIKE and GLOB also matched blobs. An index that depends on such a result has wrong
//! entries: queries miss rows, and writes report a damaged database.
//!
//! go-dqlite uses its system's SQLite, which may differ in more results, such as the text of a REAL. A program's own SQLite writes the
//! same header, so the evidence for go-dqlite is the data directory or a member.
//!
//! A node checks all databases once after its upgrade, and a database also when it is first opened, because it may come from a
//! backup. The rebuild waits until no member runs go-dqlite, because such a leader would find the rebuilt indexes damaged.

use std::collections::{HashSet, VecDeque};
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::client::{Broken, Connector, WakeSlot, has_go_dqlite_member};
use crate::db::reindex::{self, EARLIER_SQLITE, INDEXES, Outcome, is_permanent};
use crate::db::session::Session;
use crate::db::transport::PagedSession;
use crate::engine::checksum::checksum;
use crate::error::{Error, Kind, Result};
use crate::fork::PerProcess;
use crate::log;
use crate::pages::{Field, Page, Position};
use crate::sys;
use crate::wire::{Request, Response};

/// The file in the data directory that lists the checked databases. Each line holds `CHECKED_WITH` and a name, and the last one a
/// checksum. Earlier releases ignore these lines, because no database has a slash in its name.
const NOTE: &str = "like-indexes";
const CHECKED_WITH: &str = "3.55/";
/// Takes the place of a name, and stands for all databases that existed at the upgrade.
const ALL: &str = "/";
/// Replaces a database's name in the queue, and requests a check whether a new node has joined members that run go-dqlite.
const JOINED: &str = "//";
/// Takes the place of a name, and says that go-dqlite has written the databases for which `ALL` will stand.
const FROM_GO_DQLITE: &str = "/go-dqlite";
/// Precedes the name of a database that needs its operator. Each start checks it again until it is listed as checked.
const BLOCKED: &str = "/blocked/";

/// go-dqlite writes none of these files. Each release through which a program's own SQLite can write leaves some of them.
const OWN_FILES: [&str; 5] = ["cluster-id", "manifest", "info.yaml.copy", "cluster.yaml.copy", NOTE];

/// The longest time that a caller waits for a check, and the interval between the attempts in the background.
const SHORT: Duration = Duration::from_secs(5);
/// The timeout for one database in the background.
const LONG: Duration = Duration::from_secs(3600);

/// The maximum number of opened databases that are remembered. Most of them may have been deleted, and a second check does no harm.
const MOST_OPENED: usize = 1 << 14;

/// Checks the indexes of one node's databases, and rebuilds the outdated ones.
pub(crate) struct OutdatedIndexes {
    connector: Arc<Connector>,
    wake: Arc<WakeSlot>,
    note: Note,
    /// The names of the databases opened since this node started.
    opened: Mutex<HashSet<String>>,
    /// The databases that are left to the background thread, which runs while there are any.
    postponed: Mutex<VecDeque<String>>,
}

/// Adds the database to `opened`, and returns whether it was missing.
fn is_new(opened: &mut HashSet<String>, database: &str) -> bool {
    if opened.len() > MOST_OPENED {
        opened.clear();
    }
    opened.insert(database.to_owned())
}

impl OutdatedIndexes {
    pub(crate) fn new(connector: Arc<Connector>, wake: Arc<WakeSlot>, dir: &Path) -> Arc<Self> {
        Arc::new(Self {
            connector,
            wake,
            note: Note(dir.join(NOTE)),
            opened: Mutex::default(),
            postponed: Mutex::default(),
        })
    }

    /// Records that only go-dqlite has used the directory, if that is so. Call it before a start adds its own files.
    pub(crate) fn note_origin(dir: &Path) {
        let has = |name: &str| dir.join(name).try_exists().ok();
        // A program that creates its nodes without go-dqlite's package `app` has no info.yaml.
        if has("metadata1") == Some(true) && OWN_FILES.iter().all(|name| has(name) == Some(false)) {
            Note(dir.join(NOTE)).add_durably(FROM_GO_DQLITE);
        }
    }

    /// Checks all databases in the background if they come from an earlier release or from go-dqlite. Remote clients need this.
    pub(crate) fn check_all(self: &Arc<Self>, is_new_directory: bool, has_peers: bool) {
        if is_new_directory && !self.note.has(FROM_GO_DQLITE) {
            self.note.add(ALL);
            if has_peers {
                self.postpone(JOINED);
            }
        } else if !self.note.has(ALL) {
            self.postpone(ALL);
        } else {
            let noted = self.note.read();
            for database in noted
                .lines()
                .filter_map(|line| line.strip_prefix(CHECKED_WITH)?.strip_prefix(BLOCKED))
            {
                self.postpone(database);
            }
        }
    }

    /// Runs `check` on another thread, for a caller that must not wait for a leader.
    pub(crate) fn check_soon(self: &Arc<Self>, database: &str, deadline: Instant) {
        if self.opened.lock().contains(database) {
            return;
        }
        // An index of go-dqlite can miss every row, so the caller's first queries would be wrong without this wait.
        if self.is_moving_from_go_dqlite() {
            return self.check(database, deadline.min(Instant::now() + SHORT));
        }
        let (checks, database) = (Arc::clone(self), database.to_owned());
        // If no thread can start, the next session checks the database.
        let _ = sys::spawn("dqlite-indexes", move || checks.check(&database, deadline));
    }

    fn is_moving_from_go_dqlite(&self) -> bool {
        self.note.has(FROM_GO_DQLITE) && !self.note.has(ALL)
    }

    /// Checks a newly opened database. The background thread takes over if that takes long or must wait for other members.
    pub(crate) fn check(self: &Arc<Self>, database: &str, deadline: Instant) {
        if !is_new(&mut self.opened.lock(), database) {
            return;
        }
        match self.needs_check(database, deadline) {
            Ok(true) if !self.attempt(database, deadline.min(Instant::now() + SHORT)) => self.postpone(database),
            Ok(_) => {}
            // The next call that opens the database tries again.
            Err(_) => drop(self.opened.lock().remove(database)),
        }
    }

    fn postpone(self: &Arc<Self>, database: &str) {
        let (checks, mut postponed) = (Arc::clone(self), self.postponed.lock());
        // Without a thread the next start checks it.
        if !postponed.is_empty() || sys::spawn("dqlite-indexes", move || checks.run_postponed()).is_ok() {
            postponed.push_back(database.to_owned());
        }
    }

    fn run_postponed(self: &Arc<Self>) {
        let mut next = self.postponed.lock().front().cloned();
        while let Some(database) = next {
            let is_done = self.attempt(&database, Instant::now() + LONG);
            if !is_done && self.wake.pause(SHORT).is_err() {
                return;
            }
            let mut postponed = self.postponed.lock();
            postponed.pop_front();
            postponed.extend((!is_done).then_some(database));
            next = postponed.front().cloned();
        }
    }

    /// Returns false if another attempt is needed.
    fn attempt(self: &Arc<Self>, database: &str, deadline: Instant) -> bool {
        let done = self.wake.call(|call| {
            let connector = self.connector.for_call(call);
            let is_mixed = || has_go_dqlite_member(&connector, deadline);
            match database {
                JOINED if is_mixed()? => {
                    // The members that run go-dqlite may be removed instead of upgraded, so this evidence has to be recorded now.
                    let _ = fs::remove_file(&self.note.0);
                    self.note.add_durably(FROM_GO_DQLITE);
                    self.postpone(ALL);
                    Ok(true)
                }
                JOINED => Ok(true),
                _ if self.note.has(database) => Ok(true),
                _ if is_mixed()? => Ok(false),
                ALL => self.rebuild_all(&connector),
                _ => self.rebuild(database, deadline).map(|()| true),
            }
        });
        done.unwrap_or(false)
    }

    /// Returns false if a database needs another attempt.
    fn rebuild_all(&self, connector: &Connector) -> Result<bool> {
        let mut is_done = true;
        for name in self.databases(connector, Instant::now() + SHORT)? {
            let deadline = Instant::now() + LONG;
            is_done &= match self.needs_check(&name, deadline) {
                Ok(needs_check) => !needs_check || self.rebuild(&name, deadline).is_ok(),
                Err(error) => is_permanent(&error),
            };
        }
        if is_done {
            self.note.add(ALL);
        }
        Ok(is_done)
    }

    /// Lists the databases. A new leader knows all of them only when it has applied its log.
    fn databases(&self, connector: &Connector, deadline: Instant) -> Result<Vec<String>> {
        let ((mut leader, _), mut end) = (connector.leader(deadline)?, None);
        while Instant::now() < deadline
            && let Response::Status(status) = leader.call(&Request::Status, deadline).map_err(Broken::into_error)?
        {
            if status.applied_index >= *end.get_or_insert(status.last_index) {
                return Ok(status
                    .databases
                    .iter()
                    .map(|it| String::from_utf8_lossy(it.0).into_owned())
                    .collect());
            }
            self.wake.pause(Duration::from_millis(100))?;
        }
        Err(Error::new(Kind::Timeout, "the leader has not listed its databases"))
    }

    fn session(&self, database: &str) -> Result<Session> {
        let connector = Arc::clone(&self.connector);
        Ok(Session::new(connector, database.to_owned(), self.wake.child()?))
    }

    /// Returns true if an earlier release or go-dqlite may have computed index entries of the database. Those of a program's own
    /// SQLite must stay as they are, because that program would find rebuilt ones damaged.
    fn needs_check(&self, database: &str, deadline: Instant) -> Result<bool> {
        if self.session(database)?.texts(INDEXES, deadline)?.is_empty() || self.note.has(database) {
            return Ok(false);
        }
        if self.is_moving_from_go_dqlite() {
            return Ok(true);
        }
        let version = self.last_writer(database, deadline.min(Instant::now() + SHORT))?;
        // During the upgrade, a new leader may have written to the database.
        Ok(version == EARLIER_SQLITE || (version > EARLIER_SQLITE && !self.note.has(ALL)))
    }

    /// Returns the version of SQLite in the database's header.
    fn last_writer(&self, database: &str, deadline: Instant) -> Result<u32> {
        let mut session = PagedSession::new(Arc::clone(&self.connector), database, &Arc::default())?;
        let (mut position, mut version) = (Position::default(), 0);
        session.version(position, &mut |_, update| position = update.position, deadline)?;
        let mut take = |pages: &[Page]| version = pages.first().map_or(0, |page| Field::SqliteVersion.get(page));
        session.fetch(position, 1, 1, &mut take, deadline)?;
        Ok(version)
    }

    fn rebuild(&self, database: &str, deadline: Instant) -> Result<()> {
        match reindex::repair(&mut self.session(database)?, deadline)? {
            Outcome::Done => self.note.add(database),
            Outcome::Blocked => self.note.add(&format!("{BLOCKED}{database}")),
        }
        Ok(())
    }
}

/// The path of the file `NOTE`.
struct Note(PathBuf);

impl Note {
    fn has(&self, name: &str) -> bool {
        self.read()
            .lines()
            .any(|line| line.strip_prefix(CHECKED_WITH) == Some(name))
    }

    /// Returns no lines if the checksum is wrong, because a corrupted name could match an unchecked database.
    fn read(&self) -> String {
        let text = fs::read_to_string(&self.0).unwrap_or_default();
        let names = &text[..text.trim_end().rfind('\n').map_or(0, |at| at + 1)];
        if with_checksum(names) == text { names } else { "" }.to_owned()
    }

    /// A failed or overwritten record only causes another check after a restart.
    fn add(&self, name: &str) {
        let _ = self.write(name);
    }

    /// Like `add`, but syncs the file. Use it for evidence that a later start cannot find again.
    fn add_durably(&self, name: &str) {
        if let Err(error) = self.write(name).and_then(|file| file.sync_all()) {
            log::warn(format_args!(
                "cannot write {}: {error}. Indexes may stay out of date: run REINDEX when no member runs go-dqlite any more",
                self.0.display()
            ));
        }
    }

    fn write(&self, name: &str) -> io::Result<fs::File> {
        static WRITING: PerProcess<Mutex<()>> = PerProcess::new();
        let _alone = WRITING.get().lock();
        let mut options = fs::File::options();
        options.write(true).create(true).truncate(false);
        let mut file = options.mode(0o600).custom_flags(libc::O_NOFOLLOW).open(&self.0)?;
        if !self.has(name) {
            let text = with_checksum(&format!("{}{CHECKED_WITH}{name}\n", self.read()));
            file.write_all(text.as_bytes())?;
            // The file is truncated after the write, so that readers never find it empty.
            file.set_len(text.len() as u64)?;
        }
        Ok(file)
    }
}

/// Returns `names` followed by the line `crc/<hex>`.
fn with_checksum(names: &str) -> String {
    format!("{names}crc/{:08x}\n", checksum(names.as_bytes(), 0))
}
