//! Finds the file that a user's output path means.
//!
//! Output gets its name by a rename when it is complete. A rename onto the path itself would replace a link, a FIFO or a device.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::directory::{LOCK, is_state_file};

/// The number of links that Linux follows in one path.
const MOST_LINKS: usize = 40;

/// Follows symbolic links to a regular file or to an unused name. Returns None for anything that a rename must not replace.
///
/// # Errors
/// The path cannot be followed, or leads to a node's own file.
pub fn replaceable(path: &Path) -> io::Result<Option<PathBuf>> {
    let mut path = path.to_owned();
    for _ in 0..=MOST_LINKS {
        let link = fs::read_link(&path);
        // The kernel follows the link too, so that its protection against other users' links in /tmp applies.
        match fs::metadata(&path) {
            Ok(found) if !found.is_file() => return Ok(None),
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let Ok(link) = link else {
            return refuse_node_file(&path).map(|()| Some(path));
        };
        // A link such as /dev/stdout leads to a descriptor, whose holder would keep the replaced file.
        if fs::canonicalize(folder(&path)).is_ok_and(|it| it.starts_with("/proc")) {
            return Ok(None);
        }
        path = folder(&path).join(link);
    }
    Err(io::Error::other("too many levels of symbolic links"))
}

/// Refuses a missing file too, because a node acts on the mere presence of some names.
fn refuse_node_file(path: &Path) -> io::Result<()> {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    if (name == LOCK || is_state_file(name)) && path.with_file_name(LOCK).symlink_metadata().is_ok() {
        return Err(io::Error::other(
            "that name belongs to the node of this data directory, and nothing was written. What to do: use another folder",
        ));
    }
    Ok(())
}

/// Follows symbolic links, for output that cannot be streamed.
///
/// # Errors
/// The path cannot be followed, or is not [`replaceable`].
pub fn regular_file(path: &Path) -> io::Result<PathBuf> {
    replaceable(path)?.ok_or_else(|| {
        io::Error::other(
            "it is not a regular file, and was left as it is. What to do: name a regular file or a new one",
        )
    })
}

/// Returns the folder of a file: "." for a bare name.
#[must_use]
pub fn folder(path: &Path) -> &Path {
    path.parent()
        .filter(|it| !it.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
}

/// Explains an error from creating a temporary file beside `path`, which may itself be writable.
#[must_use]
pub fn explain(path: &Path, error: io::Error) -> io::Error {
    if !matches!(
        error.kind(),
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem
    ) {
        return error;
    }
    let folder = std::path::absolute(folder(path)).unwrap_or_else(|_| folder(path).to_owned());
    io::Error::other(format!(
        "no file can be created in {}: {}. What to do: use a folder that this user can write",
        folder.display(),
        error.kind()
    ))
}
