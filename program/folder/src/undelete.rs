//! Brings a deleted database back.

use std::env;
use std::io::ErrorKind::NotFound;
use std::path::Path;

use dqlitepy_base::failure::{Failure, Result, file_failed};

use crate::catalog::{Catalog, Deleted};
use crate::rule::is_relative;

/// `wanted` is a former path or a database's name. Returns that database with its new path.
pub fn undelete(catalog: &Catalog, root: &Path, wanted: &str, new_path: Option<&str>) -> Result<Deleted> {
    let relative = |path: &str| {
        // From outside the folder, `data/app.db` is what the shell completes. Other relative paths begin at the folder.
        let here = env::current_dir().ok().filter(|here| !here.starts_with(root));
        let full = here.unwrap_or_default().join(path);
        let inside = full.strip_prefix(root).ok().and_then(Path::to_str).unwrap_or(path);
        let inside = Some(inside.to_owned()).filter(|it| is_relative(it));
        inside.ok_or_else(|| Failure::new(format!("{path} is no path below {}", root.display())))
    };
    let mut all = catalog.deleted()?;
    // A database that cannot be shown at its path is out of the programs' reach too.
    let is_hidden = |path: &str| {
        root.join(path)
            .symlink_metadata()
            .map_or_else(|error| error.kind() != NotFound, |it| !it.is_file())
    };
    let hidden = catalog
        .live()?
        .into_iter()
        .filter(|(path, _)| new_path.is_some() && is_hidden(path));
    all.splice(
        ..0,
        hidden.map(|(path, name)| Deleted {
            name,
            path,
            time: "its last commit".to_owned(),
        }),
    );
    let is_listed = all.iter().any(|it| it.path == wanted);
    let wanted = if is_listed {
        wanted.to_owned()
    } else {
        relative(wanted)?
    };
    let deleted = all.into_iter().find(|it| it.path == wanted || it.name == wanted);
    let deleted = deleted.ok_or_else(|| {
        Failure::new(format!(
            "no deleted database is {wanted}. What to do: see `dqlitepy folder list`"
        ))
    })?;
    let path = new_path.map_or(Ok(deleted.path), relative)?;
    if let Some(error) = root
        .join(&path)
        .symlink_metadata()
        .err()
        .filter(|error| error.kind() != NotFound)
    {
        return Err(file_failed(Path::new(&path))(error));
    }
    // A stale placeholder of a stopped host is no obstacle.
    let is_taken = root
        .join(&path)
        .symlink_metadata()
        .is_ok_and(|it| it.len() != crate::protocol::PLACEHOLDER_SIZE);
    if is_taken || !catalog.undelete(&deleted.name, &path)? {
        return Err(Failure::new(format!(
            "{path} is in use. What to do: choose another path with --as, or move that file first"
        )));
    }
    Ok(Deleted { path, ..deleted })
}
