//! Checks the path of a URI with keys. Only its last part names the database, and no file there holds the data.

use std::path::{Component, Path, PathBuf};

use super::opener::Opener;
use crate::error::{Error, Result};

const SQLITE_HEADER: &[u8] = b"SQLite format 3\0";

/// Refuses every folder except the node's `dir` and its parent, because `ada/app.db` and `bob/app.db` would be one database.
pub(super) fn check_folder(path: &Path, dir: Option<&Path>, database: &str) -> Result<()> {
    let folder = resolve(path.parent().unwrap_or(path));
    if let Some(dir) = dir.filter(|dir| !dir.exists() && folder.join("info.yaml").exists()) {
        return Err(Error::invalid(format!(
            "{} is a node's directory, but dir names the new directory {}, because a relative dir begins at the folder of the \
             database's path. What to do: set dir to \".\", or give the database's name without a folder",
            folder.display(),
            dir.display()
        )));
    }
    if dir.is_some_and(|dir| dir.ancestors().take(2).any(|it| resolve(it) == folder)) {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "{} would be the same database as {database} in any other folder, because only the last part of a path names it. What \
         to do: give the name without a folder, or set alias=yes to keep the path. For separate data, choose another file name",
        path.display()
    )))
}

/// Returns the error for an empty database if a SQLite file lies at its path.
pub(super) fn doubt_about_file(path: &Path, opener: &dyn Opener) -> Option<String> {
    let has_content = path.metadata().is_ok_and(|it| it.is_file() && it.len() > 0);
    (has_content && opener.read_start(SQLITE_HEADER.len())? == SQLITE_HEADER).then(|| {
        format!(
            "{} is a local file, whose data the cluster's empty database lacks. What to do: replicate it with `dqlitepy \
             convert`, or move it away and open the database again to begin empty",
            path.display()
        )
    })
}

/// Follows links and `..`, also in a path that does not exist.
pub(crate) fn resolve(path: &Path) -> PathBuf {
    path.components().fold(PathBuf::new(), |mut resolved, part| {
        match part {
            Component::ParentDir => _ = resolved.pop(),
            _ => resolved.push(part),
        }
        resolved.canonicalize().unwrap_or(resolved)
    })
}
