//! Writes the database in small transactions, each of which succeeds only directly after the previous one.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use dqlitepy::{Connection as Session, ErrorKind, InterruptHandle, Node, OptionalExtension, Value, params};
use dqlitepy_base::failure::{Cause, Failure, Result};
use dqlitepy_folder::fence;

use crate::file::entry::{Entry, now};
use crate::file::hash::is_zero;
use crate::file::patch::{CHUNK, Patch};
use crate::ordering::gate::{Gate, PATIENCE};
use crate::stored::batch::{self, Call, Procedures};
use crate::stored::chunks;
use crate::stored::room::{self, COLLECTED, Unfinished};
use crate::stored::store::{self, COLUMNS, DISCARD_UNPUBLISHED, Position, State, open_session, value};

/// The patches of a round are in memory, and in one transaction.
const MOST_PATCHED: usize = 8 << 20;
pub(crate) const FULL: Cause = Cause::Library(ErrorKind::Sqlite(13));
/// How long a round waits for a full disk. Freed pages and the log give their room back only after two checkpoints.
const ROOM_RETURNS: Duration = Duration::from_secs(10);
const LARGEST_BATCH: usize = 1 << 20;
/// Other commits queue behind a batch, so its size follows the speed of the network.
const BATCH_TIME: Duration = Duration::from_millis(300);
/// About what a row takes in its table and indexes.
const ROW: usize = 200;
const NEXT_STAMP: &str = "UPDATE state SET stamp = ?1 WHERE stamp = ?2";
const REQUIRE_STATE: &str =
    "SELECT RAISE(ABORT, 'unexpected state') WHERE NOT EXISTS (SELECT 1 FROM state WHERE stamp = ?1 AND head = ?2)";
static INSERT_ENTRY: LazyLock<String> = LazyLock::new(|| {
    format!(
        "INSERT INTO entries({COLUMNS}, created, deleted) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, \
         coalesce((SELECT created FROM entries WHERE path = ?1 AND deleted IS NULL), ?10), CASE WHEN ?11 THEN ?10 END)"
    )
});

type Body<'a> = &'a dyn Fn(&Session) -> dqlitepy::Result<()>;

pub(crate) struct Writer {
    pub(crate) session: Session,
    procedures: Procedures,
    gate: Arc<Gate>,
    pub(crate) fence: String,
    /// The state after the last transaction.
    pub(crate) state: State,
    /// The stamp of the present transaction. None is used twice, because a failed one may still be on its way.
    stamp: i64,
    pub(crate) last_content: i64,
    unfinished: Unfinished,
    /// About how many bytes were sent in all.
    pub(crate) sent: u64,
    /// A wait for room was in vain, so rounds fail without another one.
    pub(crate) is_full: bool,
    /// The total time of those waits.
    pub(crate) waited: Duration,
    chunks: Vec<Call>,
    /// By their contents. Readers would see them at once, so they wait for the transaction that publishes.
    pub(crate) patches: BTreeMap<i64, Patch>,
    /// The rows that were added since `keep_pace` last freed as many.
    debt: usize,
    entries: Vec<Call>,
    bytes: usize,
    batch: usize,
    /// A round has ended without publishing its entries.
    has_leftovers: bool,
}

impl Writer {
    /// Shuts earlier writers out, migrates format 1, and returns the state that they have left. An empty `fence` is for the first
    /// start, and fails once the first start is over.
    pub(crate) fn claim(node: &Node, gate: &Arc<Gate>, fence: &str) -> Result<(Self, State)> {
        let (mut session, procedures) = (open_session(node)?, Procedures::new(open_session(node)?));
        let mut migrates = false;
        let claimed = session.run_transaction(|session| {
            fence::require(session, fence)?;
            let before = store::state(session)?;
            let sql = "UPDATE state SET stamp = random(), writer = random(), claims = claims + 1, problem = NULL \
                       WHERE ? OR NOT is_settled";
            migrates = session.execute(sql, params![!fence.is_empty()])? > 0 && !before.is_mutable;
            if migrates {
                session.execute_batch(store::MIGRATION)?;
            }
            Ok((before, store::state(session)?))
        });
        let (before, state) = claimed.map_err(|error| match Failure::from(error) {
            error if migrates && error.cause == FULL => no_room_to_migrate(&error),
            error => error,
        })?;
        if before.claims == state.claims {
            return Err(superseded());
        }
        gate.is_superseded.store(false, Ordering::SeqCst);
        let writer = Self {
            session,
            procedures,
            gate: Arc::clone(gate),
            fence: fence.to_owned(),
            state,
            stamp: state.stamp,
            last_content: state.claims << 36,
            unfinished: Unfinished {
                background: None,
                after: state.claims << 36,
            },
            sent: 0,
            is_full: false,
            waited: Duration::ZERO,
            chunks: Vec::new(),
            patches: BTreeMap::new(),
            debt: 0,
            entries: Vec::new(),
            bytes: 0,
            batch: CHUNK,
            has_leftovers: true,
        };
        Ok((writer, before))
    }

    /// Declares that no round is running, so that `collect` may free all contents without an entry but this one.
    pub(crate) fn finish_all_but(&mut self, background: Option<i64>) {
        self.unfinished = Unfinished {
            background,
            after: self.last_content,
        };
    }

    pub(crate) fn interrupt_handles(&self) -> Vec<InterruptHandle> {
        [&self.session, &self.procedures.session]
            .map(Session::get_interrupt_handle)
            .into()
    }

    pub(crate) fn new_content(&mut self) -> i64 {
        self.last_content += 1;
        self.last_content
    }

    /// Returns whether a content has exactly this size. Another path, or an abandoned upload, may have continued it.
    pub(crate) fn ends_at(&mut self, content: i64, size: i64) -> Result<bool> {
        self.flush_content(content)?;
        let sql = "SELECT start + length(data) + zeros FROM chunks WHERE content = ? ORDER BY start DESC LIMIT 1";
        Ok(value(&self.session, sql, params![content]).optional()? == Some(size))
    }

    /// Returns up to a megabyte of a content, without its pending patch.
    pub(crate) fn read(&mut self, content: i64, part: Range<i64>) -> Result<Vec<u8>> {
        self.flush_content(content)?;
        let mut bytes = Vec::new();
        for mut chunk in chunks::read(&self.session, true, content, part.clone())? {
            bytes.append(&mut chunk.data);
            bytes.resize((chunk.range.end - part.start) as usize, 0);
        }
        Ok(bytes)
    }

    /// Returns where the stored zeros at the beginning of a part end, or an earlier offset.
    pub(crate) fn end_of_zeros(&mut self, content: i64, part: Range<i64>) -> Result<i64> {
        self.flush_content(content)?;
        let sql = "SELECT start + zeros FROM chunks WHERE content = ? AND start <= ? ORDER BY start DESC LIMIT 1";
        let end = value(&self.session, sql, params![content, part.start]);
        Ok(end.optional()?.unwrap_or(0).clamp(part.start, part.end))
    }

    fn flush_content(&mut self, content: i64) -> Result<()> {
        let is_pending = self.chunks.iter().any(|(_, row)| row[0] == Value::Integer(content));
        if is_pending { self.flush(false) } else { Ok(()) }
    }

    /// The rows that are written now have a version above the head of each reader.
    fn version(&self) -> i64 {
        self.state.position.head + 1
    }

    /// Adds a row beyond the published size of a content. Empty `data` stands for zeros.
    pub(crate) fn add_chunk(&mut self, content: i64, Range { start, end }: Range<i64>, data: Vec<u8>) -> Result<()> {
        let is_hole = is_zero(&data);
        let (data, zeros) = if is_hole { (Vec::new(), end - start) } else { (data, 0) };
        self.make_room(data.len())?;
        let mut row = vec![Value::Integer(content), Value::Integer(start), Value::Blob(data)];
        row.extend([zeros, self.version()].map(Value::Integer));
        self.chunks.push((chunks::INSERT, row));
        self.debt += 1;
        Ok(())
    }

    pub(crate) fn add_patch(&mut self, patch: Patch) {
        self.debt += patch.runs.len();
        self.sent += patch.bytes as u64;
        self.patches.insert(patch.result.id, patch);
    }

    pub(crate) fn room_for_patch(&self) -> usize {
        MOST_PATCHED.saturating_sub(self.patches.values().map(|patch| patch.bytes).sum())
    }

    pub(crate) fn add_entry(&mut self, path: &Path, entry: &Entry, is_deleted: bool) -> Result<()> {
        self.make_room(2 * path.as_os_str().len())?;
        let mut row = params![path.as_os_str().as_bytes()].to_vec();
        row.extend(entry.numbers().map(Value::Integer));
        row.extend_from_slice(params![entry.content.hash, now(), is_deleted]);
        self.entries.push((INSERT_ENTRY.as_str(), row));
        Ok(())
    }

    /// Frees what a discarded round has appended. Otherwise the next one would need the room for a second copy of those files.
    pub(crate) fn trim(&mut self) -> Result<()> {
        for content in room::overlong(&self.session)? {
            let deleted = Cell::new(COLLECTED);
            while deleted.take() == COLLECTED {
                self.write(&|session| room::trim(session, content).map(|rows| deleted.set(rows as usize)))?;
            }
        }
        Ok(())
    }

    fn make_room(&mut self, bytes: usize) -> Result<()> {
        if self.bytes >= self.batch {
            let began = Instant::now();
            self.flush(false)?;
            let fitting = self.batch as f64 * BATCH_TIME.div_duration_f64(began.elapsed());
            self.batch = (fitting as usize).clamp(CHUNK, LARGEST_BATCH.min(2 * self.batch));
        }
        self.bytes += bytes + ROW;
        Ok(())
    }

    /// Makes all added entries visible at once.
    pub(crate) fn publish(&mut self) -> Result<Position> {
        self.flush(true).map(|()| self.state.position)
    }

    /// Forgets what was added since the last publication.
    pub(crate) fn discard(&mut self) {
        self.patches.clear();
        self.finish_all_but(None);
        (self.chunks, self.entries, self.bytes, self.has_leftovers) = (Vec::new(), Vec::new(), 0, true);
    }

    fn flush(&mut self, publishes: bool) -> Result<()> {
        self.sent += std::mem::take(&mut self.bytes) as u64;
        let head = self.state.position.head + self.entries.len() as i64;
        let mut calls: Vec<Call> = self.chunks.drain(..).chain(self.entries.drain(..)).collect();
        if publishes {
            calls.extend(chunks::patching(
                std::mem::take(&mut self.patches).into_values(),
                self.version(),
            ));
            calls.extend(store::publishing());
        }
        let mut is_single = publishes && !self.has_leftovers && !self.fence.is_empty() && batch::is_small(&calls);
        self.retry_with_room(|writer| {
            if std::mem::take(&mut is_single) {
                match writer.commit_in_one_request(&calls, head) {
                    // The transaction tells a wrong guess from a lost connection, another writer and a refusal.
                    Err(error) if !error.is_transient() && error.cause != Cause::Interrupted => {}
                    done => return done,
                }
            }
            match writer.commit(&|session| batch::run(session, &calls)) {
                Err(error) if error.cause == FULL && publishes => writer.publish_and_free(&calls),
                done => done,
            }
        })?;
        self.is_full &= !publishes;
        Ok(())
    }

    /// Frees deleted content in the transaction that publishes a round, because a full disk admits only one that frees pages.
    ///
    /// Deletions must never be stored ahead of their round: its other files may have the only copy of the deleted data.
    fn publish_and_free(&mut self, calls: &[Call]) -> Result<State> {
        let except = self.unfinished;
        self.commit(&|session| {
            batch::run(session, calls)?;
            let mut deleted = room::deleted(session)?;
            deleted.sort_by_key(|it| Reverse(it.size));
            let largest: Vec<_> = deleted.iter().take(COLLECTED).map(|it| it.content).collect();
            room::release(session, &largest)?;
            room::collect(session, except)
        })
    }

    /// Fails for a full disk only when nothing is left to free. The round continues, so the mount keeps its writers waiting.
    fn retry_with_room(&mut self, mut attempt: impl FnMut(&mut Self) -> Result<State>) -> Result<()> {
        const PAUSE: Duration = Duration::from_millis(100);
        let mut since = None;
        loop {
            let began = Instant::now();
            let error = match self.retry(&mut attempt) {
                Err(error) if error.cause == FULL => error,
                done => return done,
            };
            match self.free_all() {
                Ok(true) => (since, self.is_full) = (None, false),
                Err(error) if error.cause != FULL => return Err(error),
                _ if self.is_full || since.get_or_insert_with(Instant::now).elapsed() >= ROOM_RETURNS => {
                    self.is_full = true;
                    return Err(error);
                }
                _ => std::thread::sleep(PAUSE),
            }
            self.waited += began.elapsed();
        }
    }

    /// Frees all deleted content, also if a backup may need it, or else the free pages. Returns false if there was neither.
    pub(crate) fn free_all(&mut self) -> Result<bool> {
        let contents: Vec<_> = room::deleted(&self.session)?.iter().map(|it| it.content).collect();
        let (mut batches, mut has_freed) = (contents.chunks(COLLECTED), false);
        while self.collect(batches.next().unwrap_or_default())? {
            has_freed = true;
        }
        let pages = room::pages(&self.session)?;
        if has_freed || !pages.can_shrink {
            return Ok(has_freed);
        }
        for _ in (0..pages.free).step_by(room::STEP as usize) {
            self.write(&room::shrink)?;
        }
        Ok(pages.free > 0)
    }

    /// Reading the new state would take a second request. So the caller guesses the head, and a wrong guess changes nothing.
    fn commit_in_one_request(&mut self, calls: &[Call], head: i64) -> Result<State> {
        let (mut state, next) = (self.state, self.stamp);
        let before = [
            (REQUIRE_STATE, params![state.stamp, state.position.head].to_vec()),
            (NEXT_STAMP, params![next, state.stamp].to_vec()),
            (fence::REQUIRE, params![self.fence].to_vec()),
        ];
        let after = [(REQUIRE_STATE, params![next, head].to_vec())];
        self.procedures.commit(&[&before[..], calls, &after[..]].concat())?;
        if head != state.position.head {
            (state.position.head, state.position.stamp) = (head, next);
        }
        Ok(State { stamp: next, ..state })
    }

    /// Forgets the files that were deleted longer ago than `keep`.
    pub(crate) fn prune(&mut self, keep: Duration) -> Result<()> {
        let (sql, pruned) = (
            "SELECT coalesce(max(head), 0) FROM rounds WHERE time <= ?",
            self.state.pruned,
        );
        let head: i64 = value(&self.session, sql, params![now() - keep.as_nanos() as i64])?;
        if head <= pruned {
            return Ok(());
        }
        self.write(&|session| {
            session.execute(
                "DELETE FROM entries WHERE id > ? AND id <= ? AND deleted NOTNULL",
                params![pruned, head],
            )?;
            session.execute("DELETE FROM rounds WHERE head < ?", params![head])?;
            session.execute("UPDATE state SET pruned = ?", params![head]).map(drop)
        })
    }

    /// Frees up to twice as many rows as were added, so that a busy program cannot outrun `collect`.
    pub(crate) fn keep_pace(&mut self) {
        if self.debt >= COLLECTED {
            let mut calls = 0..2 * std::mem::take(&mut self.debt) / COLLECTED;
            while calls.next().is_some() && self.collect(&[]).unwrap_or(false) {}
        }
    }

    /// Releases these deleted contents, and frees some chunks that no entry needs. Returns false if there was nothing to do.
    pub(crate) fn collect(&mut self, released: &[i64]) -> Result<bool> {
        let except = self.unfinished;
        if released.is_empty() && !room::has_unused(&self.session, except)? {
            return Ok(false);
        }
        // Both in one transaction, because a full disk admits only one that frees pages.
        self.write(&|session| room::release(session, released).and_then(|()| room::collect(session, except)))?;
        Ok(true)
    }

    /// Notices if somebody else has written or deleted the database.
    pub(crate) fn check(&self) -> Result<()> {
        if store::format(&self.session)?.is_none() || store::state(&self.session)?.stamp != self.state.stamp {
            self.gate.is_superseded.store(true, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Commits `body` exactly once, however long the cluster lacks a leader.
    pub(crate) fn write(&mut self, body: Body<'_>) -> Result<()> {
        self.retry(|writer| writer.commit(body))
    }

    /// Like `write`, for a single statement.
    pub(crate) fn execute(&mut self, sql: &str, values: &[Value]) -> Result<()> {
        self.write(&|session| session.execute(sql, values).map(drop))
    }

    /// Returns the state after the transaction. Leaves `body` out if the stamp has changed, as by an earlier attempt.
    fn commit(&mut self, body: Body<'_>) -> Result<State> {
        Ok(self.session.run_transaction(|session| {
            fence::require(session, &self.fence)?;
            if session.execute(NEXT_STAMP, params![self.stamp, self.state.stamp])? == 1 {
                if self.has_leftovers {
                    session.execute(DISCARD_UNPUBLISHED, &[])?;
                }
                body(session)?;
            }
            store::state(session)
        })?)
    }

    fn retry(&mut self, mut attempt: impl FnMut(&mut Self) -> Result<State>) -> Result<()> {
        let began = Instant::now();
        self.stamp = self.stamp.wrapping_add(1);
        while !self.gate.must_end() {
            match attempt(self) {
                Ok(state) if state.stamp == self.stamp => {
                    (self.state, self.has_leftovers) = (state, false);
                    self.gate.order.update(|turns| turns.set_stuck(false));
                    self.gate.note_leader();
                    return Ok(());
                }
                Ok(_) => {
                    self.gate.is_superseded.store(true, Ordering::SeqCst);
                    return Err(superseded());
                }
                Err(error) if !error.is_transient() => return Err(error),
                Err(error) if began.elapsed() > PATIENCE => {
                    self.gate.order.update(|turns| turns.set_stuck(true));
                    self.gate
                        .answer(self.gate.ticket().0, Some(format!("files cannot be stored: {error}")));
                }
                Err(_) => {}
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Err(Failure::interrupted())
    }
}

fn superseded() -> Failure {
    Failure::with_cause(Cause::Retry, "another host or a restore has changed the stored files")
}

fn no_room_to_migrate(error: &Failure) -> Failure {
    let message = format!(
        "the program cannot start, because the stored files need a migration to format 2: {error}. What to do: make room \
         on the disks of the data directories. The files are unchanged"
    );
    Failure::with_cause(FULL, message)
}
