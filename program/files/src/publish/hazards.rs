//! Follows the files that change without a closing event: decides which of them a commit waits for, and reports those that
//! the watcher cannot copy safely.
//!
//! The kernel reports a close only when the last process lets go of a descriptor, so a forked child hides it. A commit
//! therefore waits for each written file, unless the descriptors that write it are all still open.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use dqlitepy::{Connection as Session, Result, params};

use crate::local::replica::Replica;
use crate::local::watcher::{Look, mark};
use crate::publish::holders::{Holder, holders, mapped_files};
use crate::publish::suspects::Suspects;
use crate::publish::writer::Writer;
use crate::stored::store::{rows, value};

pub const UNSAFE_REMEDY: &str = "Use --mount on all hosts, or leave such files out with --except.";
/// An open file is unsafe if it has changed so many more times without growing than it has grown.
const OVERWRITES: u32 = 3;
/// How long the changes of a file are remembered if no process is known to hold it.
const MEMORY: Duration = Duration::from_secs(600);
/// The shortest pause between two searches for mappings, and the pause as a multiple of a search's duration.
const SEARCH_EVERY: Duration = Duration::from_secs(5);
const SEARCH_REST: u32 = 200;

#[derive(Default)]
struct Unclosed {
    holders: Vec<Holder>,
    /// The size and the time at the last look.
    stamp: (u64, Option<SystemTime>),
    has_grown: bool,
    overwrites: u32,
    /// It may have changes that are neither stored nor part of the next round.
    is_pending: bool,
}

impl Unclosed {
    fn is_unsafe(&self) -> bool {
        self.overwrites >= OVERWRITES
    }

    fn note(&mut self, found: &Metadata) {
        let before = std::mem::replace(&mut self.stamp, (found.len(), found.modified().ok()));
        if before != self.stamp && !self.is_unsafe() {
            self.has_grown = before.0 < found.len();
            self.overwrites = self
                .overwrites
                .saturating_add_signed(if self.has_grown { -1 } else { 1 });
        }
    }

    /// Returns the highest offset among the holders, if there are any and none has closed the file.
    fn held_at(&self) -> Option<u64> {
        let offsets: Option<Vec<_>> = self.holders.iter().map(Holder::offset).collect();
        offsets?.into_iter().max()
    }

    /// Returns true for a file like a log, which no commit should have to read.
    fn is_being_written(&self) -> bool {
        self.held_at()
            .is_some_and(|offset| self.is_unsafe() || (self.has_grown && offset >= self.stamp.0))
    }
}

#[derive(Default)]
pub(crate) struct Hazards {
    pub(crate) suspects: Suspects,
    unclosed: BTreeMap<PathBuf, Unclosed>,
    mapped: BTreeSet<PathBuf>,
    next_search: Option<Instant>,
    /// The sentences about unsafe files that are in the database.
    reported: BTreeMap<PathBuf, String>,
}

impl Hazards {
    /// Returns false if a commit has to ask, although there is no event.
    pub(crate) fn are_absent(&self, replica: &Replica) -> bool {
        replica.watcher.sees_all()
            && !replica.watcher.written.values().any(|is_new| *is_new)
            && !self.unclosed.values().any(|file| file.is_pending)
    }

    /// Adds what may have been closed without an event to the watcher's changed paths.
    pub(crate) fn look(&mut self, replica: &mut Replica, is_awaited: bool) {
        replica.watcher.rescan();
        let mut earlier = std::mem::take(&mut self.unclosed);
        let (mut doubtful, mut wanted) = (Vec::new(), Vec::new());
        for (path, is_new) in std::mem::take(&mut replica.watcher.written) {
            let Some((_, found)) = replica.find(&path).ok().flatten().filter(|_| replica.covers(&path)) else {
                continue;
            };
            let mut file = earlier.remove(&path).unwrap_or_default();
            file.note(&found);
            let is_stored = replica.index.get(&path).is_some_and(|known| known.is_unchanged(&found));
            file.is_pending = is_new || (file.is_pending && !is_stored);
            if ((is_awaited && file.is_pending) || file.is_unsafe()) && !file.is_being_written() {
                wanted.push((replica.selection.root.join(&path), found.ino()));
                doubtful.push((path, file));
            } else if file.is_pending
                || file.stamp.1.and_then(|time| time.elapsed().ok()) < Some(MEMORY)
                || file.held_at().is_some()
            {
                self.unclosed.insert(path, file);
            }
        }
        // The search precedes the round, so that any close is either before the round's read or noticed later.
        for ((path, mut file), holders) in doubtful.into_iter().zip(holders(&wanted)) {
            mark(&mut replica.watcher.changed, path.clone(), Look::Content);
            if !holders.is_empty() {
                (file.holders, file.is_pending, file.has_grown) = (holders, false, false);
                self.unclosed.insert(path, file);
            }
        }
        replica.watcher.written = self.unclosed.keys().map(|path| (path.clone(), false)).collect();
    }

    /// Tells the log, the metric and the database of the unsafe files. After a failure the next call repeats that.
    pub(crate) fn report(&mut self, replica: &Replica, writer: &mut Writer) {
        if !replica.is_ordered() {
            self.search_mappings(replica);
        }
        let journals = self.unclosed.keys().filter(|path| is_journal(replica, path));
        let overwritten = self.unclosed.iter().filter(|(_, file)| file.is_unsafe());
        let suspects = self
            .suspects
            .list(|path| replica.index.get(path).is_some(), Instant::now());
        let sentence =
            |path: &Path, reason| format!("{} {reason}, so a successor may get it damaged", replica.display(path));
        let sentences: BTreeMap<_, _> = suspects
            .into_iter()
            .chain(overwritten.map(|(path, _)| (path, "is overwritten while it is open")))
            .chain(journals.map(|path| (path, "is a store's journal whose syncs are not seen")))
            .chain(self.mapped.iter().map(|path| (path, "is written through a mapping")))
            .map(|(path, reason)| (path.clone(), sentence(path, reason)))
            .collect();
        replica.gate.unsafe_files.store(sentences.len(), Ordering::SeqCst);
        if sentences != self.reported && writer.write(&|session| record(session, &sentences)).is_ok() {
            for (_, sentence) in sentences.iter().filter(|(path, _)| !self.reported.contains_key(*path)) {
                log::warn!("{sentence}. What to do: {UNSAFE_REMEDY}");
            }
            self.reported = sentences;
        }
    }

    fn search_mappings(&mut self, replica: &Replica) {
        let began = Instant::now();
        if began < *self.next_search.get_or_insert(began + SEARCH_EVERY) {
            return;
        }
        self.mapped.clear();
        for (inode, name) in mapped_files() {
            let paths = replica.index.names_of(inode).filter(|path| path.ends_with(&name));
            self.mapped.extend(paths.map(|path| path.to_path_buf()));
        }
        self.next_search = Some(began + (began.elapsed() * SEARCH_REST).clamp(SEARCH_EVERY, 12 * SEARCH_EVERY));
    }
}

/// Recognizes the journals of Redis, LevelDB and RocksDB by their names, because their writes look like those of any log.
fn is_journal(replica: &Replica, path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_numbered = name.strip_suffix(".log").is_some_and(|it| it.parse::<u64>().is_ok());
    name.ends_with(".aof") || (is_numbered && replica.index.get(&path.with_file_name("CURRENT")).is_some())
}

fn record(session: &Session, sentences: &BTreeMap<PathBuf, String>) -> Result<()> {
    session.execute(
        "CREATE TABLE IF NOT EXISTS hazards(writer INTEGER NOT NULL, text TEXT NOT NULL)",
        &[],
    )?;
    session.execute("DELETE FROM hazards", &[])?;
    let rows = sentences.values().map(|text| params![text].to_vec());
    session
        .execute_many("INSERT INTO hazards SELECT writer, ? FROM state", rows)
        .map(drop)
}

/// Returns a sentence for each file that the active host cannot copy safely, from a session on `DATABASE`.
pub fn unsafe_files(session: &Session) -> Result<Vec<String>> {
    let exists = "SELECT count(*) > 0 FROM sqlite_schema WHERE name = 'hazards'";
    if !value::<bool>(session, exists, &[])? {
        return Ok(Vec::new());
    }
    let sql = "SELECT text FROM hazards JOIN state USING (writer)";
    rows(session, sql, &[], |row| row.get(0))
}
