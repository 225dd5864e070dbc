//! Recognizes data directories and their copies, which hold keys that no reader of the cluster may get.
//!
//! A user of the program may upload a file with any name. So the lock file marks only the files beside it that have a node's
//! names, and not its whole directory.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use dqlitepy::Result;
use dqlitepy_common::directory::{LOCK, is_state_file};
use dqlitepy_folder::protocol::DEFAULT_DIRECTORY;

use crate::file::tree::parent;

const RECOVERY: &str = ".before-recover-";
/// The beginnings and endings of further names in docs/reference/data-directory.md.
const BEGINNINGS: [&str; 8] = [
    "run.",
    "tmp-",
    "tls-",
    "open-",
    "snapshot-",
    "marker-",
    "corrupt-",
    "unreadable-",
];
const ENDINGS: [&str; 4] = [".key", ".pem", ".crt", ".secret"];

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns true at and below a copy that `dqlitepy recover` has made, and a name like `.dqlitepy.old`.
pub(crate) fn is_in_named_copy(path: &Path) -> bool {
    path.iter().filter_map(|name| name.to_str()).any(|name| {
        name.strip_prefix(DEFAULT_DIRECTORY)
            .is_some_and(|rest| rest.starts_with('.'))
            || name
                .rsplit_once(RECOVERY)
                .is_some_and(|(_, time)| is_number(time.trim_end_matches(".part")))
    })
}

fn has_node_name(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let name = name.trim_end_matches(".copy");
    is_state_file(name)
        || BEGINNINGS.iter().any(|beginning| name.starts_with(beginning))
        || ENDINGS.iter().any(|ending| name.ends_with(ending))
}

/// Returns true for a file of any data directory. `path` is a full path, and `own` is this node's directory.
pub(crate) fn is_node_file(path: &Path, own: &Path) -> bool {
    has_node_name(path)
        && (path.with_file_name(LOCK).symlink_metadata().is_ok() || begins_own_key(path, own) == Some(true))
        && !path.is_dir()
}

/// A copy in progress may get the key before the lock file.
fn begins_own_key(path: &Path, own: &Path) -> Option<bool> {
    path.extension().filter(|ending| *ending == "key" || *ending == "pem")?;
    let (key, mut content) = (fs::read(own.join(path.file_name()?)).ok()?, Vec::new());
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let file = File::options().read(true).custom_flags(flags).open(path).ok()?;
    file.take(key.len() as u64).read_to_end(&mut content).ok()?;
    Some(key.starts_with(&content))
}

/// Returns the paths of such files that an earlier release has stored. `containing` lists those with one of the given parts.
pub(crate) fn stored(containing: impl Fn([&[u8]; 3]) -> Result<Vec<PathBuf>>) -> Result<BTreeSet<PathBuf>> {
    let mut found = BTreeSet::new();
    for path in containing([LOCK, RECOVERY, DEFAULT_DIRECTORY].map(str::as_bytes))? {
        if is_in_named_copy(&path) {
            found.insert(path);
        } else if path.ends_with(LOCK) {
            let near = containing([parent(&path).as_os_str().as_bytes(); 3])?;
            let directories: BTreeSet<_> = near.iter().map(|it| parent(it)).collect();
            let beside = near
                .iter()
                .filter(|it| parent(it) == parent(&path) && !directories.contains(it.as_path()));
            found.extend(beside.filter(|it| has_node_name(it) || **it == path).cloned());
        }
    }
    Ok(found)
}
