//! Opens the SQLite file to restore from, checks it for corruption, and converts it to 4096-byte pages if necessary.

use std::path::{Path, absolute};

use dqlitepy_common::sql::quoted_text;

use crate::db::backup::Watch;
use crate::db::backup::check::{Checked, check};
use crate::db::backup::scratch::{Scratch, with_ending};
use crate::engine::sqlite::{Access, SqliteFile};
use crate::error::{Error, Kind, Result};
use crate::pages::PAGE_SIZE;

/// A consistent view of a SQLite file, unaffected by concurrent writers.
pub(super) struct Source {
    pub(super) file: SqliteFile,
    pub(super) pages: u32,
    pub(super) checked: Checked,
    /// The temporary copy that `file` reads if the original could not be used directly. It is deleted on drop.
    _copy: Option<Scratch>,
}

impl Source {
    pub(super) fn open(path: &Path, watch: &mut Watch<'_>) -> Result<Self> {
        let file = SqliteFile::open(path, Access::Foreign)?;
        file.run("BEGIN")?;
        watch.at(0, 0)?;
        let checked = watch.over(&file, || check(&file))?;
        let pages = file.number("PRAGMA page_count")?;
        if pages == 0 {
            return Err(Error::invalid("the file is empty, and no SQLite database"));
        }
        if file.number("PRAGMA page_size")? != PAGE_SIZE as i64 {
            return Self::converted(path, &file, checked, watch);
        }
        // SQLite keeps the WAL beside the target of a symbolic link. While it is empty, our read lock keeps the file as it is.
        let wal = with_ending(
            &dqlitepy_common::directory::resolve(path).unwrap_or_else(|_| path.to_owned()),
            "-wal",
        );
        if wal.metadata().map_or(true, |wal| wal.len() == 0) {
            return Self::new(file, pages, checked, None);
        }
        let scratch = scratch_for(path)?;
        let copy = SqliteFile::open(scratch.path(), Access::Own)?;
        copy.run("PRAGMA synchronous = OFF")?;
        file.copy_into(&copy, &mut || watch.at(0, 0))?;
        copy.run("PRAGMA writable_schema = ON")?;
        Self::new(copy, pages, checked, Some(scratch))
    }

    /// Copies the database into a temporary file with 4096-byte pages. It uses VACUUM INTO, which unlike VACUUM keeps all rowids.
    fn converted(path: &Path, file: &SqliteFile, checked: Checked, watch: &mut Watch<'_>) -> Result<Self> {
        let scratch = scratch_for(path)?;
        // An absolute name is never taken for a URI, and a literal of doubled quotes stays text.
        let name = absolute(scratch.path()).map_err(|error| Error::internal(error.to_string()))?;
        let name = quoted_text(&name.to_string_lossy());
        // With writable_schema, which the check may have set, the copy would silently lack tables that cannot be parsed.
        let convert =
            format!("COMMIT; PRAGMA writable_schema = RESET; PRAGMA page_size = {PAGE_SIZE}; VACUUM INTO {name}");
        watch.over(file, || file.run(&convert)).map_err(|error| match error.kind() {
            Kind::Invalid => error.with(
                "the file's pages have to be converted to 4096 bytes: run \"PRAGMA page_size = 4096; VACUUM INTO 'copy.db'\" \
                 in the application that owns it, and restore the copy",
            ),
            _ => error,
        })?;
        let copy = SqliteFile::open(scratch.path(), Access::Foreign)?;
        let pages = copy.number("PRAGMA page_count")?;
        Self::new(copy, pages, checked, Some(scratch))
    }

    fn new(file: SqliteFile, pages: i64, checked: Checked, copy: Option<Scratch>) -> Result<Self> {
        let pages = u32::try_from(pages).map_err(|_| Error::invalid("the file has too many pages"))?;
        let source = Self {
            file,
            pages,
            checked,
            _copy: copy,
        };
        // SQLite accepts a file whose last page is cut off.
        source.read(pages, &mut [0; PAGE_SIZE])?;
        Ok(source)
    }

    /// Fills `into` with consecutive pages, starting at the 1-based page number `first`.
    pub(super) fn read(&self, first: u32, into: &mut [u8]) -> Result<()> {
        self.file.read_at(u64::from(first - 1) * PAGE_SIZE as u64, into)
    }
}

/// Creates a temporary file that can take a copy of the file at `path`. It is placed beside that file if possible, or else in the
/// system's temporary folder.
fn scratch_for(path: &Path) -> Result<Scratch> {
    let made = Scratch::beside(path).or_else(|_| Scratch::beside(&std::env::temp_dir().join("copy")));
    made.map(|(scratch, _)| scratch)
}
