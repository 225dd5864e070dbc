//! Loads the log for a start. `load` only reads, so a start that fails changes nothing. `take_over` then removes what a crash has left.

use std::io;
use std::ops::Range;

use super::crc::checksum;
use super::disk::{Access, if_found};
use super::entries::{self, LogEntry};
use super::manifest::{Manifest, Run, Vote};
use super::names::{self, Closed};
use super::survey::log::{self, Content, Segment};
use super::survey::snapshots::{self, Snapshot, State};
use super::survey::{self, damage, votes};
use super::{LogStore, damaged, mark, packing, sync_file};
use crate::consensus::leap;
use crate::variation::keeps;

/// How much of the log before the snapshot is loaded, for members that are a little behind.
#[derive(Clone, Copy)]
pub enum Trailing {
    Entries(u64),
    Bytes(u64),
}

pub struct Loaded {
    pub start: Start,
    /// The verified segments from `start.first_index` on. Each is plain and has entries.
    pub segments: Vec<Vec<u8>>,
}

impl Loaded {
    pub fn entries(&self) -> impl Iterator<Item = LogEntry<'_>> {
        self.segments.iter().flat_map(|segment| entries::of_segment(segment))
    }
}

/// The state with which raft starts, and the changes that the directory needs first.
#[derive(Default)]
pub struct Start {
    pub vote: Vote,
    /// The caller verifies the snapshot's databases while it loads them, before `take_over`.
    pub snapshot: Option<Snapshot>,
    pub first_index: u64,
    pub next_index: u64,
    pub(super) last_term: u64,
    pub is_marked: bool,
    /// Whether a loaded segment is packed. A copy of the directory may have lost the mark.
    pub(super) has_packed: bool,
    /// Whether the last vote is lost, so that `vote` has a new term in which the node cannot have voted.
    leaps: bool,
    /// Whether a crash has left the log that a leader's snapshot replaces.
    has_replaced_log: bool,
    leftovers: Vec<String>,
    open: Vec<Segment>,
    last_write: Option<LastWrite>,
    manifest: Manifest,
    votes: Vec<Vote>,
    runs: Vec<Run>,
    random: u64,
}

/// The last batch of the log, if its segment is open. No write follows a failed one, so only this one may have failed.
struct LastWrite {
    segment: String,
    bytes: Range<usize>,
    checksum: u32,
}

impl LastWrite {
    fn of(segment: &str, content: &[u8]) -> Option<Self> {
        let last = entries::outlines(content.get(entries::FIRST_BATCH..)?).last()?;
        // The first write also has the format number.
        let from = content.len() - last.size - entries::FIRST_BATCH;
        Some(Self {
            segment: segment.to_owned(),
            bytes: from..content.len(),
            checksum: checksum(&content[from..], 0),
        })
    }
}

/// What a start needs of a segment. Its packed bytes are freed at once, because they could double the log's memory.
struct Kept {
    plain: Vec<u8>,
    run: Option<Run>,
    last_write: Option<LastWrite>,
}

impl Kept {
    fn of(segment: &Segment, Content { stored, unpacked }: Content) -> Self {
        let run = Run::of(segment.first_index, &stored);
        let last_write = segment.open.then(|| LastWrite::of(&segment.name, &stored)).flatten();
        let mut plain = unpacked.unwrap_or(stored);
        plain.shrink_to_fit();
        Self { plain, run, last_write }
    }
}

impl Start {
    /// Returns the segment and the offset of an unreadable last write that may have been acknowledged. The caller must put the
    /// member in doubt before `take_over` drops it.
    pub fn unclear_write(&self) -> Option<(&str, usize)> {
        let segment = self.open.iter().find(|segment| segment.has_unclear_tail)?;
        Some((&segment.name, segment.readable))
    }
}

impl LogStore {
    /// Reads the directory, and fails with `ErrorKind::InvalidData` after damage. `trailing` gets the size of the snapshot's file.
    pub fn load(&self, trailing: impl FnOnce(u64) -> Trailing, random: u64) -> io::Result<Loaded> {
        let (disk, mut names) = (&*self.disk, self.disk.list()?);
        let is_marked = mark::read(disk)?;
        let manifest = Manifest::read(disk);
        // A lack of memory or descriptors must not be called damage.
        if let Some(loss) = manifest.loss() {
            return Err(io::Error::new(loss.kind(), format!("the manifest {loss}")));
        }
        let snapshots = snapshots::read(disk, &names, |_, _| Ok(State::Whole))?;
        let snapshot = snapshots.iter().rfind(|snapshot| snapshot.is_listed());
        let enclosing = enclosing_last(&names::closed_segments(&names));
        if let Some(snapshot) = snapshot {
            let skipped = self.unnecessary(
                &names::closed_segments(&names),
                snapshot,
                trailing(snapshot.bytes),
                is_marked,
            );
            names = names::segments(&names)[skipped..]
                .iter()
                .map(|(_, name)| (*name).to_owned())
                .collect();
        }
        let mut contents = Vec::new();
        let log = log::read(disk, &names, &snapshots, false, &manifest, |segment, content| {
            contents.push(Kept::of(segment, content));
        })?;
        let has_log = survey::has_log(&snapshots, &log);
        let votes = votes::read(disk, has_log, &manifest);
        votes.error.map_or(Ok(()), Err)?;
        let (used, contents): (Vec<&Segment>, Vec<_>) = log
            .segments
            .iter()
            .zip(contents)
            .filter(|(segment, _)| !segment.is_unused)
            .unzip();
        let problems = votes
            .problems
            .into_iter()
            .chain(damage::data(&snapshots, &used, &manifest));
        let severe: Vec<_> = problems
            .filter(|it| it.severe)
            .map(|it| format!("{} {}", it.file, it.what))
            .collect();
        if !severe.is_empty() {
            return Err(damaged(severe.join("; ")));
        }

        let mut loaded = join(snapshot, &used, contents)?;
        let start = &mut loaded.start;
        // Whatever the survey has found, a start must never drop recorded entries.
        if let Some(snapshot) = snapshot.filter(|_| start.next_index <= manifest.end()) {
            return Err(damaged(format!(
                "{} contradicts the log; the directory mixes files of different times",
                snapshot.name
            )));
        }
        if let Some((_, what)) = enclosing.filter(|(last, _)| *last >= start.next_index && !manifest.is_current()) {
            return Err(damaged(what));
        }
        (start.vote, start.votes, start.manifest, start.random) = (votes.newest, votes.whole, manifest, random);
        // Both files are missing after a repair, and in a copy that follows go-dqlite's guide.
        start.leaps = has_log && start.vote.version == 0;
        if start.leaps {
            start.vote.term = leap(start.last_term, random);
        }
        (start.is_marked, start.has_packed) = (is_marked, used.iter().any(|segment| segment.is_packed));
        start.leftovers = self.remains_of(&snapshots);
        for segment in log.segments {
            if segment.is_unused {
                start.leftovers.push(segment.name);
            } else if segment.open {
                start.open.push(segment);
            }
        }
        Ok(loaded)
    }

    /// Returns how many of the first segments need not be read, because the snapshot has their entries.
    fn unnecessary(&self, segments: &[Closed<'_>], snapshot: &Snapshot, trailing: Trailing, is_marked: bool) -> usize {
        let stored = |segment: &Closed<'_>| self.disk.size(segment.name).unwrap_or(0);
        // The limit is for memory, which holds the entries unpacked. A file beyond the limit need not be read to know that.
        let size = |segment: &Closed<'_>| match (stored(segment), trailing) {
            (size, Trailing::Bytes(most)) if is_marked && size <= most => self
                .disk
                .read(segment.name)
                .map_or(size, |bytes| packing::original_size(&bytes) as u64),
            (size, _) => size,
        };
        let last_term = |it: &Closed<'_>| entries::last_term(&*self.disk.open(it.name, Access::Read).ok()?, stored(it));
        // This segment shows whether the log agrees with the snapshot, or where the open segments begin.
        let Some(needed) = segments.iter().rposition(|it| it.first <= snapshot.index) else {
            return 0;
        };
        // A large transaction such as VACUUM causes a snapshot at once, and its segment would hold the data a second time.
        let is_large = |it| matches!(trailing, Trailing::Bytes(most) if size(it) > most);
        let last = &segments[needed];
        let skipped = if last.last == snapshot.index && is_large(last) && last_term(last) == Some(snapshot.term) {
            needed + 1
        } else {
            let mut bytes = 0;
            let is_too_old = |pair: &[Closed<'_>]| {
                bytes += size(&pair[0]);
                pair[0].last + 1 != pair[1].first
                    || match trailing {
                        Trailing::Entries(most) => pair[0].last.saturating_add(most) <= snapshot.index,
                        Trailing::Bytes(most) => bytes > most,
                    }
            };
            segments[..=needed]
                .windows(2)
                .rposition(is_too_old)
                .map_or(0, |at| at + 1)
        };
        // Segments with the same first index have to be compared.
        let twin = segments.windows(2).position(|pair| pair[0].first == pair[1].first);
        twin.map_or(skipped, |twin| twin.min(skipped))
    }

    /// Returns the files that a crash has left while a snapshot was written or removed. Databases without their .meta file stay
    /// until there are two newer snapshots.
    fn remains_of(&self, snapshots: &[Snapshot]) -> Vec<String> {
        let second = snapshots.iter().rev().filter(|it| it.is_listed()).nth(1);
        let is_old = |it: &Snapshot| second.is_some_and(|second| it.index <= second.index && it.name != second.name);
        let remains = snapshots.iter().filter(|it| match it.state {
            State::NoContent => true,
            State::NoMeta | State::EmptyMeta => is_old(it),
            _ => false,
        });
        let files = remains.flat_map(|it| [it.meta(), it.name.clone()]);
        files.filter(|name| self.disk.size(name).is_ok()).collect()
    }

    /// Without direct I/O the kernel keeps a failed write in its cache, and no later sync stores it.
    fn repeat(&self, write: &LastWrite) -> io::Result<()> {
        let (from, to) = (
            self.disk.open(&write.segment, Access::Read)?,
            self.disk.open(&write.segment, Access::Write)?,
        );
        let most = write.bytes.len().min(self.disk.segment_size() / 2);
        let (mut buffer, mut sum) = (vec![0_u8; most], 0);
        for at in write.bytes.clone().step_by(most) {
            let part = &mut buffer[..most.min(write.bytes.end - at)];
            from.read_at(part, at as u64)?;
            sum = checksum(part, sum);
            to.write_at(&[&*part], at as u64)?;
        }
        // The kernel may have dropped those pages since `load`.
        match sum == write.checksum {
            true => Ok(()),
            false => Err(io::Error::other(format!(
                "{} has changed during the start; start again",
                write.segment
            ))),
        }
    }

    /// Makes the loaded state durable, and leaves only closed segments.
    pub fn take_over(&self, start: &Start) -> io::Result<()> {
        // A killed process may have left changes that are only in the kernel's cache, and that the node relies on from now on.
        self.sync_names("sync_found_names")?;
        if start.vote.version > 0 {
            // After a failed sync the kernel keeps the vote in its cache, and no longer knows that the disk lacks it.
            let file = self.disk.open(start.vote.file(), Access::Write)?;
            file.write_at(&[&start.vote.encode()], 0)?;
            sync_file(&*file, "sync_found_vote")?;
        }
        let (filled, empty): (Vec<_>, Vec<_>) = start.open.iter().partition(|segment| segment.entries > 0);
        for name in start.leftovers.iter().chain(empty.iter().map(|segment| &segment.name)) {
            if_found(self.disk.remove(name))?;
        }
        if !start.leftovers.is_empty() || !empty.is_empty() {
            self.disk.sync()?;
        }
        if let Some(write) = start.last_write.as_ref().filter(|_| keeps("repeat_last_write")) {
            self.repeat(write)?;
        }
        for segment in filled {
            let file = self.disk.open(&segment.name, Access::Write)?;
            // Its last write may be only in the cache, and a torn write in a shortened file would count as damage.
            sync_file(&*file, "sync_found_segment")?;
            let closed = names::closed(segment.first_index, segment.last_index);
            self.close_segment(&*file, segment.readable, &segment.name, &closed)?;
        }
        if start.has_replaced_log && keeps("remove_replaced_log") {
            self.remove_replaced_log(&self.disk.list()?, start.first_index - 1)?;
        }
        // Only now, because a valid manifest says that this library wrote the open segments.
        let end = start.next_index - 1;
        self.recorder
            .begin(&start.manifest, end, &start.votes, &start.runs, start.random as u32);
        *self.vote.lock() = start.vote;
        if start.leaps {
            self.set_term(start.vote.term)?;
        }
        self.create_vote_files();
        Ok(())
    }
}

/// Returns the last index of a segment that reaches beyond the one that sorts last, and a message. No crash leaves such a pair, and
/// the log would seem to end with the inner one.
fn enclosing_last(segments: &[Closed<'_>]) -> Option<(u64, String)> {
    let (inner, outer) = (segments.last()?, segments.iter().max_by_key(|it| it.last)?);
    let advice = "the directory mixes files of different times, so move the outdated one away";
    (outer.last > inner.last).then(|| {
        (
            outer.last,
            format!("{} lies within {}; {advice}", inner.name, outer.name),
        )
    })
}

/// Joins the segments that continue the snapshot.
fn join(snapshot: Option<&Snapshot>, used: &[&Segment], contents: Vec<Kept>) -> io::Result<Loaded> {
    let (index, term) = snapshot.map_or((0, 0), |snapshot| (snapshot.index, snapshot.term));
    let without_log = |has_replaced_log| Loaded {
        segments: Vec::new(),
        start: Start {
            snapshot: snapshot.cloned(),
            first_index: index.saturating_add(1),
            next_index: index.saturating_add(1),
            last_term: term,
            has_replaced_log,
            ..Start::default()
        },
    };
    let unread = damage::unread(snapshot.map(|snapshot| snapshot.index), used);
    let mut loaded = without_log(unread > 0 && unread == used.len());
    let start = &mut loaded.start;
    for (segment, content) in used.iter().zip(contents).skip(unread).filter(|(it, _)| it.entries > 0) {
        let first = segment.first_index;
        if loaded.segments.is_empty() && (1..=index).contains(&first) {
            start.first_index = first;
        } else if first != start.next_index {
            return Err(damaged(format!(
                "{} begins with entry {first}, not {}",
                segment.name, start.next_index
            )));
        }
        for (at, entry) in (first..).zip(entries::of_segment(&content.plain)) {
            if at == index && entry.term != term && keeps("compare_snapshot_term") {
                return Ok(without_log(true));
            }
            (start.next_index, start.last_term) = (at + 1, start.last_term.max(entry.term));
        }
        start.runs.extend(content.run);
        start.last_write = content.last_write;
        loaded.segments.push(content.plain);
    }
    debug_assert_eq!(
        loaded.entries().filter(|entry| entry.kind != entries::PACKED).count() as u64,
        loaded.start.next_index - loaded.start.first_index,
        "raft gets one plain entry for each index"
    );
    Ok(loaded)
}
