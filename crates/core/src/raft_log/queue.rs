//! Orders raft's appends, truncations and snapshots. The owner calls `next_step` after each request and each result, until it
//! returns None.
//!
//! Requests begin in their order. An append gets its segment only when it is written, so a failure leaves nothing to undo. A status
//! is 0 or the owner's error code.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::mem::take;
use std::ops::Range;
// The model checks the invariants in an optimized build too.
#[cfg(test)]
use std::{assert as debug_assert, assert_eq as debug_assert_eq};

use super::disk::File;
use super::entries::{self, BATCH_HEADER, COMMAND, FIRST_BATCH, FLIPPED, FORMAT, LogEntry, PACKED_FORMAT};
use super::manifest::recorder::Recorder;
use super::packing::Packer;
use super::segments::{Job, Lane, OpenSegment};
use super::{first_index, tail};
use crate::store::is_intact;
use crate::variation::keeps;

/// The number of segments that are prepared ahead.
const SPARES: usize = 2;
/// dqlite reads no batch with more entries.
const MOST_ENTRIES: usize = 1 << 18;

const NOT_FINISHED: &str = "a log segment could not get its final name; start the node again, which finishes it";
const NOT_TRUNCATED: &str = "log entries that the leader does not have could not be removed (is the disk full, or does the process \
                             lack descriptors?); start the node again, which removes them";
const MISPLACED: &str = "a log entry does not follow the one before it; start the node again, and please report this";

/// The owner's request to append entries.
pub trait Append {
    fn entries(&self) -> impl Iterator<Item = LogEntry<'_>>;

    /// Returns true if the entries must not reach the disk. The request then ends like a failed write.
    fn is_refused(&self) -> bool {
        false
    }
}

pub enum Step {
    /// Call `fill` with a buffer of `size` bytes, write the filled part to `file` at `offset`, and call `write_ended`.
    Write { offset: usize, size: usize },
    /// Run the job, and pass it to `job_ended`.
    Run(Job),
    /// Nothing runs any more, and no file is open.
    Closed,
}

struct Waiting<A> {
    append: A,
    first: u64,
    count: usize,
    size: usize,
    /// The number of changes that were requested before it.
    changes: u64,
}

#[derive(Clone, Copy, PartialEq)]
enum Change {
    Truncate(u64),
    /// Stores the leader's snapshot with this index.
    Install(u64),
    /// Stores the node's own snapshot. Later appends do not wait for it.
    Snapshot,
}

struct Write {
    /// It holds so many of the first waiting appends.
    appends: usize,
    entries: usize,
    /// The place of its batch in the buffer.
    batch: Range<usize>,
    /// The bytes that packing has taken off the batch.
    saved: usize,
}

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Open,
    Closing,
    Closed,
}

pub struct Queue<A> {
    block_size: usize,
    segment_size: usize,
    phase: Phase,
    /// The index of the next entry that is requested, and of the next one that is written.
    next_index: u64,
    next_written: u64,

    waiting: VecDeque<Waiting<A>>,
    write: Option<Write>,
    ended: VecDeque<(A, i32)>,
    /// Whether the owner is still reporting refused appends. Raft's log in memory has their entries until then.
    is_refusing: bool,
    /// The owner copies `LogStore::refuses_commands` here. Entries other than commands are still written, because a new leader
    /// needs such an entry to serve reads.
    pub refuses_commands: bool,

    changes: VecDeque<Change>,
    begun_changes: u64,
    /// The change that has begun, and the number of segments that have to be finished before its job runs.
    change: Option<(Change, usize)>,
    /// The number of changes up to the last `Change::Install`.
    last_install: u64,

    current: Option<OpenSegment>,
    /// The bytes of the current segment's last block, which the next write repeats.
    last_block: Vec<u8>,
    /// Belongs to the current segment. None if segments are plain.
    packer: Option<Packer>,
    full: VecDeque<OpenSegment>,
    /// Whether one of the unfinished segments may hold a refused write, or may have lost its entries.
    has_remains: bool,
    spares: VecDeque<OpenSegment>,
    wants_spares: bool,
    /// Whether a job that may free disk space has ended since the last preparation began, and whether the next one waits for that.
    has_freed: bool,
    awaits_room: bool,
    counter: u64,
    is_running: [bool; 3],
    /// Whether the files are in a state that only a start can repair.
    has_failed: bool,
}

impl<A: Append> Queue<A> {
    /// Continues a log that has only closed segments. Writes are multiples of `block_size`, which is one of 512. `packs` is
    /// the result of `LogStore::choose_format`.
    pub fn new(next_index: u64, block_size: usize, segment_size: usize, packs: bool) -> Self {
        Self {
            block_size,
            segment_size,
            phase: Phase::Open,
            next_index,
            next_written: next_index,
            waiting: VecDeque::new(),
            write: None,
            ended: VecDeque::new(),
            is_refusing: false,
            refuses_commands: false,
            changes: VecDeque::new(),
            begun_changes: 0,
            change: None,
            last_install: 0,
            current: None,
            last_block: Vec::with_capacity(block_size),
            packer: packs.then(Packer::default),
            full: VecDeque::new(),
            has_remains: false,
            spares: VecDeque::new(),
            wants_spares: false,
            has_freed: false,
            awaits_room: false,
            counter: 0,
            is_running: [false; 3],
            has_failed: false,
        }
    }

    pub fn next_index(&self) -> u64 {
        self.next_index
    }

    /// Returns false if the next step cannot be a write.
    pub fn wants_to_write(&self) -> bool {
        self.write.is_none() && !self.waiting.is_empty()
    }

    pub fn append(&mut self, append: A) -> Result<(), ErrorKind> {
        if self.is_refusing || self.has_failed || self.phase != Phase::Open {
            return Err(ErrorKind::ResourceBusy);
        }
        let (count, size) = append
            .entries()
            .fold((0, 0), |(count, size), it| (count + 1, size + it.size()));
        let is_valid = |it: LogEntry<'_>| {
            it.data.len().is_multiple_of(8) && u32::try_from(it.data.len()).is_ok() && (1..=3).contains(&it.kind)
        };
        if !(1..=MOST_ENTRIES).contains(&count) || !append.entries().all(is_valid) {
            return Err(ErrorKind::InvalidInput);
        }
        if self.waiting.try_reserve(1).is_err() || self.ended.try_reserve(self.waiting.len() + 1).is_err() {
            return Err(ErrorKind::OutOfMemory);
        }
        let (first, changes) = (self.next_index, self.requested_changes());
        self.waiting.push_back(Waiting {
            append,
            first,
            count,
            size,
            changes,
        });
        self.next_index += count as u64;
        Ok(())
    }

    /// Removes the entries from `index` on.
    pub fn truncate(&mut self, index: u64) -> Result<(), &'static str> {
        if !(1..self.next_index).contains(&index) {
            return Err(MISPLACED);
        }
        self.changes.push_back(Change::Truncate(index));
        self.next_index = index;
        Ok(())
    }

    /// Requests a `Job::Snapshot`, one at a time. `replaces_log` marks the leader's snapshot.
    pub fn snapshot(&mut self, index: u64, replaces_log: bool) {
        self.changes.push_back(if replaces_log {
            Change::Install(index)
        } else {
            Change::Snapshot
        });
        if replaces_log {
            (self.next_index, self.last_install) = (index.saturating_add(1), self.requested_changes());
        }
    }

    /// Drops the requests that are not running. The appends among them end with the status `cancelled`.
    pub fn close(&mut self, cancelled: i32) {
        self.phase = Phase::Closing;
        self.changes.clear();
        self.change = None;
        self.refuse_waiting(cancelled);
    }

    /// Returns the next append to report to raft. After a result, call it until it returns None.
    pub fn take_ended(&mut self) -> Option<(A, i32)> {
        self.is_refusing &= !self.ended.is_empty();
        self.ended.pop_front()
    }

    fn requested_changes(&self) -> u64 {
        self.begun_changes + self.changes.len() as u64
    }

    /// Raft expects no entry to be stored behind one that has failed.
    fn refuse_waiting(&mut self, status: i32) {
        for refused in self
            .waiting
            .drain(self.write.as_ref().map_or(0, |write| write.appends)..)
        {
            if refused.changes >= self.last_install || !keeps("position_behind_snapshot") {
                self.next_index = self.next_index.min(refused.first);
            }
            self.ended.push_back((refused.append, status));
            self.is_refusing = true;
        }
    }

    /// States what holds between any two calls.
    fn assert_invariants(&self) {
        if let Some(it) = &self.current {
            debug_assert_eq!(
                it.first + it.entries,
                self.next_written,
                "the current segment ends the log"
            );
            debug_assert!(it.used <= it.original, "packing enlarges no segment");
            debug_assert!(
                self.packer.is_some() || it.used == it.original,
                "a plain segment saves nothing"
            );
            debug_assert_eq!(
                self.last_block.len(),
                it.used.max(FIRST_BATCH) % self.block_size,
                "a write repeats the last block"
            );
        }
        debug_assert!(
            self.write
                .as_ref()
                .is_none_or(|it| self.current.is_some() && (1..=self.waiting.len()).contains(&it.appends)),
            "a write keeps its segment and its appends"
        );
        debug_assert!(
            self.full
                .iter()
                .chain(&self.current)
                .chain(&self.spares)
                .is_sorted_by(|one, next| one.counter < next.counter),
            "segments are used in the order in which a start reads them"
        );
        debug_assert!(self.spares.iter().all(|it| it.used == 0), "spares are blank");
        debug_assert!(
            self.waiting.front().is_none_or(|it| it.changes >= self.begun_changes),
            "no change overtakes an append"
        );
    }

    pub fn next_step(&mut self) -> Option<Step> {
        self.assert_invariants();
        if self.write.is_none() && !self.has_failed {
            self.begin_change();
            if let Some(step) = self.begin_write() {
                return Some(step);
            }
        }
        if self.phase == Phase::Closing && self.write.is_none() {
            self.full.extend(self.current.take());
        }
        if let Some(job) = self.next_job() {
            debug_assert!(!self.is_running[job.lane() as usize], "a lane runs one job at a time");
            self.is_running[job.lane() as usize] = true;
            return Some(Step::Run(job));
        }
        (self.phase == Phase::Closing && self.write.is_none() && !self.is_running.contains(&true)).then(|| {
            self.phase = Phase::Closed;
            self.full.clear();
            Step::Closed
        })
    }

    fn begin_change(&mut self) {
        let is_next = self
            .waiting
            .front()
            .is_none_or(|first| first.changes > self.begun_changes);
        if is_next
            && self.change.is_none()
            && let Some(change) = self.changes.pop_front()
        {
            self.full.extend(self.current.take());
            self.change = Some((
                change,
                self.full.len() + usize::from(self.is_running[Lane::Finishing as usize]),
            ));
            self.begun_changes += 1;
            match change {
                Change::Truncate(index) => self.next_written = self.next_written.min(index),
                Change::Install(index) => self.next_written = index.saturating_add(1),
                Change::Snapshot => {}
            }
        }
    }

    /// Returns true if the append can be written to the current segment.
    fn fits(&self, waiting: &Waiting<A>) -> bool {
        let has_room = |it: &OpenSegment| it.original + BATCH_HEADER + waiting.size <= self.segment_size;
        waiting.changes == self.begun_changes && self.current.as_ref().is_some_and(has_room)
    }

    fn must_refuse(&self) -> bool {
        let has_command = |it: &Waiting<A>| it.append.entries().any(|entry| entry.kind == COMMAND);
        let is_refused = |it: &Waiting<A>| it.append.is_refused() || (self.refuses_commands && has_command(it));
        self.write.is_none() && self.waiting.iter().any(is_refused)
    }

    fn lacks_segment(&self) -> bool {
        self.write.is_none() && self.spares.is_empty() && self.waiting.front().is_some_and(|first| !self.fits(first))
    }

    /// Takes all appends that can be written now. They become one batch: a power loss could keep a second batch without the first,
    /// which would look like damage.
    fn begin_write(&mut self) -> Option<Step> {
        let first = self
            .waiting
            .front()
            .filter(|first| first.changes == self.begun_changes)?;
        let is_changing = self.change.is_some_and(|(change, _)| change != Change::Snapshot);
        if (is_changing && keeps("write_after_change")) || (self.has_remains && keeps("write_after_cut")) {
            return None;
        }
        if self.must_refuse() {
            return None;
        }
        let is_harmed = self.current.as_ref().is_some_and(|it| it.file.is_deleted_or_cut());
        if is_harmed || !self.fits(first) {
            self.spares.retain(|it| !it.file.is_deleted_or_cut());
            self.full.extend(self.current.take());
            if is_harmed {
                self.has_remains = true;
                return None;
            }
            self.current = Some(OpenSegment {
                first: self.next_written,
                ..self.spares.pop_front()?
            });
            self.wants_spares = true;
            self.last_block.clear();
            let format = if self.packer.is_some() { PACKED_FORMAT } else { FORMAT };
            self.last_block.extend(format.to_le_bytes());
            if let Some(packer) = self.packer.as_mut().filter(|_| keeps("empty_slots")) {
                packer.begin_segment();
            }
        }
        let start = self.last_block.len();
        let segment = self.current.as_ref()?;
        let (offset, original) = (segment.used.max(FIRST_BATCH) - start, segment.original.max(FIRST_BATCH));
        debug_assert!(offset.is_multiple_of(self.block_size), "a write begins at a block");
        let mut write = Write {
            appends: 0,
            entries: 0,
            batch: start..start + BATCH_HEADER,
            saved: 0,
        };
        for next in self
            .waiting
            .iter()
            .take_while(|next| next.changes == self.begun_changes)
        {
            let fits = original + write.batch.len() + next.size <= self.segment_size
                && write.entries + next.count <= MOST_ENTRIES;
            // An append that is larger than a segment makes its file grow.
            if !fits && write.appends > 0 {
                break;
            }
            write.appends += 1;
            write.entries += next.count;
            write.batch.end += next.size;
        }
        let size = write.batch.end.next_multiple_of(self.block_size);
        self.write = Some(write);
        Some(Step::Write { offset, size })
    }

    fn next_job(&mut self) -> Option<Job> {
        let is_free = |lane: Lane| !self.is_running[lane as usize];
        // After a failure the later segments stay open, because their final names would leave a gap.
        if is_free(Lane::Finishing) && !self.has_failed && !self.full.is_empty() {
            return Some(Job::Finish(self.full.pop_front()));
        }
        if let Some((change, 0)) = self.change.filter(|_| is_free(Lane::Changes) && !self.has_failed) {
            return Some(match change {
                Change::Truncate(index) => Job::Truncate(index),
                Change::Install(_) | Change::Snapshot => Job::Snapshot,
            });
        }
        if !is_free(Lane::Spares) {
            return None;
        }
        if self.phase != Phase::Open {
            return (!self.spares.is_empty()).then(|| Job::Discard(take(&mut self.spares).into()));
        }
        if self.must_refuse() {
            return Some(Job::Refuse);
        }
        ((self.wants_spares && self.spares.len() < SPARES) || (self.lacks_segment() && !self.awaits_room)).then(|| {
            self.has_freed = false;
            self.counter += 1;
            Job::Prepare(self.counter, Err(ErrorKind::Other))
        })
    }

    /// Returns the file for `Step::Write`.
    pub fn file(&self) -> Option<&dyn File> {
        self.current.as_ref().map(|segment| &*segment.file)
    }

    /// Encodes the bytes for `Step::Write`, once, and returns their number. After an error the node must not continue.
    pub fn fill(&mut self, buffer: &mut [u8]) -> Result<usize, &'static str> {
        let (write, segment) = self.write.as_mut().zip(self.current.as_ref()).ok_or(MISPLACED)?;
        if self.waiting[0].first != self.next_written {
            return Err(MISPLACED);
        }
        let appended = self.waiting.range(..write.appends).flat_map(|it| it.append.entries());
        let batch = &mut buffer[write.batch.clone()];
        if let Some(packer) = &mut self.packer {
            write.saved = batch.len() - packer.encode(appended, write.entries, batch)?;
            write.batch.end -= write.saved;
        } else {
            entries::encode(appended, write.entries, batch);
            // The copy has its checksum by now, so a bit that flips later is found too.
            if !entries::of_batches(batch).all(|it| it.kind != COMMAND || is_intact(it.data)) {
                return Err(FLIPPED);
            }
        }
        let size = write.batch.end.next_multiple_of(self.block_size);
        let (start, (used, padding)) = (write.batch.start, buffer[..size].split_at_mut(write.batch.end));
        padding.fill(0);
        used[..start].copy_from_slice(&self.last_block);
        match segment.used {
            0 => first_index::store(used, segment.first),
            _ => tail::store_count(used, start),
        }
        .ok_or(FLIPPED)?;
        debug_assert!(
            entries::header(&used[start..]).is_some_and(|it| (it.count, it.size) == (write.entries, write.batch.len())),
            "each write is one batch"
        );
        Ok(size)
    }

    /// `buffer` still has what `fill` has encoded.
    pub fn write_ended(&mut self, buffer: &[u8], status: i32, recorder: &Recorder) {
        let (Some(write), Some(segment)) = (self.write.take(), &mut self.current) else {
            return;
        };
        if status != 0 {
            // The write may be on the disk in part or in full. A start must not find it before later entries.
            self.has_remains = true;
            self.full.extend(self.current.take());
            return self.refuse_waiting(status);
        }
        let (begins_segment, end) = (segment.used == 0, write.batch.end);
        segment.used = segment.used.max(FIRST_BATCH) + write.batch.len();
        segment.original = segment.original.max(FIRST_BATCH) + write.batch.len() + write.saved;
        segment.entries += write.entries as u64;
        self.next_written += write.entries as u64;
        recorder.log_written(
            segment.counter,
            segment.first,
            self.next_written - 1,
            &buffer[write.batch],
            begins_segment,
        );
        self.last_block.clear();
        self.last_block
            .extend_from_slice(&buffer[end - end % self.block_size..end]);
        self.ended
            .extend(self.waiting.drain(..write.appends).map(|written| (written.append, 0)));
    }

    /// Returns an error if the node must not continue. Raft decides that itself after a snapshot.
    pub fn job_ended(&mut self, job: Job, status: i32) -> Result<(), &'static str> {
        debug_assert!(self.is_running[job.lane() as usize], "only a running job ends");
        self.is_running[job.lane() as usize] = false;
        if !matches!(job.lane(), Lane::Spares) {
            (self.has_freed, self.awaits_room) = (true, false);
        }
        match job {
            Job::Prepare(_, Ok(segment)) => self.spares.push_back(segment),
            Job::Prepare(_, Err(error)) => {
                self.wants_spares = false;
                // On a full disk a large deletion passes through the log only as fast as snapshots remove its segments.
                let is_full = error == ErrorKind::StorageFull;
                self.awaits_room = is_full && !self.has_freed && self.is_running.contains(&true);
                let tries_again = self.awaits_room || (is_full && self.has_freed);
                if self.lacks_segment() && !tries_again {
                    self.refuse_waiting(status);
                }
            }
            Job::Refuse if self.must_refuse() => self.refuse_waiting(status),
            // A start removes blank segments too.
            Job::Discard(_) | Job::Refuse => {}
            Job::Finish(_) if status != 0 => return self.fail(NOT_FINISHED),
            Job::Finish(_) => {
                self.has_remains &= !self.full.is_empty();
                self.change = self
                    .change
                    .map(|(change, unfinished)| (change, unfinished.saturating_sub(1)));
            }
            Job::Truncate(_) if status != 0 => return self.fail(NOT_TRUNCATED),
            Job::Truncate(_) | Job::Snapshot => {
                let change = self.change.take();
                self.has_failed |= status != 0 && matches!(change, Some((Change::Install(_), _)));
            }
        }
        Ok(())
    }

    fn fail(&mut self, reason: &'static str) -> Result<(), &'static str> {
        self.has_failed = true;
        if self.phase == Phase::Open { Err(reason) } else { Ok(()) }
    }
}
