//! Reads and patches the rows of a content, which cover it without gaps. A row has either data or a number of zeros.

use std::ops::Range;

use dqlitepy::{Connection as Session, Result, Row, params};

use crate::patch::Patch;

pub(crate) const INSERT: &str = "INSERT INTO chunks VALUES (?, ?, ?, ?, ?)";
/// The rows of the content ?1 that have bytes from ?2 to ?3.
const OVERLAPPING: &str = "FROM chunks WHERE content = ?1 AND start < ?3 \
    AND start >= (SELECT max(start) FROM chunks WHERE content = ?1 AND start <= ?2) ORDER BY start";
const MOST_READ: i64 = 1 << 20;

pub(crate) struct Chunk {
    pub(crate) range: Range<i64>,
    /// Empty for zeros.
    pub(crate) data: Vec<u8>,
}

/// Returns the expression for a row's number of zeros.
pub(crate) fn zeros(is_mutable: bool) -> &'static str {
    if is_mutable { "zeros" } else { "0" }
}

/// Returns about the first megabyte of a part of a content. Returns nothing if that has been freed.
pub(crate) fn read(session: &Session, is_mutable: bool, content: i64, mut wanted: Range<i64>) -> Result<Vec<Chunk>> {
    let sql = format!("SELECT start, data, {} {OVERLAPPING}", zeros(is_mutable));
    let last = wanted.end.min(wanted.start.saturating_add(MOST_READ));
    let (mut rows, mut chunks) = (session.query(&sql, params![content, wanted.start, last])?, Vec::new());
    while let Some(row) = rows.next_row()? {
        let (start, mut data): (i64, Vec<u8>) = (row.get(0)?, row.get(1)?);
        let length = if data.is_empty() {
            row.get(2)?
        } else {
            data.len() as i64
        };
        let end = wanted.end.min(start.saturating_add(length));
        if start >= 0 && (start..end).contains(&wanted.start) {
            data.truncate((end - start) as usize);
            data.drain(..data.len().min((wanted.start - start) as usize));
            chunks.push(Chunk {
                range: wanted.start..end,
                data,
            });
            wanted.start = end;
        }
    }
    rows.close().map(|()| chunks)
}

/// Returns the parts of a content's first `size` bytes that were changed after a head.
pub(crate) fn changed_since(session: &Session, content: i64, size: i64, head: i64) -> Result<Vec<Range<i64>>> {
    let sql = "SELECT start, min(?2, start + length(data) + zeros) FROM chunks INDEXED BY versions \
               WHERE content = ?1 AND version > 0 AND version > ?3 AND start < ?2 ORDER BY start";
    let (mut rows, mut parts) = (
        session.query(sql, params![content, size, head])?,
        Vec::<Range<i64>>::new(),
    );
    while let Some(row) = rows.next_row()? {
        let (start, end) = (row.get(0)?, row.get(1)?);
        let joined = parts.pop_if(|last| last.end == start);
        parts.push(joined.map_or(start, |last| last.start)..end);
    }
    rows.close().map(|()| parts)
}

/// Applies patches, and gives each row that they write this version.
pub(crate) fn apply<'a>(session: &Session, patches: impl Iterator<Item = &'a Patch>, version: i64) -> Result<()> {
    let mut added = Vec::new();
    for patch in patches {
        let (content, floor) = (patch.result.id, patch.floor);
        if patch.base.size > 0 {
            // A restore cannot bring back a former name whose bytes are gone.
            let kept = patch.runs.first().map_or(floor, |(start, _)| floor.min(*start));
            let sql = "UPDATE entries SET size = -1 WHERE content = ? AND deleted NOTNULL AND size > ?";
            session.execute(sql, params![content, kept])?;
            // An abandoned upload may have left rows beyond the end.
            session.execute(
                "DELETE FROM chunks WHERE content = ? AND start >= ?",
                params![content, floor],
            )?;
        }
        if floor < patch.base.size {
            let sql = "UPDATE chunks SET data = coalesce(substr(data, 1, min(length(data), ?2 - start)), x''), zeros = min(zeros, ?2 - start) \
                       WHERE content = ?1 AND start = (SELECT max(start) FROM chunks WHERE content = ?1)";
            session.execute(sql, params![content, floor])?;
        }
        let mut end = floor;
        for (start, run) in &patch.runs {
            let (inside, beyond) = run.split_at((floor - start).clamp(0, run.len() as i64) as usize);
            if !inside.is_empty() {
                overwrite(session, content, *start, inside, version)?;
            }
            if !beyond.is_empty() {
                let start = floor.max(*start);
                added.extend([(content, end, &[][..], start - end), (content, start, beyond, 0)]);
                end = start + beyond.len() as i64;
            }
        }
        added.push((content, end, &[], patch.result.size - end));
    }
    insert(session, added, version)
}

/// Each row has its content, start, data and zeros. Leaves empty ones out.
fn insert(session: &Session, mut rows: Vec<(i64, i64, &[u8], i64)>, version: i64) -> Result<()> {
    rows.retain(|(_, _, data, zeros)| !data.is_empty() || *zeros > 0);
    if rows.is_empty() {
        return Ok(());
    }
    let values = rows
        .into_iter()
        .map(|(content, start, data, zeros)| params![content, start, data, zeros, version].to_vec());
    session.execute_many(INSERT, values).map(drop)
}

fn overwrite(session: &Session, content: i64, start: i64, bytes: &[u8], version: i64) -> Result<()> {
    let end = start + bytes.len() as i64;
    let describe = |row: &Row<'_>| Ok((row.get(0)?, row.get(1)?, row.get(2)?));
    let rows: Result<Vec<(i64, i64, bool)>> = session
        .prepare(&format!(
            "SELECT start, start + length(data) + zeros, zeros > 0 {OVERLAPPING}"
        ))?
        .query_map(params![content, start, end], describe)?
        .collect();
    for (first, last, is_hole) in rows? {
        let (low, high) = (first.max(start), last.min(end));
        let part = bytes
            .get((low - start) as usize..(high - start) as usize)
            .unwrap_or_default();
        if is_hole {
            session.execute(
                "DELETE FROM chunks WHERE content = ? AND start = ?",
                params![content, first],
            )?;
            let parts = vec![
                (content, first, &[][..], low - first),
                (content, low, part, 0),
                (content, high, &[], last - high),
            ];
            insert(session, parts, version)?;
        } else {
            // The row keeps its size, so SQLite writes only the pages that differ.
            let sql = "UPDATE chunks SET data = CAST(substr(data, 1, ?) || ? || substr(data, ?) AS BLOB), version = ? \
                       WHERE content = ? AND start = ?";
            session.execute(
                sql,
                params![low - first, part, high - first + 1, version, content, first],
            )?;
        }
    }
    Ok(())
}
