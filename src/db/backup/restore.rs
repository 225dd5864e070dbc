//! Replaces the database with the pages of a SQLite file.
//!
//! A database with tables is replaced in one commit, unless the file is too large and the caller allows emptying the database
//! first. An empty database receives the pages in several commits (*parts*). Until the last commit these pages are on SQLite's
//! freelist (see `EmptyDatabase`), so other sessions never see a partly restored database.

use std::path::Path;
use std::time::{Duration, Instant};

use crate::client::{self, Connector, members};
use crate::db::backup::check::Checked;
use crate::db::backup::source::Source;
use crate::db::backup::staging::Staging;
use crate::db::backup::{Task, dump, file, is_damage};
use crate::db::session::Session;
use crate::db::sql::value::TOO_BIG;
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::memory;
use crate::pages::{EmptyDatabase, Field, LARGEST_COMMIT, LOCK_PAGE, PAGE_SIZE, Room, for_replication};

/// The minimum number of pages per commit (4 MiB) when a restore uses several commits. The value is small so that a node close to
/// its memory limit can still process the commit, which takes three times the commit's size in memory.
const PART: u32 = 1024;
/// Makes the commits of a restore grow: each commit adds at least 1/256 of the pages restored so far.
///
/// Each commit also rewrites SQLite's freelist, which takes one page per 1000 restored pages. If commits did not grow, that
/// overhead would dominate a large restore. With this divisor it stays at about a quarter of the pages that a commit adds.
const FILLED_PER_PAGE_OF_PART: u32 = 256;
/// SQLite's error code SQLITE_FULL.
const FULL: i32 = 13;
/// The maximum number of pages per request.
const REQUEST: u32 = 240;
/// The maximum number of attempts per commit. A commit is retried if a leader change interrupts it.
const ATTEMPTS: u32 = 5;
/// The amount by which each commit of a restore raises SQLite's schema version. Ordinary statements raise it by only 1. So if a
/// commit's response is lost, the schema version shows whether that commit succeeded.
const VERSION_STEP: u32 = dqlitepy_session_rules::replay::RESTORE_STEP;
/// The timeout for freeing the pages that a failed restore has already committed.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Restore<'a> {
    pub(crate) source: &'a Path,
    /// Whether a database with tables may be replaced.
    pub(crate) replace: bool,
    /// Whether the restore may begin by deleting the existing tables. It does so only if the file is too large for one commit.
    pub(crate) may_empty_first: bool,
    /// The path for a backup of the existing database. The backup is written only if the database has tables.
    pub(crate) safety_copy: Option<&'a Path>,
}

/// The state of the database to be replaced, read under the write lock.
#[derive(Clone, Copy)]
struct Target {
    schema_version: u32,
    has_tables: bool,
    /// The database's size in pages, or 0 if it is too damaged to tell.
    size: u32,
    user_version: u32,
    application_id: u32,
}

/// The state of the database after one of a restore's commits: it holds the first `filled` pages of the backup file, and its
/// schema version is `schema_version`.
#[derive(Clone, Copy)]
struct Part {
    filled: u32,
    schema_version: u32,
}

/// The progress of a restore.
#[derive(Default)]
struct State {
    committed: Option<Part>,
    /// A commit with an unknown outcome, because its answer was lost.
    undecided: Option<Part>,
    has_safety_copy: bool,
}

impl Restore<'_> {
    pub(super) fn run(&self, task: &mut Task<'_>) -> Result<()> {
        let unchanged = |error: Error| error.with("nothing was changed");
        self.check_arguments().map_err(unchanged)?;
        let source = Source::open(self.source, &mut task.watch);
        let source = source.map_err(|error| unchanged(error.at(format!("restoring {}", self.source.display()))))?;
        if !leader_takes_pages(task, &source.checked).map_err(unchanged)? {
            return self.by_rows(task, &source);
        }
        let mut state = State::default();
        if let Err(error) = self.by_pages(task, &source, &mut state) {
            drop(source);
            return Err(self.undo(task, error, &state));
        }
        // There is nothing left to cancel.
        let _ = task.watch.at(bytes(source.pages), bytes(source.pages));
        Ok(())
    }

    fn check_arguments(&self) -> Result<()> {
        match self.safety_copy {
            Some(copy) if copy.symlink_metadata().is_ok() => Err(Error::invalid(format!(
                "{} exists, and a safety copy never replaces a file: choose another name",
                copy.display()
            ))),
            None if self.may_empty_first => Err(Error::invalid("a database is emptied first only with a safety copy")),
            _ => Ok(()),
        }
    }

    /// Checks that the database may be replaced by a file of `size` pages. If the database has tables and `safety_copy` is set,
    /// writes a backup to that path. Returns true if the restore may use several commits.
    ///
    /// `pages` is the number of pages that the restore would write in a single commit. The caller must hold the write lock.
    fn prepare(&self, task: &mut Task<'_>, target: Target, size: u32, pages: u32) -> Result<bool> {
        let growth = bytes(size.saturating_sub(target.size));
        let room = match task.own.leader.keeps_receipts() && pages > PART {
            true => client::room(task.own.connector(), task.deadline())?,
            false => Room::UNLIMITED,
        };
        let largest = match room.takes_large {
            true => u64::MAX,
            false => bytes(LARGEST_COMMIT).min(room.transaction.saturating_sub(growth) / 3),
        };
        let (is_large, database) = (bytes(pages) > largest, task.own.database());
        if target.has_tables && !self.replace {
            return Err(Error::misuse(format!(
                "the database {database:?} is not empty: restore into another one, or ask to replace it"
            )));
        }
        if growth > room.growth {
            let message = format!(
                "database or disk is full: the file adds {} MiB to {database:?}, and the memory limit of a member leaves {} MiB. \
                 Raise the limit, or use file mode (--storage file)",
                growth.div_ceil(1 << 20),
                room.growth >> 20
            );
            return Err(Error::sql(FULL, message));
        }
        if !target.has_tables {
            return Ok(true);
        }
        if is_large && !self.may_empty_first {
            let message = format!(
                "replacing {database:?} takes a commit of {} MiB, and the limit is {} MiB: restore into a new database or \
                 cluster, allow this one to be emptied first, or use file mode (--storage file) on every member",
                bytes(pages).div_ceil(1 << 20),
                largest >> 20
            );
            return Err(Error::sql(TOO_BIG, message));
        }
        if let Some(copy) = self.safety_copy {
            task.on_second_connection(|task| dump::safety_copy(task, copy))?;
        }
        Ok(is_large)
    }

    fn by_rows(&self, task: &mut Task<'_>, source: &Source) -> Result<()> {
        if let Checked::PagesOnly(reason) = &source.checked {
            return Err(reason
                .clone()
                .with("restoring this file needs libdqlitepy on the leader; nothing was changed"));
        }
        file::replace(task, &source.file, |task| {
            let target = Target::read(task)?;
            // go-dqlite overwrites the pages that it frees, so they are part of the transaction.
            let old_pages = if target.has_tables { target.size } else { 0 };
            let pages = source.pages.saturating_add(old_pages);
            Ok(self.prepare(task, target, source.pages, pages)? && pages > LARGEST_COMMIT)
        })
    }

    fn by_pages(&self, task: &mut Task<'_>, source: &Source, state: &mut State) -> Result<()> {
        let mut attempts = 0;
        while state.committed.is_none_or(|part| part.filled < source.pages) {
            match self.next_commit(task, source, state) {
                Ok(()) => attempts = 0,
                Err(error) => {
                    attempts += 1;
                    if attempts == ATTEMPTS
                        || !matches!(error.kind(), Kind::Retry | Kind::Unknown | Kind::TransactionLost)
                    {
                        return Err(error);
                    }
                    task.own = task.own.sibling();
                }
            }
        }
        Ok(())
    }

    fn next_commit(&self, task: &mut Task<'_>, source: &Source, state: &mut State) -> Result<()> {
        // Unlike BEGIN IMMEDIATE, this waits for pending commits, behind which no pages can be replaced.
        task.exec("BEGIN EXCLUSIVE")?;
        let target = Target::read(task)?;
        let has_reached = |part: &Part| target.schema_version.wrapping_sub(part.schema_version) < VERSION_STEP;
        if let Some(part) = state.undecided.filter(has_reached) {
            (state.committed, state.undecided) = (Some(part), None);
            return task.exec("ROLLBACK").map(drop).or(Ok(()));
        }
        let (done, in_parts) = match state.committed {
            Some(part) if part.schema_version == target.schema_version => (part.filled, true),
            Some(_) => return Err(Error::misuse("another session changed the database during the restore")),
            None => {
                // Others may have written since an earlier attempt.
                if let Some(copy) = self.safety_copy.filter(|_| std::mem::take(&mut state.has_safety_copy)) {
                    let _ = std::fs::remove_file(copy);
                }
                let in_parts = self.prepare(task, target, source.pages, source.pages)?;
                state.has_safety_copy = target.has_tables && self.safety_copy.is_some();
                (1, in_parts)
            }
        };
        let part = Part {
            filled: source.pages.min(if in_parts {
                done.saturating_add(PART.max(done / FILLED_PER_PAGE_OF_PART))
            } else {
                u32::MAX
            }),
            schema_version: target.schema_version.wrapping_add(VERSION_STEP),
        };
        let committed = stage(task, source, target, done + 1, part)?.commit(task);
        match &committed {
            // This commit also rules out an earlier one that a former leader may still have.
            Ok(()) => (state.committed, state.undecided) = (Some(part), None),
            Err(error) if error.kind() == Kind::Unknown => state.undecided = Some(part),
            Err(_) => {}
        }
        committed
    }

    /// Undoes the commits of a restore that has failed, as far as possible. Returns the error to report.
    fn undo(&self, task: &mut Task<'_>, error: Error, state: &State) -> Error {
        let (Some(part), None) = (state.committed, state.undecided) else {
            return self.explain(error, state);
        };
        // The failed attempt may still have the write lock.
        task.own = task.own.sibling();
        if let Err(reason) = discard_parts(&task.own, part) {
            let advice = format!("the pages that were sent still use memory, and VACUUM frees them ({reason})");
            return self.explain(error, state).with(advice);
        }
        let Some(copy) = self.safety_copy.filter(|_| state.has_safety_copy) else {
            return self.explain(error, state);
        };
        let put_back = Restore {
            source: copy,
            replace: false,
            may_empty_first: false,
            safety_copy: None,
        };
        // After a cancellation the caller does not want to wait for a second restore.
        if error.kind() != Kind::Interrupted && put_back.run(task).is_ok() {
            return error.with("the file was not restored, and the former content was put back");
        }
        self.explain(error, state)
    }

    /// Adds the current state of the database to the error message.
    fn explain(&self, error: Error, state: &State) -> Error {
        let copy = self.safety_copy.filter(|_| state.has_safety_copy);
        let error = match (state.undecided, state.committed) {
            (None, None) => return error.with("nothing was changed"),
            (Some(_), _) => {
                Error::new(Kind::Unknown, error.message()).with("it is not known whether the file was restored")
            }
            (None, Some(_)) if copy.is_none() => return error.with("the file was not restored"),
            (None, Some(_)) => {
                Error::new(Kind::Unknown, error.message()).with("the database was emptied, and the file not restored")
            }
        };
        match copy {
            Some(copy) => error.with(format!("the former content is in {}", copy.display())),
            None => error,
        }
    }
}

impl Target {
    fn read(task: &mut Task<'_>) -> Result<Self> {
        let has_tables = match number(task, "SELECT count(*) FROM sqlite_schema") {
            Err(error) if is_damage(&error) => true,
            count => count? > 0,
        };
        let size = match number(task, "PRAGMA page_count") {
            Err(error) if is_damage(&error) => 0,
            size => size?,
        };
        let mut kept = |pragma| if has_tables { Ok(0) } else { number(task, pragma) };
        Ok(Self {
            user_version: kept("PRAGMA user_version")?,
            application_id: kept("PRAGMA application_id")?,
            schema_version: number(task, "PRAGMA schema_version")?,
            has_tables,
            size,
        })
    }
}

/// Frees the pages that a failed restore has committed. It does so by deleting the database, which has no tables at that point.
///
/// `part` describes the database after the restore's last commit. Fails if another session has changed the schema since that
/// commit.
fn discard_parts(session: &Session, part: Part) -> Result<()> {
    // A session of its own, because the restore's session may have been interrupted.
    let mut session = session.uninterrupted_sibling();
    let deadline = Instant::now() + DISCARD_TIMEOUT;
    let mut run = |sql: &str| session.texts(sql, deadline).map(|texts| texts.concat());
    run("BEGIN IMMEDIATE")?;
    if run("PRAGMA schema_version")? != (part.schema_version as i32).to_string() {
        return Err(Error::misuse("another session has changed the database"));
    }
    let fields = [
        ("user_version", run("PRAGMA user_version")?),
        ("application_id", run("PRAGMA application_id")?),
    ];
    run("PRAGMA delete_database")?;
    run("COMMIT")?;
    for (field, value) in fields.iter().filter(|(_, value)| value != "0") {
        run(&format!("PRAGMA {field} = {value}"))?;
    }
    Ok(())
}

/// Runs a query for a 32-bit header field. SQLite shows the field as signed, so the value is converted back to unsigned.
fn number(task: &mut Task<'_>, sql: &str) -> Result<u32> {
    let number = task.texts(sql)?.pop().and_then(|text| text.parse::<i64>().ok());
    number
        .map(|number| number as u32)
        .ok_or_else(|| Error::internal(format!("{sql} gave no number")))
}

fn bytes(pages: u32) -> u64 {
    u64::from(pages) * PAGE_SIZE as u64
}

/// Sends the pages for one commit of a restore to the leader: page 1, and the pages `next..=part.filled` of the backup file.
/// Returns the uncommitted transaction.
///
/// In every commit but the last, page 1 describes an empty database. Other sessions therefore never see a partly restored one.
fn stage(task: &mut Task<'_>, source: &Source, target: Target, mut next: u32, part: Part) -> Result<Staging> {
    let empty = (part.filled < source.pages).then(|| EmptyDatabase::new(part.filled));
    let mut first_page = [0; PAGE_SIZE];
    if let Some(empty) = &empty {
        first_page = empty.first_page(part.schema_version);
        Field::UserVersion.set(&mut first_page, target.user_version);
        Field::ApplicationId.set(&mut first_page, target.application_id);
    } else {
        source.read(1, &mut first_page)?;
        for_replication(&mut first_page, source.pages, part.schema_version);
    }
    let mut staging = Staging::begin(task)?;
    staging.add(task, 1, &first_page)?;
    let mut buffer = Vec::new();
    memory::reserve(&mut buffer, bytes(REQUEST) as usize, "pages")?;
    while next <= part.filled {
        task.watch.at(bytes(next - 1), bytes(source.pages))?;
        if next == LOCK_PAGE {
            next += 1;
            continue;
        }
        let end = if next < LOCK_PAGE { LOCK_PAGE - 1 } else { u32::MAX };
        let last = next.saturating_add(REQUEST - 1).min(part.filled).min(end);
        buffer.resize(bytes(last - next + 1) as usize, 0);
        source.read(next, &mut buffer)?;
        staging.add(task, next, &buffer)?;
        next = last + 1;
    }
    for (number, trunk) in empty.iter().flat_map(EmptyDatabase::trunks) {
        staging.add(task, number, &trunk)?;
    }
    Ok(staging)
}

/// Returns true if the leader accepts a backup in the form of pages.
///
/// If it does, but SQLite's integrity check could not run on the backup, the members are checked too. The call then fails if a
/// reachable member runs go-dqlite. Such a member could never restart, because it would
/// reject every Raft snapshot that contains the restored database.
fn leader_takes_pages(task: &mut Task<'_>, checked: &Checked) -> Result<bool> {
    task.catch_up()?;
    let (true, Checked::PagesOnly(reason)) = (task.own.leader.keeps_receipts(), checked) else {
        return Ok(task.own.leader.keeps_receipts());
    };
    match older_member(task.own.connector(), task.deadline())? {
        Some(address) => Err(Error::invalid(format!(
            "the member {address} runs go-dqlite, and could not start with this database ({reason}): \
             upgrade it first"
        ))),
        None => Ok(true),
    }
}

/// Returns the address of a reachable member that runs go-dqlite, if there is one.
pub(crate) fn older_member(connector: &Connector, deadline: Instant) -> Result<Option<String>> {
    let listed = members(&mut connector.leader(deadline)?.0, deadline)?;
    let mut addresses = listed.into_iter().map(|member| member.address);
    Ok(addresses.find(|address| {
        let dialled = connector.dial_member(address, Instant::now() + limits::PROBE);
        dialled.is_ok_and(|(_, node)| node.profile.is_none())
    }))
}
