//! Replaces a database with a SQLite file, and keeps a safety copy.

use std::fs;
use std::path::Path;

use dqlitepy::RestoreMode;
use dqlitepy_base::failure::Result;
use dqlitepy_base::terminal::{Bar, Running, Unit};

use super::session::{Connection, open};

/// Bytes of the largest file that replaces a database in one commit in memory mode.
const LARGEST_ATOMIC: u64 = 480 << 20;

/// Replaces a database by a SQLite file. Returns the name of the safety copy, unless the database had no tables.
pub fn replace(connection: &Connection, database: &str, path: &str) -> Result<Option<String>> {
    let session = open(connection, database, true)?;
    let copy = copy_name(database);
    if fs::metadata(path).is_ok_and(|file| file.len() > LARGEST_ATOMIC) {
        eprintln!(
            "The file is larger than 480 MiB, so other sessions see an empty database until the restore is done, unless \
             every member uses file mode."
        );
    }
    let _running = Running::session(&session);
    let bar = Bar::new("restore", Unit::Bytes);
    let mode = RestoreMode::ReplaceAnySize {
        safety_copy: Path::new(&copy),
    };
    session.restore_with(path, mode, |done, total| bar.update(done, total))?;
    Ok(Path::new(&copy).exists().then_some(copy))
}

/// Returns an unused name for a safety copy in the working directory. An earlier copy may be the only one of its data.
pub fn copy_name(database: &str) -> String {
    let first = format!("{database}.before-restore");
    let numbered = (2..100_000).map(|number| format!("{first}.{number}"));
    let mut names = std::iter::once(first.clone()).chain(numbered);
    // The library refuses a name that exists.
    let unused = names.find(|name| fs::symlink_metadata(name).is_err());
    unused.unwrap_or_else(|| first.clone())
}
