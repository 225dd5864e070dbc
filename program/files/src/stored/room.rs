//! The statements that give the room of deleted files back.
//!
//! Room returns in three stages: deleted entries *release* their content, its chunks are *collected*, and the database *shrinks*.

use dqlitepy::{Connection as Session, Result, params};

use crate::stored::store::{rows, value};

/// How many contents a transaction releases, and how many rows it collects.
pub(crate) const COLLECTED: usize = 64;
/// How many pages a transaction moves. A node tries up to 1 MiB on a full disk too.
pub(crate) const STEP: i64 = 200;
const UNUSED: &str = "SELECT content FROM unused WHERE content IS NOT ?1 AND content <= ?2 ORDER BY content LIMIT 64";

/// A content that only deleted entries name.
pub(crate) struct Deleted {
    pub(crate) content: i64,
    pub(crate) size: u64,
    /// When it lost its last name.
    pub(crate) time: i64,
    /// When the first of its names was created.
    pub(crate) created: i64,
}

/// The contents that have no entry because they are still being sent.
#[derive(Clone, Copy)]
pub(crate) struct Unfinished {
    pub(crate) background: Option<i64>,
    /// Higher ids belong to the running round.
    pub(crate) after: i64,
}

/// The latest deletion comes first.
pub(crate) fn deleted(session: &Session) -> Result<Vec<Deleted>> {
    let sql = "SELECT content, max(0, max(size)), max(deleted), min(created) FROM entries AS gone NOT INDEXED \
               WHERE id > (SELECT pruned FROM state) AND deleted NOTNULL AND content <> 0 GROUP BY content \
               HAVING NOT EXISTS (SELECT 1 FROM entries WHERE content = gone.content AND deleted ISNULL) ORDER BY 3 DESC";
    rows(session, sql, &[], |row| {
        Ok(Deleted {
            content: row.get(0)?,
            size: row.get(1)?,
            time: row.get(2)?,
            created: row.get(3)?,
        })
    })
}

pub(crate) fn stored_bytes(session: &Session, content: i64) -> Result<u64> {
    let sql = "SELECT coalesce(sum(length(data)), 0) FROM chunks WHERE content = ?";
    value(session, sql, params![content])
}

/// The deleted entries stay, because they tell the waiting hosts what to remove.
pub(crate) fn release(session: &Session, contents: &[i64]) -> Result<()> {
    let statements = [
        "UPDATE entries SET content = 0, size = -1 WHERE content = ?1 AND deleted NOTNULL",
        "INSERT OR IGNORE INTO unused SELECT ?1 WHERE NOT EXISTS (SELECT 1 FROM entries WHERE content = ?1)",
    ];
    let rows: Vec<_> = contents.iter().map(|content| params![*content].to_vec()).collect();
    for sql in statements.into_iter().filter(|_| !rows.is_empty()) {
        session.execute_many(sql, &rows)?;
    }
    Ok(())
}

pub(crate) fn has_unused(session: &Session, except: Unfinished) -> Result<bool> {
    let sql = format!("SELECT EXISTS ({UNUSED})");
    value(session, &sql, params![except.background, except.after])
}

pub(crate) fn collect(session: &Session, except: Unfinished) -> Result<()> {
    for sql in [
        format!(
            "DELETE FROM chunks WHERE rowid IN (SELECT rowid FROM chunks WHERE content IN ({UNUSED}) LIMIT {COLLECTED})"
        ),
        format!(
            "DELETE FROM unused WHERE content IN ({UNUSED}) AND NOT EXISTS (SELECT 1 FROM chunks WHERE content = unused.content)"
        ),
    ] {
        session.execute(&sql, params![except.background, except.after])?;
    }
    Ok(())
}

/// Returns the contents that an abandoned upload has continued beyond their published size, each with that size.
pub(crate) fn overlong(session: &Session) -> Result<Vec<[i64; 2]>> {
    let sql = "SELECT content, published FROM (SELECT content, max(size) AS published FROM entries \
               WHERE size > 0 AND id <= (SELECT head FROM state) GROUP BY content) AS file \
               WHERE EXISTS (SELECT 1 FROM chunks WHERE content = file.content AND start >= published)";
    rows(session, sql, &[], |row| Ok([row.get(0)?, row.get(1)?]))
}

/// Deletes some of the last rows beyond a content's size. Returns how many.
pub(crate) fn trim(session: &Session, [content, size]: [i64; 2]) -> Result<u64> {
    let sql = format!(
        "DELETE FROM chunks WHERE rowid IN \
         (SELECT rowid FROM chunks WHERE content = ? AND start >= ? ORDER BY start DESC LIMIT {COLLECTED})"
    );
    session.execute(&sql, params![content, size])
}

pub(crate) struct Pages {
    pub(crate) free: i64,
    /// False for a database from before 0.6, which only reuses its free pages.
    pub(crate) can_shrink: bool,
}

pub(crate) fn pages(session: &Session) -> Result<Pages> {
    let sql = "SELECT freelist_count, auto_vacuum > 0 FROM state, pragma_freelist_count, pragma_auto_vacuum";
    session.query_row(sql, &[], |row| {
        Ok(Pages {
            free: row.get(0)?,
            can_shrink: row.get(1)?,
        })
    })
}

/// Rewrites a new database so that it can shrink. The rewrite changes no row, and so needs no fence.
pub(crate) fn make_shrinkable(session: &Session) -> Result<()> {
    if pages(session)?.can_shrink {
        return Ok(());
    }
    session.execute_batch("PRAGMA auto_vacuum = INCREMENTAL; VACUUM")
}

pub(crate) fn shrink(session: &Session) -> Result<()> {
    session.execute_batch(&format!("PRAGMA incremental_vacuum({STEP})"))
}
