//! Creates files that have no name, and so vanish when they are closed.

use std::env;
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process;

/// Returns the directories that the user has chosen for temporary files. If there are any, no rows may go to the system's
/// directories, because the chosen ones may be encrypted.
pub fn chosen_directories() -> Vec<PathBuf> {
    let chosen = ["SQLITE_TMPDIR", "TMPDIR"].into_iter().filter_map(env::var_os);
    chosen.filter(|dir| !dir.is_empty()).map(PathBuf::from).collect()
}

/// Creates such a file in a chosen directory, or without one where SQLite would (sqlite.org/tempfiles.html, section 5).
pub fn temporary() -> Option<File> {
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
