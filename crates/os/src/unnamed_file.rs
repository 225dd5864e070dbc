//! Creates files that have no name, and so vanish when they are closed.

use std::env;
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{Access, access};

use crate::log;

/// Returns the directories that the user has chosen for temporary files. If there are any, no rows may go to the system's
/// directories, because the chosen ones may be encrypted.
fn chosen_directories() -> Vec<PathBuf> {
    let chosen = ["SQLITE_TMPDIR", "TMPDIR"].into_iter().filter_map(env::var_os);
    chosen.filter(|dir| !dir.is_empty()).map(PathBuf::from).collect()
}

/// Returns true if the user has chosen temporary directories, and none is writable. Warns the first time.
pub fn lacks_chosen_directory() -> bool {
    static HAS_WARNED: AtomicBool = AtomicBool::new(false);
    let chosen = chosen_directories();
    let is_unusable = |dir: &PathBuf| access(dir.join("."), Access::WRITE_OK | Access::EXEC_OK).is_err();
    let Some(dir) = chosen.first().filter(|_| chosen.iter().all(is_unusable)) else {
        return false;
    };
    if !HAS_WARNED.swap(true, Ordering::Relaxed) {
        log::warn(format_args!(
            "the temporary folder {dir:?} is not writable, so temporary data stays in memory or in a node's data directory. \
             What to do: give that folder to this user, or correct SQLITE_TMPDIR and TMPDIR"
        ));
    }
    true
}

/// Creates such a file in a chosen directory, or without one where SQLite would (sqlite.org/tempfiles.html, section 5).
pub fn temporary() -> Option<File> {
    if lacks_chosen_directory() {
        return None;
    }
    let mut dirs = chosen_directories();
    if dirs.is_empty() {
        dirs.extend(["/var/tmp", "/usr/tmp", "/tmp", "."].map(PathBuf::from));
    }
    dirs.iter().find_map(|dir| create(dir).ok())
}

/// Creates such a file in `dir`, for reading and writing. Where O_TMPFILE does not work, the file has a name for a moment.
pub fn create(dir: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).mode(0o600);
    // Systems refuse the flag with EOPNOTSUPP, EISDIR, ENOENT or EINVAL. Any other cause fails the second attempt too.
    options.clone().custom_flags(libc::O_TMPFILE).open(dir).or_else(|_| {
        let path = dir.join(format!(
            ".dqlitepy-{:016x}.tmp",
            RandomState::new().hash_one(process::id())
        ));
        let file = options.create_new(true).open(&path)?;
        fs::remove_file(path).map(|()| file)
    })
}
