//! Reads and patches the rows of a content, which cover it without gaps. A row has either data or a number of zeros.

use std::ops::Range;
use std::sync::LazyLock;

use dqlitepy::{Connection as Session, Result, Row, params};

use crate::file::patch::Patch;
use crate::stored::batch::Call;
use crate::stored::store::rows;

pub(crate) const INSERT: &str = "INSERT INTO chunks VALUES (?1, ?2, ?3, ?4, ?5)";
/// The rows of the content ?1 that have bytes from ?2 to ?3.
const OVERLAPPING: &str =
    "content = ?1 AND start < ?3 AND start >= (SELECT max(start) FROM chunks WHERE content = ?1 AND start <= ?2)";
/// Splits the row of zeros that spans the offset ?2, if there is one.
const SPLIT_HOLE: &str = "INSERT OR REPLACE INTO chunks \
    SELECT content, iif(is_tail, ?2, start), x'', iif(is_tail, start + zeros - ?2, ?2 - start), ?3 \
    FROM chunks CROSS JOIN (SELECT 0 AS is_tail UNION ALL SELECT 1) \
    WHERE content = ?1 AND start = (SELECT max(start) FROM chunks WHERE content = ?1 AND start < ?2) \
    AND length(data) = 0 AND start + zeros > ?2";
/// Writes the bytes ?4, at whose ends the holes have been split. A row with data keeps its size, so SQLite writes only the
/// pages that differ.
static OVERWRITE: LazyLock<String> = LazyLock::new(|| {
    format!(
        "UPDATE chunks SET version = ?5, zeros = 0, data = iif(zeros > 0, substr(?4, start - ?2 + 1, zeros), CAST(\
         substr(data, 1, max(0, ?2 - start)) || substr(?4, max(0, start - ?2) + 1, start + length(data) - max(start, ?2)) \
         || substr(data, ?3 - start + 1) AS BLOB)) WHERE {OVERLAPPING}"
    )
});
const MOST_READ: i64 = 1 << 20;

pub(crate) struct Chunk {
    pub(crate) range: Range<i64>,
    /// Empty for zeros.
    pub(crate) data: Vec<u8>,
}

/// Returns about the first megabyte of a part of a content. Returns nothing if that has been freed.
pub(crate) fn read(session: &Session, is_mutable: bool, content: i64, mut wanted: Range<i64>) -> Result<Vec<Chunk>> {
    let zeros = if is_mutable { "zeros" } else { "0" };
    let sql = format!("SELECT start, data, {zeros} FROM chunks WHERE {OVERLAPPING} ORDER BY start");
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
    let part = |row: &Row<'_>| Ok(row.get(0)?..row.get(1)?);
    let changed = rows(session, sql, params![content, size, head], part)?;
    let runs = changed.chunk_by(|one, next| one.end == next.start);
    Ok(runs.map(|run| run[0].start..run[run.len() - 1].end).collect())
}

/// Returns the calls that apply patches, and give each row that they write this version.
pub(crate) fn patching(patches: impl Iterator<Item = Patch>, version: i64) -> impl Iterator<Item = Call> {
    // Equal statements follow each other, so that they share their requests in a large transaction too.
    let mut stages = [const { Vec::new() }; 6];
    let [disowned, removed, shortened, split, overwritten, added] = &mut stages;
    for patch in patches {
        let (content, floor) = (patch.result.id, patch.floor);
        if patch.base.size > 0 {
            // A restore cannot bring back a former name whose bytes are gone.
            let kept = patch.runs.first().map_or(floor, |(start, _)| floor.min(*start));
            let sql = "UPDATE entries SET size = -1 WHERE content = ?1 AND deleted NOTNULL AND size > ?2";
            disowned.push((sql, params![content, kept].to_vec()));
            // An abandoned upload may have left rows beyond the end.
            let sql = "DELETE FROM chunks WHERE content = ?1 AND start >= ?2";
            removed.push((sql, params![content, floor].to_vec()));
        }
        if floor < patch.base.size {
            let sql = "UPDATE chunks SET data = coalesce(substr(data, 1, min(length(data), ?2 - start)), x''), zeros = min(zeros, ?2 - start) \
                       WHERE content = ?1 AND start = (SELECT max(start) FROM chunks WHERE content = ?1)";
            shortened.push((sql, params![content, floor].to_vec()));
        }
        let mut add = |start: i64, data: &[u8], zeros: i64| {
            if !data.is_empty() || zeros > 0 {
                added.push((INSERT, params![content, start, data, zeros, version].to_vec()));
            }
        };
        let mut end = floor;
        for (start, run) in patch.runs {
            let (inside, beyond) = run.split_at((floor - start).clamp(0, run.len() as i64) as usize);
            let middle = start + inside.len() as i64;
            if !inside.is_empty() {
                split.extend([start, middle].map(|at| (SPLIT_HOLE, params![content, at, version].to_vec())));
                overwritten.push((
                    OVERWRITE.as_str(),
                    params![content, start, middle, inside, version].to_vec(),
                ));
            }
            if !beyond.is_empty() {
                add(end, &[], middle - end);
                add(middle, beyond, 0);
                end = middle + beyond.len() as i64;
            }
        }
        add(end, &[], patch.result.size - end);
    }
    stages.into_iter().flatten()
}
