//! Checks a SQLite file for corruption, even if its schema needs features that our SQLite lacks.

use crate::engine::sqlite::SqliteFile;
use crate::error::{Error, Kind, Result};
use crate::pages::{LOCK_PAGE, PAGE_SIZE};

/// How thoroughly a valid file was checked.
pub(super) enum Checked {
    Completely,
    /// Only the page structure was checked, because SQLite's integrity check could not run. The error gives the cause: an
    /// application-defined collation, function or tokenizer, or an unparsable schema.
    PagesOnly(Error),
}

pub(super) fn check(file: &SqliteFile) -> Result<Checked> {
    // A row that breaks a CHECK is data, not damage.
    file.run("PRAGMA ignore_check_constraints = ON")?;
    match quick_check(file) {
        Ok(verdict) if verdict == "ok" => Ok(Checked::Completely),
        Ok(verdict) => Err(damaged(&verdict)),
        Err(reason) if reason.kind() == Kind::Invalid => check_pages(file).map(|()| Checked::PagesOnly(reason)),
        Err(error) => Err(error),
    }
}

fn damaged(how: &str) -> Error {
    Error::invalid(format!("the database is damaged: {how}"))
}

fn quick_check(file: &SqliteFile) -> Result<String> {
    let mut found = file.query("PRAGMA quick_check(1)")?;
    if found.step()? {
        found.text(0)
    } else {
        Ok(String::new())
    }
}

/// Checks that every page belongs to exactly one b-tree or is free. dbstat walks the trees without reading their rows.
fn check_pages(file: &SqliteFile) -> Result<()> {
    // This fails for a file that is cut off; with writable_schema SQLite would overlook that.
    file.number("PRAGMA schema_version")?;
    file.run("PRAGMA writable_schema = ON")?;
    let mut found = file.query("SELECT count(*), count(DISTINCT pageno), sum(pagetype = 'corrupted') FROM dbstat")?;
    found.step()?;
    let (used, distinct, corrupted) = (found.integer(0)?, found.integer(1)?, found.integer(2)?);
    let (pages, page_size) = (file.number("PRAGMA page_count")?, file.number("PRAGMA page_size")?);
    let has_lock_page = pages * page_size >= i64::from(LOCK_PAGE - 1) * PAGE_SIZE as i64 + page_size;
    let others = pages - used - file.number("PRAGMA freelist_count")? - i64::from(has_lock_page);
    // Auto-vacuum adds a map with 5 bytes for each page. Up to 255 bytes of every page may be reserved.
    let maps = match file.number("PRAGMA auto_vacuum")? {
        0 => 0,
        _ => pages / ((page_size - 255) / 5) + 1,
    };
    if corrupted == 0 && used == distinct && (0..=maps).contains(&others) {
        return Ok(());
    }
    Err(damaged(
        "some pages are unreadable, used twice, or missing from their tables",
    ))
}
