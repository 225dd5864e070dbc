//! Dumps the database to a temporary SQLite file, and renames the file when it is complete.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use dqlitepy_common::destination;

use crate::db::backup::check::check;
use crate::db::backup::scratch::{Scratch, cannot_create, create, with_ending};
use crate::db::backup::snapshot::Reader;
use crate::db::backup::{Task, whole_dump};
use crate::engine::sqlite::{Access, SqliteFile};
use crate::error::{Error, Result};
use crate::pages::{PAGE_SIZE, Version, for_file};

/// The number of bytes written between two fsyncs of the dump file. A single fsync at the end would keep the disk busy for about
/// a second per GB, and so delay the Raft log writes of a node that uses the same disk.
const SYNC_STEP: u64 = 8 << 20;

/// Dumps the database and replaces `target` with the dump, or the file to which it links. The dump must first pass the integrity
/// check that a restore runs.
pub(super) fn dump(task: &mut Task<'_>, target: &Path) -> Result<()> {
    let target = &resolve(target)?;
    let unchanged = |error: Error| error.with(format!("{} is as it was before", target.display()));
    let (scratch, file) = Scratch::beside(target)?;
    receive(task, scratch.path(), file).map_err(unchanged)?;
    let copy = SqliteFile::open(scratch.path(), Access::Own).map_err(unchanged)?;
    task.watch.over(&copy, || check(&copy)).map_err(unchanged)?;
    drop(copy);
    // Something else may have taken the name meanwhile.
    scratch.rename(&resolve(target)?)
}

/// Writes a backup of the database to `target`, which must not exist, before a restore replaces it. The backup is not checked for
/// corruption, because a restore must be able to replace a damaged database.
pub(super) fn safety_copy(task: &mut Task<'_>, target: &Path) -> Result<()> {
    let (scratch, file) = Scratch::beside(&resolve(target)?)?;
    receive(task, scratch.path(), file)?;
    // Claims the name, because a rename would replace a file that has appeared meanwhile.
    create(target)?;
    scratch.rename(target)
}

/// Returns the file that `target` means, unless a dump must not replace it.
fn resolve(target: &Path) -> Result<PathBuf> {
    if target.file_name().is_none() || target.is_dir() {
        return Err(Error::invalid(format!("{} is no name for a file", target.display())));
    }
    let file = destination::regular_file(target).map_err(|error| cannot_create(target, error))?;
    check_beside(&file).map(|()| file)
}

fn receive(task: &mut Task<'_>, path: &Path, mut file: File) -> Result<()> {
    let Some(mut reader) = Reader::open(task, Version::default(), None)? else {
        return whole_dump::receive(task, path, file);
    };
    let failed = |error| Error::internal(format!("writing {}: {error}", path.display()));
    let (mut done, mut synced, total) = (0, 0, u64::from(reader.snapshot.size) * PAGE_SIZE as u64);
    task.watch.at(done, total)?;
    while !reader.is_done() {
        reader.next(task, &mut |first, mut bytes| {
            done += bytes.len() as u64;
            if let (1, Some((page, rest))) = (first, bytes.split_first_chunk()) {
                let mut page = *page;
                for_file(&mut page);
                file.write_all(&page).map_err(failed)?;
                bytes = rest;
            }
            file.write_all(bytes).map_err(failed)
        })?;
        if done - synced >= SYNC_STEP {
            file.sync_data().map_err(failed)?;
            synced = done;
        }
        task.watch.at(done, total)?;
    }
    Ok(())
}

/// Fails if a non-empty WAL or journal file exists for `target`, because SQLite would apply it to the new database file.
fn check_beside(target: &Path) -> Result<()> {
    for ending in ["-wal", "-journal"] {
        let path = with_ending(target, ending);
        if fs::metadata(&path).is_ok_and(|found| found.len() > 0) {
            return Err(Error::invalid(format!(
                "{} belongs to another database that is or was in use as {}: close that one or choose another name",
                path.display(),
                target.display()
            )));
        }
    }
    Ok(())
}
