//! Brings a deleted database back.

use std::env;
use std::path::Path;

use crate::catalog::{Catalog, Deleted};
use crate::error::{Error, Result};
use crate::rule::is_relative;

/// `wanted` is a former path or a database's name. Returns that database with its new path.
pub fn undelete(catalog: &Catalog, root: &Path, wanted: &str, new_path: Option<&str>) -> Result<Deleted> {
    let relative = |path: &str| {
        // From outside the folder, `data/app.db` is what the shell completes. Other relative paths begin at the folder.
        let here = env::current_dir().ok().filter(|here| !here.starts_with(root));
        let full = here.unwrap_or_default().join(path);
        let inside = full.strip_prefix(root).ok().and_then(Path::to_str).unwrap_or(path);
        let inside = Some(inside.to_owned()).filter(|it| is_relative(it));
        inside.ok_or_else(|| Error::new(format!("{path} is no path below {}", root.display())))
    };
    let all = catalog.deleted()?;
    let is_listed = all.iter().any(|it| it.path == wanted);
    let wanted = if is_listed {
        wanted.to_owned()
    } else {
        relative(wanted)?
    };
    let deleted = all.into_iter().find(|it| it.path == wanted || it.name == wanted);
    let deleted = deleted.ok_or_else(|| {
        Error::new(format!(
            "no deleted database is {wanted}. What to do: see `dqlitepy folder list`"
        ))
    })?;
    let path = new_path.map_or(Ok(deleted.path), relative)?;
    // A stale placeholder of a stopped host is no obstacle.
    let is_taken = root
        .join(&path)
        .symlink_metadata()
        .is_ok_and(|it| it.len() != crate::protocol::PLACEHOLDER_SIZE);
    if is_taken || !catalog.undelete(&deleted.name, &path)? {
        return Err(Error::new(format!(
            "{path} is in use. What to do: choose another path with --as, or move that file first"
        )));
    }
    Ok(Deleted { path, ..deleted })
}
