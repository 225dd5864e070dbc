//! Sends the content of one file, chunk by chunk. What an earlier content already has is only compared.

use std::fs::Metadata;
use std::io::{Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use crate::file::entry::{Content, Known};
use crate::file::hash::{BLOCK, Hasher, as_sum};
use crate::file::patch::{CHUNK, Patch};
use crate::file::tree::{Source, holes};
use crate::local::replica::{Attempt, Replica};
use crate::ordering::order::file_id;
use crate::publish::writer::Writer;

/// How many bytes are compared with the stored ones in a step.
const COMPARED: usize = 16 * CHUNK;

/// A stored content that a file may resemble, and what an upload may do to it.
#[derive(Clone, Copy)]
pub(crate) struct Base {
    content: Content,
    may_append: bool,
    may_patch: bool,
}

impl Base {
    pub(crate) fn new(replica: &Replica, content: Content, found: &Metadata) -> Self {
        // The inode in the index may be that of a deleted file, whose entry must keep its bytes until a round has seen that.
        let is_name = |path| matches!(replica.root.find(path), Ok(Some((_, it))) if file_id(&it) == file_id(found));
        let mut names = replica.index.with_id(content.id).peekable();
        Self {
            content,
            may_append: replica.index.is_sole_user(content, found.ino()),
            may_patch: found.is_file() && names.peek().is_some() && names.all(|it| is_name(it.0)),
        }
    }
}

/// The ways to store a file, in the order in which they are tried.
enum Phase {
    /// Learns from the hash whether the file begins with the base. That needs a second hasher if the base is of format 1.
    Hashing(Base, Option<Hasher>),
    /// Collects the blocks that differ from the stored ones.
    Comparing(Patch),
    Sending,
}

pub(crate) struct Upload {
    source: Box<dyn Source>,
    file: Known,
    /// Later bytes cause another event.
    size: i64,
    phase: Phase,
    /// The id of the content, or 0 before the first chunk.
    pub(crate) id: i64,
    done: i64,
    /// The bytes after the next hole, or around `done`. None if holes are read like data.
    data: Option<Range<i64>>,
    hash: Hasher,
    pub(crate) time_comparing: Duration,
}

impl Upload {
    pub(crate) fn new(source: Box<dyn Source>, found: &Metadata, base: Option<Base>, writer: &Writer) -> Self {
        // A link may have been replaced by a longer one since `found`.
        let size = if found.is_symlink() {
            CHUNK as i64
        } else {
            found.len() as i64
        };
        let phase = base.map_or(Phase::Sending, |mut base| match writer.patches.get(&base.content.id) {
            // The round has read the file before, and this patch replaces that one.
            Some(pending) => {
                base.content = pending.base;
                Self::comparing(base, size)
            }
            None if (1..=size).contains(&base.content.size) => {
                let is_older = as_sum(&base.content.hash).is_none();
                Phase::Hashing(base, is_older.then(|| Hasher::new(false)))
            }
            None => Self::comparing(base, size),
        });
        Self {
            source,
            file: Known::before_reading(found),
            size,
            phase,
            id: 0,
            done: 0,
            data: (holes(found) > CHUNK as u64).then_some(0..0),
            hash: Hasher::new(true),
            time_comparing: Duration::ZERO,
        }
    }

    fn comparing(base: Base, size: i64) -> Phase {
        match size.min(base.content.size) {
            floor if base.may_patch && floor > 2 * BLOCK => Phase::Comparing(Patch::new(base.content, floor)),
            _ => Phase::Sending,
        }
    }

    /// Compares or sends a part. Returns false when the upload is complete; the writer's next publication has to include it then.
    pub(crate) fn step(&mut self, writer: &mut Writer) -> Attempt<bool> {
        let began = Instant::now();
        let has_more = match std::mem::replace(&mut self.phase, Phase::Sending) {
            Phase::Hashing(base, older) => self.hash_beginning(writer, base, older),
            Phase::Comparing(patch) => self.compare(writer, patch),
            Phase::Sending => return self.send(writer),
        };
        self.time_comparing += began.elapsed();
        has_more
    }

    fn hash_beginning(&mut self, writer: &mut Writer, base: Base, mut older: Option<Hasher>) -> Attempt<bool> {
        if older.is_none() {
            let hole = self.hole(base.content.size)?;
            self.skip(hole.end)?;
        }
        let (stored, data) = (base.content, self.read(base.content.size, CHUNK)?);
        older.iter_mut().for_each(|hash| hash.update(&data));
        let has_more = !data.is_empty() && self.done < stored.size;
        let is_equal = self.done == stored.size && older.as_ref().unwrap_or(&self.hash).result() == stored.hash;
        if has_more || (is_equal && self.size == stored.size) {
            self.phase = Phase::Hashing(base, older);
            return Ok(has_more);
        }
        if is_equal && base.may_append && writer.ends_at(stored.id, stored.size)? {
            self.id = stored.id;
            // In this step, before another upload can continue the same content.
            return self.send(writer);
        }
        self.restart(Self::comparing(base, self.size))
    }

    fn compare(&mut self, writer: &mut Writer, mut patch: Patch) -> Attempt<bool> {
        let mut hole = self.hole(self.size)?;
        if !hole.is_empty() && hole.start < patch.floor {
            hole.end = writer.end_of_zeros(patch.base.id, hole.clone())?;
        }
        self.skip(hole.end)?;
        let (start, data) = (self.done, self.read(self.size, COMPARED)?);
        let stored = writer.read(patch.base.id, start..self.done.min(patch.floor))?;
        let is_complete = start + stored.len() as i64 >= self.done.min(patch.floor);
        let mut stored = stored.chunks(BLOCK as usize);
        for (block, number) in data.chunks(BLOCK as usize).zip(0..) {
            if stored.next() != Some(block) {
                patch.add(start + number * BLOCK, block);
            }
        }
        // A new content needs no memory and no large transaction.
        let has_shrunk = data.is_empty() && self.done < self.size;
        if has_shrunk || !is_complete || patch.bytes > writer.room_for_patch().min(self.size as usize / 2) {
            return self.restart(Phase::Sending);
        }
        if self.done < self.size {
            self.phase = Phase::Comparing(patch);
            return Ok(true);
        }
        self.id = patch.base.id;
        patch.result = self.result().entry.content;
        writer.add_patch(patch);
        Ok(false)
    }

    fn restart(&mut self, phase: Phase) -> Attempt<bool> {
        self.source.rewind()?;
        self.data.iter_mut().for_each(|data| *data = 0..0);
        (self.phase, self.done, self.hash) = (phase, 0, Hasher::new(true));
        Ok(true)
    }

    fn send(&mut self, writer: &mut Writer) -> Attempt<bool> {
        let hole = self.hole(self.size)?;
        self.skip(hole.end)?;
        let data = self.read(self.size, CHUNK)?;
        if self.done == hole.start {
            return Ok(false);
        }
        if hole.start == 0 {
            self.id = writer.new_content();
        }
        if !hole.is_empty() {
            writer.add_chunk(self.id, hole.clone(), Vec::new())?;
        }
        if !data.is_empty() {
            writer.add_chunk(self.id, hole.end..self.done, data)?;
        }
        Ok(self.done < self.size)
    }

    /// Returns the hole that begins at the present offset, up to `end`. The range is empty if data follows.
    fn hole(&mut self, end: i64) -> Attempt<Range<i64>> {
        if let Some(data) = self.data.as_mut().filter(|data| data.end <= self.done) {
            *data = self.source.next_data(self.done);
            self.source.seek(SeekFrom::Start(self.done as u64))?;
        }
        Ok(self.done..self.data.as_ref().map_or(0, |data| data.start).min(end).max(self.done))
    }

    fn skip(&mut self, end: i64) -> Attempt<()> {
        if end > self.done {
            self.hash.add_zeros(end - self.done);
            self.done = self.source.seek(SeekFrom::Start(end as u64))? as i64;
        }
        Ok(())
    }

    fn read(&mut self, end: i64, most: usize) -> Attempt<Vec<u8>> {
        let next_hole = self.data.as_ref().map(|data| data.end).filter(|at| *at > self.done);
        let length = most.min((end.min(next_hole.unwrap_or(end)) - self.done) as usize);
        let mut data = Vec::with_capacity(length);
        (&mut self.source).take(length as u64).read_to_end(&mut data)?;
        self.hash.update(&data);
        self.done += data.len() as i64;
        Ok(data)
    }

    /// Describes the file as far as it has been sent.
    pub(crate) fn result(&self) -> Known {
        let mut known = self.file;
        known.entry.content = match &self.phase {
            Phase::Hashing(base, _) => base.content,
            Phase::Comparing(patch) => patch.base,
            Phase::Sending => Content {
                id: self.id,
                size: self.done,
                hash: self.hash.result(),
            },
        };
        known
    }
}
