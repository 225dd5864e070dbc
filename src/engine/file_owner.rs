//! When root creates a file in a data directory, this module makes the directory's owner the owner of that file. SQLite does the
//! same with its journals. Otherwise, after a node has run once as root, the directory's owner could no longer open those files.

use std::ffi::{CStr, CString, OsStr, c_char, c_int};
use std::fs::File;
use std::mem::{ManuallyDrop, MaybeUninit};
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use super::boundary::or_default;

/// The name of the lock file, whose presence identifies a data directory.
const LOCK: &CStr = c"dqlite-lock";

/// If this process runs as root, makes the data directory's owner the owner of a newly created file. For an unnamed file, `path` is
/// its directory.
///
/// # Safety
/// `fd` is open, and `path` is a string.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_file_created(fd: c_int, path: *const c_char) {
    or_default(|| {
        // SAFETY: the caller's promise. The descriptor is not closed here.
        let (is_root, file, path) = unsafe {
            let file = ManuallyDrop::new(File::from_raw_fd(fd));
            (libc::geteuid() == 0, file, CStr::from_ptr(path))
        };
        if is_root {
            give_away(&file, Path::new(OsStr::from_bytes(path.to_bytes())));
        }
    });
}

fn give_away(file: &File, path: &Path) -> Option<()> {
    let created = file.metadata().ok()?;
    (created.is_file() && created.uid() == 0 && created.len() == 0 && created.nlink() <= 1).then_some(())?;
    let has_name = created.nlink() == 1;
    let folder = if has_name { path.parent()? } else { path };
    folder.metadata().ok().filter(|folder| folder.uid() != 0)?;
    let folder = File::open(folder).ok()?;
    let owner = folder.metadata().ok()?;
    entry(&folder, LOCK)?;
    // The owner could have made the name a link to one of root's files.
    let name = CString::new(path.file_name()?.as_bytes()).ok()?;
    (!has_name || entry(&folder, &name)? == (created.dev(), created.ino())).then_some(())?;
    fchown(file, Some(owner.uid()), Some(owner.gid())).ok()
}

/// Returns the device and inode numbers of the file `name` in `folder`, without following a symbolic link.
fn entry(folder: &File, name: &CStr) -> Option<(u64, u64)> {
    let mut found = MaybeUninit::<libc::stat>::zeroed();
    // SAFETY: the descriptor is open, the name is a string, and `found` is writable. All zeros are a valid `stat`.
    let (result, found) = unsafe {
        let result = libc::fstatat(
            folder.as_raw_fd(),
            name.as_ptr(),
            found.as_mut_ptr(),
            libc::AT_SYMLINK_NOFOLLOW,
        );
        (result, found.assume_init())
    };
    (result == 0).then_some((found.st_dev, found.st_ino))
}
