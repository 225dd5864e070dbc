//! The command `marker`: writes a new marker.

use std::fs;
use std::path::Path;

use dqlitepy_base::failure::{Failure, Result, file_failed};
use dqlitepy_base::report;
use dqlitepy_common::marker::leave_trace;
use dqlitepy_folder::with_suffix;

use super::options::MarkerOptions;

pub(crate) fn create(options: &MarkerOptions) -> Result<i32> {
    let file = &options.file;
    let name = file.file_name();
    let name = name.ok_or_else(|| Failure::new(format!("{} is not the name of a file", file.display())))?;
    let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty());
    let folder = fs::canonicalize(folder.unwrap_or(Path::new("."))).map_err(file_failed(file))?;
    let marker = options.marker(folder.join(name))?;
    // A SQLite without the extension would take such a file for the marker's own, and write its pages into the marker.
    for path in ["", "-wal", "-journal"].map(|suffix| with_suffix(&marker.path, suffix)) {
        if let Ok(found) = path.symlink_metadata() {
            let advice = if found.is_file() && found.len() == 0 {
                "it is empty, so delete it and repeat this command"
            } else {
                "use dqlitepy convert for a SQLite database; edit or delete an old marker. If a local database has taken the \
                 place of a lost marker, move it away"
            };
            return Err(Failure::new(format!("{} exists. What to do: {advice}", path.display())));
        }
    }
    let draft = marker.draft()?;
    marker.claim_database(draft.path())?;
    let placed = draft.persist_noclobber(&marker.path);
    placed.map_err(|error| file_failed(file)(error.error))?;
    leave_trace(&marker.path);
    marker.sync_folder()?;
    report::line(&format!(
        "{} is a marker of the database {}",
        file.display(),
        marker.database()
    ))?;
    Ok(0)
}
