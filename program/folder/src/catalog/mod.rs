//! The catalog: a replicated database that maps the paths in the folder to databases (docs/internals/run.md has its tables).
//!
//! A database keeps its name for life. Renaming and deleting change only its row here, so each is one atomic commit.

mod access;
mod edits;
mod log;
mod owners;

use std::collections::BTreeMap;
use std::sync::Mutex;

use dqlitepy::{Connection as Session, OptionalExtension, ReadMode, Row, Value, params};
use dqlitepy_base::failure::{Failure, Result};

use crate::fence;
use crate::host::lock;
use crate::record::random_hex;

pub(crate) use access::{Access, Occasion, Recorded};
pub(crate) use edits::{Commit, Database, Receipt, Source, Uploaded};
pub(crate) use log::{Change, DirectoryChange, Position};

/// The name of the catalog among the cluster's databases.
pub const CATALOG: &str = "dqlitepy-run";
/// The query behind `live_paths`, for a catalog that is read as a SQLite file.
pub const LIVE_PATHS: &str = "SELECT path, name FROM databases WHERE state = 'live'";
const FORMAT: i64 = 1;
const MOST_IDLE_SESSIONS: usize = 8;
const SCHEMA: &str = "
    CREATE TABLE folder(format INTEGER NOT NULL, id TEXT NOT NULL, is_settled INTEGER NOT NULL);
    CREATE TABLE databases(
        name TEXT PRIMARY KEY, path TEXT NOT NULL, state TEXT NOT NULL, importer TEXT, deletion INTEGER, deleted_at TEXT, age REAL
    );
    CREATE UNIQUE INDEX live_paths ON databases(path) WHERE state = 'live';
    CREATE INDEX deletions ON databases(deletion);
    CREATE TABLE imports(path TEXT, hash TEXT, importer TEXT NOT NULL, PRIMARY KEY (path, hash));
    CREATE TABLE hosts(address TEXT PRIMARY KEY, choice TEXT, refusal TEXT);
    CREATE TABLE offers(host TEXT, path TEXT, hash TEXT NOT NULL, description TEXT NOT NULL, PRIMARY KEY (host, path));";

/// Opens a database of the cluster by its name.
pub type Opener = Box<dyn Fn(&str) -> Result<Session> + Send + Sync>;

pub struct Catalog {
    opener: Opener,
    idle: Mutex<Vec<Session>>,
    /// Random, and kept by backups and recoveries, unlike the cluster's id.
    pub id: String,
}

pub struct Deleted {
    pub name: String,
    pub path: String,
    /// In UTC by the leader's clock, and only for people.
    pub time: String,
}

impl Catalog {
    /// Opens the catalog. If the cluster has none, creates it or fails.
    pub fn open(opener: Opener, creates: bool) -> Result<Self> {
        let mut catalog = Self {
            opener,
            idle: Mutex::default(),
            id: random_hex(16)?,
        };
        let read = |session: &Session| {
            let exists: bool = session.query_row("SELECT count(*) > 0 FROM sqlite_schema", &[], |row| row.get(0))?;
            let row = || {
                session.query_row("SELECT format, id FROM folder", &[], |row| {
                    Ok((row.get(0)?, row.get(1)?))
                })
            };
            exists.then(row).transpose()
        };
        let create = |session: &Session| {
            if read(session)?.is_none() {
                session.execute_batch(SCHEMA)?;
                session.execute("INSERT INTO folder VALUES (?, ?, 0)", params![FORMAT, catalog.id])?;
            }
            read(session)
        };
        let found: Option<(i64, String)> = match catalog.read(read)? {
            None if creates => catalog.write(create)?,
            found => found,
        };
        catalog.id = match found {
            Some((FORMAT, id)) => id,
            Some(_) => {
                return Err(Failure::new(
                    "a later release has written the catalog. What to do: upgrade this host",
                ));
            }
            None => return Err(Failure::new("`dqlitepy run` has not been used with this cluster")),
        };
        Ok(catalog)
    }

    /// Adds the tables that a new catalog, or one of an earlier release, lacks.
    pub(crate) fn extend(&self) -> Result<()> {
        let sql = "SELECT name FROM sqlite_schema WHERE type = 'table'";
        self.write(|session| {
            let tables: Vec<String> = rows(session, sql, &[], |row| row.get(0))?;
            [
                ("details", edits::SCHEMA),
                ("changes", log::SCHEMA),
                ("access", access::SCHEMA),
            ]
            .into_iter()
            .filter(|(table, _)| !tables.iter().any(|it| it == table))
            .try_for_each(|(_, schema)| session.execute_batch(schema))
        })
    }

    pub(crate) fn session(&self, database: &str) -> Result<Session> {
        (self.opener)(database)
    }

    pub(crate) fn own_session(&self) -> Result<Session> {
        let session = self.session(CATALOG)?;
        session.set_read_mode(ReadMode::Linearizable)?;
        Ok(session)
    }

    pub(crate) fn read<T>(&self, body: impl FnOnce(&Session) -> dqlitepy::Result<T>) -> Result<T> {
        self.with_session(|session| body(session))
    }

    /// Runs `body` in a transaction, and again if the leader is lost meanwhile.
    pub(crate) fn write<T>(&self, body: impl Fn(&Session) -> dqlitepy::Result<T>) -> Result<T> {
        self.with_session(|session| {
            session.run_transaction(|transaction| {
                fence::require(transaction, &fence::current())?;
                body(transaction)
            })
        })
    }

    fn with_session<T>(&self, body: impl FnOnce(&mut Session) -> dqlitepy::Result<T>) -> Result<T> {
        let idle = lock(&self.idle).pop();
        let mut session = idle.map_or_else(|| self.own_session(), Ok)?;
        let result = body(&mut session)?;
        let mut idle = lock(&self.idle);
        if idle.len() < MOST_IDLE_SESSIONS {
            idle.push(session);
        }
        Ok(result)
    }

    pub fn find(&self, path: &str) -> Result<Option<String>> {
        self.read(|session| find(session, path))
    }

    /// Returns each path with the name of its database.
    pub fn live(&self) -> Result<BTreeMap<String, String>> {
        self.read(live_paths)
    }

    /// Returns the deleted databases, the last deletion first.
    pub fn deleted(&self) -> Result<Vec<Deleted>> {
        let sql = "SELECT name, path, deleted_at FROM databases WHERE state = 'deleted' ORDER BY deletion DESC";
        let deleted = |row: &Row<'_>| {
            let (name, path, time) = (row.get(0)?, row.get(1)?, row.get(2)?);
            Ok(Deleted { name, path, time })
        };
        self.read(|session| rows(session, sql, &[], deleted))
    }

    /// Marks the path's database as deleted, and returns its name. Its content stays.
    pub fn delete(&self, path: &str) -> Result<Option<String>> {
        self.write(|session| {
            let name = find(session, path)?;
            delete(session, name.as_deref()).map(|()| name)
        })
    }

    /// Returns false if the path is in use, or if the database is no longer there.
    pub(crate) fn undelete(&self, name: &str, path: &str) -> Result<bool> {
        let sql =
            "UPDATE OR IGNORE databases SET state = 'live', path = ? WHERE name = ? AND state IN ('deleted', 'live')";
        self.write(|session| Ok(session.execute(sql, params![path, name])? > 0))
    }

    /// Records a database before it is filled, so that an interrupted import leaves nothing unknown behind.
    pub fn begin_import(&self, path: &str, importer: &str) -> Result<String> {
        let name = new_name(path)?;
        let sql = "INSERT INTO databases(name, path, state, importer) VALUES (?, ?, 'importing', ?)";
        self.write(|session| session.execute(sql, params![name, path, importer]))?;
        Ok(name)
    }

    /// Gives a filled database its path. Returns false if the path is in use and may not be replaced.
    pub fn finish_import(&self, name: &str, path: &str, hash: Option<&str>, replaces: bool) -> Result<bool> {
        self.write(|session| {
            if !replaces && find(session, path)?.is_some() {
                return Ok(false);
            }
            delete(session, find(session, path)?.as_deref())?;
            publish(session, name, path, hash)?;
            Ok(true)
        })
    }

    /// Returns the host that has imported the path, and whether that import has settled a file with this hash.
    pub(crate) fn import_of(&self, path: &str, hash: &str) -> Result<Option<(String, bool)>> {
        let sql = "SELECT importer, hash = ?2 FROM imports WHERE path = ?1 ORDER BY 2 DESC";
        let row = |row: &Row<'_>| Ok((row.get(0)?, row.get(1)?));
        self.read(|session| session.query_row(sql, params![path, hash], row).optional())
    }

    /// Frees the unfinished imports of a host, none of which may be in progress.
    pub fn abandon_imports(&self, importer: &str) -> Result<()> {
        self.purge("state = 'importing' AND importer = ?", params![importer])
            .map(drop)
    }

    /// Adds `seconds` to the age of each deleted database. Ages count running time, so a wrong clock purges nothing.
    pub(crate) fn age(&self, seconds: f64) -> Result<()> {
        let sql = "UPDATE databases SET age = age + ? WHERE state = 'deleted'";
        self.read(|session| session.execute(sql, params![seconds]).map(drop))
    }

    pub(crate) fn purge_older(&self, seconds: f64) -> Result<Vec<String>> {
        self.purge("state = 'deleted' AND age >= ?", params![seconds])
    }

    pub fn purge_named(&self, name: &str) -> Result<Vec<String>> {
        self.purge("state = 'deleted' AND name = ?", params![name])
    }

    /// Removes databases for good, and finishes earlier attempts. Returns their paths.
    fn purge(&self, condition: &str, parameters: &[Value]) -> Result<Vec<String>> {
        // From this commit on, nobody can bring them back.
        let sql = format!("UPDATE databases SET state = 'purging' WHERE {condition}");
        self.read(|session| session.execute(&sql, parameters))?;
        let sql = "SELECT name, path FROM databases WHERE state = 'purging'";
        let doomed: Vec<(String, String)> =
            self.read(|session| rows(session, sql, &[], |row| Ok((row.get(0)?, row.get(1)?))))?;
        let remove = |(name, path): (String, String)| {
            self.session(&name)?
                .execute_batch("BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT")?;
            self.read(|session| session.execute("DELETE FROM databases WHERE name = ?", params![name]))?;
            Ok(path)
        };
        doomed.into_iter().map(remove).collect()
    }
}

/// Returns each path with the name of its database, from a session on `CATALOG` or on a copy of it. The result is empty if
/// the cluster has no folder.
pub fn live_paths(session: &Session) -> dqlitepy::Result<BTreeMap<String, String>> {
    if is_empty(session)? {
        return Ok(BTreeMap::new());
    }
    let pairs = rows(session, LIVE_PATHS, &[], |row| Ok((row.get(0)?, row.get(1)?)))?;
    Ok(pairs.into_iter().collect())
}

/// Returns the name and the path of every database that the catalog knows, and whether it is live.
pub fn all_databases(session: &Session) -> dqlitepy::Result<Vec<(String, String, bool)>> {
    if is_empty(session)? {
        return Ok(Vec::new());
    }
    let sql = "SELECT name, path, state = 'live' FROM databases";
    rows(session, sql, &[], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))
}

fn is_empty(session: &Session) -> dqlitepy::Result<bool> {
    session.query_row("SELECT count(*) = 0 FROM sqlite_schema", &[], |row| row.get(0))
}

pub(crate) fn rows<T>(
    session: &Session,
    sql: &str,
    parameters: &[Value],
    map: impl Fn(&Row<'_>) -> dqlitepy::Result<T>,
) -> dqlitepy::Result<Vec<T>> {
    let (mut rows, mut all) = (session.query(sql, parameters)?, Vec::new());
    while let Some(row) = rows.next_row()? {
        all.push(map(&row)?);
    }
    rows.close().map(|()| all)
}

fn find(session: &Session, path: &str) -> dqlitepy::Result<Option<String>> {
    let sql = "SELECT name FROM databases WHERE path = ? AND state = 'live'";
    session.query_row(sql, params![path], |row| row.get(0)).optional()
}

/// Gives an imported database its path, which is free. `hash` is that of its file.
fn publish(session: &Session, name: &str, path: &str, hash: Option<&str>) -> dqlitepy::Result<()> {
    let sql = "SELECT importer FROM databases WHERE name = ? AND state = 'importing'";
    let importer: String = session.query_row(sql, params![name], |row| row.get(0))?;
    session.execute("UPDATE databases SET state = 'live' WHERE name = ?", params![name])?;
    session.execute("DELETE FROM imports WHERE path = ?", params![path])?;
    // At a first start, this import settles the other hosts' files too. An absent host's file yields only to the chosen host's.
    let sql = "INSERT INTO imports SELECT ?1, hash, ?3 FROM (SELECT ?2 AS hash UNION SELECT hash FROM offers WHERE path = ?1 \
               AND EXISTS (SELECT 1 FROM hosts WHERE refusal IS NULL AND (address = offers.host OR choice = ?3))) \
               WHERE hash IS NOT NULL";
    session.execute(sql, params![path, hash, importer]).map(drop)
}

fn delete(session: &Session, name: Option<&str>) -> dqlitepy::Result<()> {
    let sql = "UPDATE databases SET state = 'deleted', age = 0, deleted_at = strftime('%Y-%m-%dT%H:%M:%SZ'), \
               deletion = (SELECT coalesce(max(deletion), 0) + 1 FROM databases) WHERE name = ?";
    session.execute(sql, params![name]).map(drop)
}

/// Returns an unused name that shows the file's name in lists and backups.
fn new_name(path: &str) -> Result<String> {
    let file = path
        .rsplit('/')
        .next()
        .unwrap_or(path)
        .trim_start_matches(['.', '-'])
        .chars()
        .take(60);
    let plain = file.map(|it| {
        if it.is_ascii_alphanumeric() || "._-".contains(it) {
            it
        } else {
            '_'
        }
    });
    Ok(format!("{}_{}", plain.collect::<String>(), random_hex(8)?))
}
