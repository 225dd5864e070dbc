//! Keeps processes away from the files beneath a mount that has ended without an orderly stop, until the next `run`.
//!
//! Root lays a *cover* beneath the mount: a FUSE mount without a server, in which every call fails. An empty file system would
//! let `rsync --delete` erase a mirror. An ordinary user cannot mount a cover, and *locks* the folder with mode 000 instead. The
//! lock has to wait for the end of `run`, because it would lock `run` out too.

use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use dqlitepy_folder::protocol::TEMPORARY_PREFIX;

use crate::table::{self, Point};

const COVER: &str = "dqlitepy-cover-";
const SEARCH: u32 = libc::S_IXUSR;

/// Returns the cover's source in the table of mounts, which names the directory beneath.
fn source(folder: &Metadata) -> String {
    format!("{COVER}{}-{}", folder.dev(), folder.ino())
}

pub(crate) fn lay(folder: &Path) -> io::Result<()> {
    lay_named(folder, &source(&folder.metadata()?))
}

fn lay_named(folder: &Path, source: &str) -> io::Result<()> {
    table::mount(folder, source).map(drop)
}

/// Makes the files of a covered or locked folder accessible.
pub fn uncover(folder: &Path) -> io::Result<()> {
    if let Some(cover) = Point::at(folder).filter(|it| it.source.starts_with(COVER)) {
        cover.unmount()?;
        // A container may have got the cover as its volume, and would now keep its data in its own image.
        if source(&cover.path.metadata()?) != cover.source {
            // The supervisor's next attempt has to fail too.
            lay_named(&cover.path, &cover.source)?;
            return Err(io::Error::other(format!(
                "{} shows only the cover that a killed `run --mount` has left elsewhere. What to do: unmount it there and here",
                folder.display()
            )));
        }
    }
    unlock(folder).map_err(|error| io::Error::other(format!("restoring the mode of {}: {error}", folder.display())))
}

/// Returns the symbolic link whose text is the mode of a locked folder.
fn note(folder: &Path) -> PathBuf {
    folder.join(format!("{TEMPORARY_PREFIX}mode"))
}

fn noted_mode(folder: &Path) -> Option<u32> {
    let (note, owner) = (note(folder), folder.metadata().ok()?.uid());
    note.symlink_metadata()
        .ok()
        .filter(|it| [0, owner].contains(&it.uid()))?;
    u32::from_str_radix(note.read_link().ok()?.to_str()?, 8).ok()
}

fn set_mode(folder: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(folder, Permissions::from_mode(mode))
}

/// Notes the mode for `lock_if_prepared`, unless the folder has a cover. `beneath` leads beneath its mounts.
pub(crate) fn prepare_lock(folder: &Path, beneath: &Path) -> io::Result<()> {
    if table::sources(folder)?.iter().any(|it| it.starts_with(COVER)) || noted_mode(beneath).is_some() {
        return Ok(());
    }
    symlink(format!("{:o}", beneath.metadata()?.mode() & 0o7777), note(beneath))?;
    File::open(beneath)?.sync_all()
}

/// Locks a folder that has lost its mount. Call it when this process needs none of the files any more.
pub fn lock_if_prepared(beneath: &Path) -> io::Result<()> {
    noted_mode(beneath).map_or(Ok(()), |mode| set_mode(beneath, mode & !0o777))
}

/// Restores the mode of a locked folder, unless somebody has set another since.
pub fn unlock(folder: &Path) -> io::Result<()> {
    if let Some(mode) = folder
        .metadata()
        .ok()
        .map(|it| it.mode())
        .filter(|it| it & 0o777 & !SEARCH == 0)
    {
        set_mode(folder, mode | SEARCH)?;
        set_mode(folder, noted_mode(folder).unwrap_or(mode))?;
        File::open(folder)?.sync_all()?;
    }
    noted_mode(folder).map_or(Ok(()), |_| fs::remove_file(note(folder)))
}
