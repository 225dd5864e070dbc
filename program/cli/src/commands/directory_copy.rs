//! Keeps the content that data directories had before a recovery.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, lchown, symlink};
use std::path::{Path, PathBuf};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::terminal::{Bar, Unit};
use rustix::fs::{Access, AtFlags, CWD, StatxAttributes, StatxFlags, access, statx};

/// The only folder that belongs to a node. It keeps earlier releases from taking a packed log for a damaged one, so the log must
/// never be without it.
const FORMAT_MARK: &str = "open-0";

/// Returns the folder for the former content of `directory`: beside it if possible, and otherwise inside it.
/// `is_moved` says that the content is moved and not copied, which cannot leave a volume.
pub(super) fn destination(directory: &Path, time: u64, is_moved: bool) -> PathBuf {
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    let is_usable =
        |parent: &&Path| access(*parent, Access::WRITE_OK).is_ok() && !(is_moved && is_mount_point(directory, parent));
    let folder = directory.parent().filter(is_usable).unwrap_or(directory);
    folder.join(format!("{name}.before-recover-{time}"))
}

/// A bind mount can have its parent's device, and kernels before 5.8 lack the attribute.
fn is_mount_point(directory: &Path, parent: &Path) -> bool {
    let device = |path| fs::metadata(path).ok().map(|found| found.dev());
    let found = statx(CWD, directory, AtFlags::empty(), StatxFlags::empty());
    device(directory) != device(parent) || found.is_ok_and(|it| it.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// Moves the content of `from` to its `destination`.
pub(super) fn move_away(from: &Path, to: &Path) -> io::Result<()> {
    if !to.starts_with(from) {
        return fs::rename(from, to);
    }
    let files = fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()?;
    create_like(from, to)?;
    copy_mark(from, to)?;
    for file in files
        .iter()
        .filter(|file| file.path().is_file() && !is_certificate(file))
    {
        fs::rename(file.path(), to.join(file.file_name()))?;
    }
    fs::File::open(to)?.sync_all()?;
    fs::File::open(from)?.sync_all()?;
    match from.join(FORMAT_MARK) {
        mark if mark.is_dir() => fs::remove_dir_all(mark),
        _ => Ok(()),
    }
}

fn copy_mark(from: &Path, to: &Path) -> io::Result<()> {
    let (mark, copy) = (from.join(FORMAT_MARK), to.join(FORMAT_MARK));
    if !mark.is_dir() {
        return Ok(());
    }
    create_like(&mark, &copy)?;
    for file in fs::read_dir(mark)? {
        let file = file?;
        if !is_foreign(&file.path()) {
            copy_file(&file, &copy)?;
        }
    }
    fs::File::open(copy)?.sync_all()?;
    fs::File::open(to)?.sync_all()
}

fn copy_file(file: &fs::DirEntry, folder: &Path) -> io::Result<()> {
    let target = folder.join(file.file_name());
    fs::copy(file.path(), &target)?;
    fs::File::open(&target)?.sync_all()?;
    // The target of a link may be a file that the directory's owner must not read.
    copy_owner(&fs::canonicalize(file.path())?, &target)
}

fn create_like(model: &Path, folder: &Path) -> io::Result<()> {
    fs::create_dir(folder)?;
    fs::set_permissions(folder, fs::metadata(model)?.permissions())?;
    copy_owner(model, folder)
}

fn is_certificate(file: &fs::DirEntry) -> bool {
    let name = file.file_name().to_string_lossy().into_owned();
    let is_named = name != "private.key" && [".crt", ".key", ".pem"].iter().any(|ending| name.ends_with(ending));
    is_named && !file.path().is_dir()
}

/// Makes the emptied directory `to` anew if there are certificates among the files that were moved to `from`. Without them
/// its node would start without TLS.
pub(super) fn restore_certificates(from: &Path, to: &Path) -> io::Result<()> {
    let mut files = fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()?;
    files.retain(is_certificate);
    if files.is_empty() {
        return Ok(());
    }
    create_like(from, to)?;
    for file in files {
        let target = to.join(file.file_name());
        if file.file_type()?.is_symlink() {
            symlink(fs::read_link(file.path())?, &target)?;
        } else {
            fs::copy(file.path(), &target)?;
            fs::File::open(&target)?.sync_all()?;
        }
        copy_owner(&file.path(), &target)?;
    }
    fs::File::open(to)?.sync_all()
}

/// Gives `to` the owner of `from` if this user may, because root may recover the directories of a service's user.
fn copy_owner(from: &Path, to: &Path) -> io::Result<()> {
    let original = fs::symlink_metadata(from)?;
    match lchown(to, Some(original.uid()), Some(original.gid())) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        done => done,
    }
}

/// Copies the files of a data directory. The copy gets its name when it is complete.
pub(super) fn copy(from: &Path, to: &Path) -> Result<()> {
    let unfinished = dqlitepy_folder::with_suffix(to, ".part");
    let copied = copy_files(from, &unfinished).and_then(|()| fs::rename(&unfinished, to));
    copied.map_err(|error| {
        let _ = fs::remove_dir_all(&unfinished);
        Failure::new(format!(
            "copying {} to {}: {error}; nothing was changed",
            from.display(),
            to.display()
        ))
    })
}

/// Returns true for an entry that a node of this user cannot use, so that a recovery leaves it alone: a folder such as lost+found,
/// a socket, a broken link, or an unreadable file.
fn is_foreign(path: &Path) -> bool {
    let is_readable = fs::metadata(path).and_then(|found| match found.is_file() {
        true => fs::File::open(path).map(|_| true),
        false => Ok(false),
    });
    is_readable.map_or_else(
        |error| matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied),
        |is_readable| !is_readable,
    )
}

fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    fs::set_permissions(to, fs::metadata(from)?.permissions())?;
    copy_mark(from, to)?;
    let mut files = fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| !is_foreign(&file.path()));
    let size = |file: &fs::DirEntry| file.metadata().map_or(0, |found| found.len());
    let total = files.iter().map(size).sum();
    let bar = Bar::new("copy", Unit::Bytes);
    let mut done = 0;
    for file in files {
        copy_file(&file, to)?;
        done += size(&file);
        if !bar.update(done, total) {
            return Err(io::ErrorKind::Interrupted.into());
        }
    }
    copy_owner(from, to)?;
    fs::File::open(to)?.sync_all()
}
