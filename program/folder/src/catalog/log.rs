//! The catalog's log of changed paths, from which each host learns what it has to look at.
//!
//! Triggers write it, so it also has the changes that sessions make.

use std::time::Duration;

use dqlitepy::{Connection as Session, Row, params};
use dqlitepy_base::failure::Result;

use super::{Catalog, rows};

pub(super) const SCHEMA: &str = "
    CREATE TABLE changes(id INTEGER PRIMARY KEY, nonce INTEGER DEFAULT (random()), path TEXT NOT NULL, directory TEXT, target TEXT);
    CREATE INDEX changed_paths ON changes(path);
    CREATE TRIGGER log_insert AFTER INSERT ON databases WHEN new.state = 'live' BEGIN
        INSERT INTO changes(path) VALUES (new.path);
    END;
    CREATE TRIGGER log_update AFTER UPDATE OF path, state ON databases WHEN 'live' IN (old.state, new.state) BEGIN
        INSERT INTO changes(path) SELECT old.path UNION SELECT new.path;
    END;
    CREATE TRIGGER log_use AFTER UPDATE OF digest ON details BEGIN
        INSERT INTO changes(path) SELECT path FROM databases WHERE name = new.name;
    END;
    CREATE TRIGGER log_limit AFTER INSERT ON changes BEGIN
        DELETE FROM changes WHERE id <= new.id - 50000;
    END;
    INSERT INTO changes(path) VALUES ('/');";

/// A row of the log. The random number tells it from the row with the same id in a catalog that was restored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) id: i64,
    nonce: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DirectoryChange {
    Created,
    Removed,
    Moved(String),
}

pub(crate) struct Change {
    pub(crate) position: Position,
    /// That of a directory ends with a slash.
    pub(crate) path: String,
    pub(crate) directory: Option<DirectoryChange>,
}

/// Selects the paths below the directory ?1. The character after the slash is 0.
const BELOW: &str = "path >= ?1 || '/' AND path < ?1 || '0'";

impl Catalog {
    /// Returns the changes from this id on.
    pub(crate) fn changes_from(&self, id: i64) -> Result<Vec<Change>> {
        let change = |row: &Row<'_>| {
            let directory = match row.get::<_, Option<String>>(3)?.as_deref() {
                Some("created") => Some(DirectoryChange::Created),
                Some("removed") => Some(DirectoryChange::Removed),
                Some("moved") => Some(DirectoryChange::Moved(row.get(4)?)),
                _ => None,
            };
            Ok(Change {
                position: Position {
                    id: row.get(0)?,
                    nonce: row.get(1)?,
                },
                path: row.get(2)?,
                directory,
            })
        };
        let sql = "SELECT id, nonce, path, directory, target FROM changes WHERE id >= min(?, (SELECT max(id) FROM changes)) ORDER BY id";
        self.read(|session| rows(session, sql, params![id], change))
    }

    /// Returns the position of the log's last row, or fails after `limit`.
    pub(crate) fn last_position(&self, limit: Duration) -> Result<Position> {
        self.read(|session| {
            // A session that fails is dropped with its timeout.
            session.set_timeout(limit)?;
            let sql = "SELECT id, nonce FROM changes ORDER BY id DESC LIMIT 1";
            let (id, nonce) = session.query_row(sql, &[], |row| Ok((row.get(0)?, row.get(1)?)))?;
            session.set_timeout(Duration::ZERO).map(|()| Position { id, nonce })
        })
    }

    /// Returns the paths of the databases below a directory.
    pub(crate) fn below(&self, directory: &str) -> Result<Vec<String>> {
        let sql = format!("SELECT path FROM databases WHERE state = 'live' AND {BELOW}");
        self.read(|session| rows(session, &sql, params![directory], |row| row.get(0)))
    }

    /// Returns whether the log knows the directory, so that other hosts may have it.
    pub(crate) fn is_logged(&self, directory: &str) -> Result<bool> {
        let sql = format!("SELECT EXISTS (SELECT 1 FROM changes WHERE {BELOW})");
        self.read(|session| session.query_row(&sql, params![directory], |row| row.get(0)))
    }

    /// Logs the change, and moves the databases. Returns its id, or None if a directory or the target has changed after `seen`.
    pub(crate) fn change_directory(&self, path: &str, change: &DirectoryChange, seen: i64) -> Result<Option<i64>> {
        let (kind, target) = match change {
            DirectoryChange::Created => ("created", None),
            DirectoryChange::Removed => ("removed", None),
            DirectoryChange::Moved(target) => ("moved", Some(target)),
        };
        self.write(|session| {
            if has_changed_directories(session, seen)? || target.map_or(Ok(false), |it| is_taken(session, it))? {
                return Ok(None);
            }
            session.execute(
                "INSERT INTO changes(path, directory, target) VALUES (? || '/', ?, ?)",
                params![path, kind, target],
            )?;
            let id = session.query_row("SELECT max(id) FROM changes", &[], |row| row.get(0))?;
            if let Some(target) = target {
                session.execute("INSERT INTO changes(path) VALUES (? || '/')", params![target])?;
                let moved = format!("SET path = ?2 || substr(path, length(?1) + 1) WHERE {BELOW}");
                session.execute(
                    &format!("UPDATE databases {moved} AND state = 'live'"),
                    params![path, target],
                )?;
                session.execute(&format!("UPDATE details {moved}"), params![path, target])?;
            }
            Ok(Some(id))
        })
    }
}

pub(super) fn has_changed_directories(session: &Session, seen: i64) -> dqlitepy::Result<bool> {
    let sql = "SELECT EXISTS (SELECT 1 FROM changes WHERE id > ? AND directory IS NOT NULL)";
    session.query_row(sql, params![seen], |row| row.get(0))
}

/// Returns whether a database is at the path or below it.
fn is_taken(session: &Session, path: &str) -> dqlitepy::Result<bool> {
    let live = "SELECT 1 FROM databases WHERE state = 'live'";
    let sql = format!("SELECT EXISTS ({live} AND path = ?1) OR EXISTS ({live} AND {BELOW})");
    session.query_row(&sql, params![path], |row| row.get(0))
}
