//! Brings a stored content into a local file: all of it, or the parts that have changed.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use dqlitepy_base::failure::Failure;
use rustix::fs::{FallocateFlags, fallocate};

use crate::file::entry::Content;
use crate::file::hash::{BLOCK, Blocks, Hasher, ZEROS, as_sum, blocks, from_sum};
use crate::file::tree::{Place, Source};
use crate::local::replica::{Attempt, Replica};
use crate::stored::chunks::{self, Chunk};

pub(super) fn fetch(
    replica: &Replica,
    content: i64,
    mut wanted: Range<i64>,
    take: &mut dyn FnMut(&Chunk) -> io::Result<()>,
) -> Attempt<()> {
    while !wanted.is_empty() {
        replica.proceed()?;
        let read = || chunks::read(&replica.session, replica.is_mutable, content, wanted.clone());
        // The node ends a snapshot that falls far behind. Most large files rest, and the hash reveals the others.
        let found = read()
            .or_else(|_| replica.renew_snapshot().and_then(|()| read()))
            .map_err(Failure::from)?;
        wanted.start = found
            .last()
            .ok_or_else(|| io::Error::other("its content is no longer stored"))?
            .range
            .end;
        found.iter().try_for_each(&mut *take)?;
    }
    Ok(())
}

/// Applies the changes after the index's position to a file that has the content `local`, and gives it this size. `local` keeps
/// describing the file, so that the next attempt continues after an interruption.
pub(super) fn patch(replica: &Replica, file: &File, local: &mut Content, size: i64) -> Attempt<()> {
    let sum_of = |bytes: &Range<i64>| file.sum(blocks(bytes.clone()), |_| true);
    let (id, kept) = (local.id, local.size.min(size));
    let mut sum = as_sum(&local.hash).map_or_else(|| sum_of(&(0..local.size)), Ok)?;
    let changed =
        chunks::changed_since(&replica.session, id, kept, replica.index.position.head).map_err(Failure::from)?;
    if size < local.size {
        sum -= sum_of(&(size..local.size))?;
        file.set_len(size as u64)?;
        sum += sum_of(&(size..size + 1))?;
    }
    (local.size, local.hash) = (kept, from_sum(sum));
    let mut take = |chunk: &Chunk| {
        sum -= sum_of(&chunk.range)?;
        let written = match chunk.data.is_empty() {
            false => file.write_all_at(&chunk.data, chunk.range.start as u64),
            true if chunk.range.start < kept => clear(file, &chunk.range),
            true => file.set_len(chunk.range.end as u64),
        };
        sum += sum_of(&chunk.range)?;
        (local.size, local.hash) = (file.metadata()?.len() as i64, from_sum(sum));
        written
    };
    changed
        .into_iter()
        .chain(Some(kept..size))
        .try_for_each(|part| fetch(replica, id, part, &mut take))
}

/// Gives a file with unknown bytes a content, and writes only the blocks that differ. Returns false if it has to be replaced.
pub(super) fn repair(replica: &Replica, place: &Place, content: Content) -> Attempt<bool> {
    let Ok(file) = &place.open(true) else { return Ok(false) };
    let (mut hash, mut local) = (Hasher::like(&content.hash), Vec::new());
    // If the first fetch fails, a new ctime would make the file look edited.
    if file.metadata()?.len() != content.size as u64 {
        file.set_len(content.size as u64)?;
    }
    fetch(replica, content.id, 0..content.size, &mut |Chunk { range, data }| {
        if data.is_empty() {
            hash.add_zeros(range.end - range.start);
            let mut rest = range.clone();
            while let found = file.next_data(rest.start)
                && found.start < rest.end
            {
                rest.start = found.end.min(rest.end);
                clear(file, &(found.start..rest.start))?;
            }
            return Ok(());
        }
        hash.update(data);
        local.resize(data.len(), 0);
        file.read_exact_at(&mut local, range.start as u64)?;
        let pairs = data.chunks(ZEROS.len()).zip(local.chunks(ZEROS.len()));
        pairs
            .zip(range.clone().step_by(ZEROS.len()))
            .filter(|((stored, local), _)| stored != local)
            .try_for_each(|((stored, _), at)| file.write_all_at(stored, at as u64))
    })?;
    Ok(hash.result() == content.hash)
}

fn clear(file: &File, &Range { start, end }: &Range<i64>) -> io::Result<()> {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    fallocate(file, flags, start as u64, (end - start) as u64).or_else(|_| {
        (start..end)
            .step_by(ZEROS.len())
            .try_for_each(|at| file.write_all_at(&ZEROS[..BLOCK.min(end - at) as usize], at as u64))
    })
}
