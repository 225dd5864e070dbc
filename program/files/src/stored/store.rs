//! The database that holds the files: its tables, and the statements that do not depend on who writes.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dqlitepy::{Connection as Session, FromSql, Node, OptionalExtension, ReadMode, Result, Row, Value, params};

use crate::file::entry::{Content, Entry, now};
use crate::file::tree::parents;
use crate::stored::batch::{self, Call};

pub const DATABASE: &str = "dqlitepy-files";
/// How long a deleted entry stays. Its content stays only while a backup may need it (`retention.rs`).
pub(crate) const KEEP_DELETED: Duration = Duration::from_secs(600);
pub(crate) const FORMAT: i64 = 2;
/// Format 1. A new database gets `MIGRATION` at once, and so has the same schema as a migrated one.
const SCHEMA: &str = "
    CREATE TABLE state(
        format INTEGER, origin INTEGER, stamp INTEGER, writer INTEGER, claims INTEGER, head INTEGER, pruned INTEGER,
        is_settled INTEGER, problem TEXT
    );
    INSERT INTO state VALUES (1, random(), random(), random(), 0, 0, 0, 0, NULL);
    CREATE TABLE rounds(head INTEGER PRIMARY KEY, stamp INTEGER NOT NULL, time INTEGER NOT NULL);
    INSERT INTO rounds VALUES (0, random(), 0);
    CREATE TABLE hosts(address TEXT PRIMARY KEY);
    CREATE TABLE moving(source TEXT NOT NULL, target TEXT NOT NULL);
    CREATE TABLE entries(
        id INTEGER PRIMARY KEY AUTOINCREMENT, path BLOB NOT NULL, mode INTEGER NOT NULL, uid INTEGER NOT NULL,
        gid INTEGER NOT NULL, modified INTEGER NOT NULL, content INTEGER NOT NULL, size INTEGER NOT NULL, hash BLOB NOT NULL,
        link INTEGER NOT NULL, created INTEGER NOT NULL, deleted INTEGER
    );
    CREATE INDEX paths ON entries(path);
    CREATE INDEX contents ON entries(content);
    CREATE TABLE chunks(content INTEGER, start INTEGER, data BLOB NOT NULL, PRIMARY KEY (content, start));
    CREATE TABLE unused(content INTEGER PRIMARY KEY);
    CREATE TRIGGER begun AFTER INSERT ON chunks WHEN new.start = 0 BEGIN INSERT INTO unused VALUES (new.content); END;
    CREATE TRIGGER used AFTER INSERT ON entries BEGIN DELETE FROM unused WHERE content = new.content; END;
    CREATE TRIGGER released AFTER DELETE ON entries WHEN NOT EXISTS (SELECT 1 FROM entries WHERE content = old.content)
    BEGIN INSERT OR IGNORE INTO unused VALUES (old.content); END;";
/// Leads to format 2, in which contents can change.
pub(crate) const MIGRATION: &str = "
    ALTER TABLE chunks ADD COLUMN zeros INTEGER DEFAULT 0;
    ALTER TABLE chunks ADD COLUMN version INTEGER DEFAULT 0;
    CREATE INDEX versions ON chunks(content, version) WHERE version > 0;
    DROP TRIGGER begun;
    CREATE TRIGGER begun AFTER INSERT ON chunks WHEN new.start = 0 AND NOT EXISTS (SELECT 1 FROM entries WHERE content = new.content)
    BEGIN INSERT OR IGNORE INTO unused VALUES (new.content); END;
    UPDATE state SET format = 2;";
pub(crate) const COLUMNS: &str = "path, mode, uid, gid, modified, content, size, link, hash";
pub(crate) const DISCARD_UNPUBLISHED: &str = "DELETE FROM entries WHERE id > (SELECT head FROM state)";

/// Names one published state of the files. Its random parts tell it from the states after a restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) origin: i64,
    pub(crate) head: i64,
    pub(crate) stamp: i64,
}

#[derive(Clone, Copy)]
pub(crate) struct State {
    pub(crate) position: Position,
    /// Changes with each transaction.
    pub(crate) stamp: i64,
    /// Changes with each claim.
    pub(crate) writer: i64,
    pub(crate) claims: i64,
    /// Deletions up to this id are forgotten.
    pub(crate) pruned: i64,
    pub(crate) is_settled: bool,
    /// The database has format 2. Hosts read format 1 too, and a claim migrates it.
    pub(crate) is_mutable: bool,
}

pub(crate) struct Change {
    pub(crate) id: i64,
    pub(crate) path: PathBuf,
    /// None for a deletion.
    pub(crate) entry: Option<Entry>,
    /// The beginning of a small file, which spares it a query.
    pub(crate) beginning: Vec<u8>,
}

pub(crate) fn open_session(node: &Node) -> Result<Session> {
    let session = node.open(DATABASE)?;
    session.set_read_mode(ReadMode::Linearizable)?;
    Ok(session)
}

/// Returns the first column of a query's first row.
pub(crate) fn value<T: FromSql>(session: &Session, sql: &str, values: &[Value]) -> Result<T> {
    session.query_row(sql, values, |row| row.get(0))
}

pub(crate) fn rows<T>(
    session: &Session,
    sql: &str,
    values: &[Value],
    map: fn(&Row<'_>) -> Result<T>,
) -> Result<Vec<T>> {
    session.prepare(sql)?.query_map(values, map)?.collect()
}

/// Returns the path in a row's first column.
fn path_in(row: &Row<'_>) -> Result<PathBuf> {
    Ok(OsString::from_vec(row.get(0)?).into())
}

/// Returns None if the database is empty.
pub(crate) fn format(session: &Session) -> Result<Option<i64>> {
    let exists: bool = value(session, "SELECT count(*) > 0 FROM sqlite_schema", &[])?;
    exists
        .then(|| value(session, "SELECT format FROM state", &[]))
        .transpose()
}

pub(crate) fn create(session: &mut Session) -> Result<()> {
    if format(session)?.is_some() {
        return Ok(());
    }
    session.run_transaction(|session| match format(session)? {
        Some(_) => Ok(()),
        None => session.execute_batch(&[SCHEMA, MIGRATION].concat()),
    })
}

pub(crate) fn state(session: &Session) -> Result<State> {
    let sql = "SELECT origin, head, rounds.stamp, state.stamp, writer, claims, pruned, is_settled, format > 1 \
               FROM state CROSS JOIN rounds USING (head)";
    session.query_row(sql, &[], |row| {
        Ok(State {
            position: Position {
                origin: row.get(0)?,
                head: row.get(1)?,
                stamp: row.get(2)?,
            },
            stamp: row.get(3)?,
            writer: row.get(4)?,
            claims: row.get(5)?,
            pruned: row.get(6)?,
            is_settled: row.get(7)?,
            is_mutable: row.get(8)?,
        })
    })
}

/// Returns whether the cluster replicates files, from a session on `DATABASE`.
pub fn is_in_use(session: &Session) -> Result<bool> {
    Ok(match format(session)? {
        Some(1..=FORMAT) => state(session)?.is_settled,
        other => other.is_some(),
    })
}

/// Returns which file the active host cannot store, and why, from a session on `DATABASE`.
pub fn problem(session: &Session) -> Result<Option<String>> {
    value(session, "SELECT problem FROM state", &[])
}

/// Returns the number of regular files and their bytes.
pub fn totals(session: &Session) -> Result<(u64, u64)> {
    let sql = "SELECT count(*), coalesce(sum(size), 0) FROM entries \
               WHERE deleted IS NULL AND mode & 0xf000 = 0x8000 AND id <= (SELECT head FROM state)";
    session.query_row(sql, &[], |row| Ok((row.get(0)?, row.get(1)?)))
}

pub(crate) fn has_passed(session: &Session, position: Position) -> Result<bool> {
    let sql = "SELECT count(*) FROM rounds WHERE head = ? AND stamp = ?";
    value(session, sql, params![position.head, position.stamp])
}

/// Returns the next few entries after an id, up to `head`.
pub(crate) fn changes(session: &Session, after: i64, head: i64, with_content: bool) -> Result<Vec<Change>> {
    let sql = format!(
        "SELECT {COLUMNS}, id, deleted IS NULL, CASE WHEN ?3 AND size <= 8192 AND deleted IS NULL THEN \
         (SELECT data FROM chunks WHERE content = entries.content AND start = 0) END \
         FROM entries WHERE id > ?1 AND id <= ?2 ORDER BY id LIMIT 256"
    );
    let change = |row: &Row<'_>| {
        let hash: Vec<u8> = row.get(8)?;
        let content = Content {
            id: row.get(5)?,
            size: row.get(6)?,
            hash: hash.try_into().unwrap_or_default(),
        };
        let entry = Entry {
            mode: row.get(1)?,
            user: row.get(2)?,
            group: row.get(3)?,
            modified: row.get(4)?,
            content,
            link: row.get(7)?,
        };
        Ok(Change {
            id: row.get(9)?,
            path: path_in(row)?,
            entry: row.get::<_, bool>(10)?.then_some(entry),
            beginning: row.get::<_, Option<Vec<u8>>>(11)?.unwrap_or_default(),
        })
    };
    rows(session, &sql, params![after, head, with_content], change)
}

/// Returns the mode of a path, unless it is deleted.
pub(crate) fn mode(session: &Session, path: &Path) -> Result<Option<u32>> {
    let sql = "SELECT mode FROM entries WHERE path = ? AND deleted IS NULL AND id <= (SELECT head FROM state)";
    value(session, sql, params![path.as_os_str().as_bytes()]).optional()
}

pub(crate) fn paths_containing(session: &Session, [first, second, third]: [&[u8]; 3]) -> Result<Vec<PathBuf>> {
    let sql = "SELECT path FROM entries WHERE instr(path, ?) OR instr(path, ?) OR instr(path, ?)";
    rows(session, sql, params![first, second, third], path_in)
}

/// Removes an entry without a record of its deletion, so that the hosts keep the file.
pub(crate) fn forget(session: &Session, path: &Path) -> Result<()> {
    let sql = "DELETE FROM entries WHERE path = ?";
    session.execute(sql, params![path.as_os_str().as_bytes()]).map(drop)
}

/// Returns the calls that make the entries after the head visible, in place of the earlier ones of their paths.
pub(crate) fn publishing() -> [Call; 3] {
    let superseded = "DELETE FROM entries WHERE id IN (SELECT earlier.id FROM entries later CROSS JOIN entries earlier \
                      ON earlier.path = later.path AND earlier.id < later.id WHERE later.id > (SELECT head FROM state))";
    let head = "UPDATE state SET head = max(head, coalesce((SELECT max(id) FROM entries), 0))";
    let round = "INSERT OR IGNORE INTO rounds SELECT head, stamp, ?1 FROM state";
    [
        (superseded, Vec::new()),
        (head, Vec::new()),
        (round, params![now()].to_vec()),
    ]
}

/// Returns the old and the new path of the directory with databases that the program is renaming.
pub(crate) fn moving(session: &Session) -> Result<Option<[String; 2]>> {
    let paths = |row: &Row<'_>| Ok([row.get(0)?, row.get(1)?]);
    session
        .query_row("SELECT source, target FROM moving", &[], paths)
        .optional()
}

pub(crate) fn set_moving(session: &Session, paths: Option<&[String; 2]>) -> Result<()> {
    session.execute("DELETE FROM moving", &[])?;
    if let Some([from, to]) = paths {
        session.execute("INSERT INTO moving VALUES (?, ?)", params![from, to])?;
    }
    Ok(())
}

/// Renames a directory with all that is below it.
pub(crate) fn rename(session: &Session, [from, to]: &[String; 2]) -> Result<()> {
    let renamed = COLUMNS.replacen("path", "CAST(?2 || substr(path, length(?1) + 1) AS BLOB)", 1);
    let moved = "FROM entries WHERE deleted IS NULL AND (path = ?1 OR substr(path, 1, length(?1) + 1) = CAST(?1 || '/' AS BLOB))";
    let sql = format!(
        "INSERT INTO entries({COLUMNS}, created, deleted) \
         SELECT {COLUMNS}, created, ?3 {moved} UNION ALL SELECT {renamed}, ?3, NULL {moved}"
    );
    session.execute(&sql, params![from.as_bytes(), to.as_bytes(), now()])?;
    batch::run(session, &publishing())
}

/// The deleted files that a restore cannot bring back.
#[derive(Default)]
pub struct Unrevived {
    /// The files whose content was freed or overwritten, or whose directory has become a file.
    pub paths: Vec<PathBuf>,
    /// Files that were deleted up to this time, in milliseconds since 1970, have left no entry.
    pub forgotten_until: Option<u64>,
}

/// Completes a restore of `DATABASE`: brings back the files that were created before one time and deleted after another, both
/// in milliseconds since 1970. The hosts then keep what the restore takes from them.
pub fn revive(session: &mut Session, created_before: u64, deleted_after: u64) -> Result<Unrevived> {
    if !matches!(format(session)?, Some(1..=FORMAT)) {
        return Ok(Unrevived::default());
    }
    let [created, deleted] = [created_before, deleted_after].map(|time| (time as i64).saturating_mul(1_000_000));
    session.run_transaction(|session| {
        session.execute(DISCARD_UNPUBLISHED, &[])?;
        session.execute(
            "UPDATE state SET origin = random(), stamp = random(), writer = random(), problem = NULL",
            &[],
        )?;
        let sql =
            "SELECT max(time) / 1000000 FROM rounds WHERE head <= (SELECT pruned FROM state) AND time >= ? AND ? > 0";
        let mut unrevived = Unrevived {
            paths: Vec::new(),
            forgotten_until: value(session, sql, params![deleted, created])?,
        };
        let sql = "SELECT path, id, size >= 0 FROM entries WHERE created <= ? AND deleted >= ?";
        let file = |row: &Row<'_>| Ok((path_in(row)?, row.get::<_, i64>(1)?, row.get::<_, bool>(2)?));
        for (path, id, mut can_return) in rows(session, sql, params![created, deleted], file)? {
            for above in parents(&path) {
                can_return &= mode(session, above)?.is_none_or(|mode| mode & libc::S_IFMT == libc::S_IFDIR);
            }
            if can_return {
                // The new origin makes each host read all entries.
                session.execute("UPDATE entries SET deleted = NULL WHERE id = ?", params![id])?;
            } else {
                unrevived.paths.push(path);
            }
        }
        Ok(unrevived)
    })
}
