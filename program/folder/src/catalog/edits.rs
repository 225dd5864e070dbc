//! Reads the entries that the state machine needs, and commits and reverts its edits.

use dqlitepy::{Connection as Session, OptionalExtension, Row, params};
use dqlitepy_base::failure::Result;

use super::access::{self, Access, Occasion};
use super::log::has_changed_directories;
use super::{CATALOG, Catalog, delete, find, new_name, publish, rows};
use crate::machine::{Edit, Place};

/// The last sources at each path outlast a purge, so that a host that was away does not import its file again.
pub(super) const SCHEMA: &str = "
    CREATE TABLE details(name TEXT PRIMARY KEY, mode INTEGER, digest TEXT, path TEXT, stamp TEXT, hash TEXT, is_installed INTEGER);
    CREATE INDEX sources ON details(path) WHERE path IS NOT NULL;
    CREATE INDEX unfinished_imports ON databases(importer) WHERE state = 'importing';
    CREATE INDEX unfinished_purges ON databases(name) WHERE state = 'purging';
    CREATE TRIGGER remove_details AFTER DELETE ON databases BEGIN
        DELETE FROM details WHERE name = old.name AND path IS NULL;
        DELETE FROM details WHERE rowid IN (
            SELECT rowid FROM details WHERE path = (SELECT path FROM details WHERE name = old.name)
            AND name NOT IN (SELECT name FROM databases) ORDER BY rowid DESC LIMIT -1 OFFSET 100
        );
    END;
    CREATE TRIGGER remove_source AFTER UPDATE OF path ON details WHEN new.path IS NULL BEGIN
        DELETE FROM details WHERE name = new.name AND name NOT IN (SELECT name FROM databases);
    END;";
const SELECT: &str = "
    SELECT name, mode, digest, details.path, stamp, hash, is_installed, coalesce(importer, ''), coalesce(databases.rowid, 0),
        (SELECT rootpage FROM sqlite_schema WHERE name = 'databases')";

/// What the catalog knows of a database.
#[derive(Clone, Debug)]
pub(crate) struct Database {
    pub(crate) name: String,
    /// The permissions for new placeholders.
    pub(crate) mode: Option<u32>,
    /// The hash of its pages after the import, while it is unused.
    pub(crate) digest: Option<String>,
    pub(crate) source: Option<Source>,
    /// The extension's setting with which the leader refuses commits after a deletion.
    pub(crate) fence: String,
}

/// The file that a database was imported from, while that is in the folder.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub(crate) host: String,
    pub(crate) path: String,
    pub(crate) stamp: String,
    pub(crate) hash: String,
    pub(crate) is_installed: bool,
}

/// A filled database that has no path yet, and its source.
pub(crate) struct Uploaded {
    pub(crate) name: String,
    pub(crate) digest: String,
    pub(crate) stamp: String,
    pub(crate) hash: String,
    pub(crate) mode: u32,
    pub(crate) is_installed: bool,
}

pub(crate) struct Commit<'a> {
    pub(crate) edits: &'a [Edit],
    /// The commit is made only if these entries are current, and no directory has changed after the id `seen` of the log.
    pub(crate) places: Vec<&'a Place>,
    pub(crate) seen: i64,
    pub(crate) uploaded: Option<&'a Uploaded>,
    /// The permissions of a new database.
    pub(crate) mode: Option<u32>,
    /// That of the database which the last place gets.
    pub(crate) access: Option<Access>,
    /// The deleted database was overwritten as a file.
    pub(crate) is_copy: bool,
}

/// For each path of a commit, its database before it and its database's name after it.
pub(crate) struct Receipt(Vec<(String, Option<Database>, Option<String>)>);

fn database(row: &Row<'_>) -> dqlitepy::Result<Database> {
    let (name, id, root): (String, i64, i64) = (row.get(0)?, row.get(8)?, row.get(9)?);
    let source = match row.get(3)? {
        Some(path) => Some(Source {
            host: row.get(7)?,
            path,
            stamp: row.get(4)?,
            hash: row.get(5)?,
            is_installed: row.get(6)?,
        }),
        None => None,
    };
    Ok(Database {
        fence: format!("{CATALOG}/{root}/{id}/0={name}/2=live"),
        name,
        mode: row.get(1)?,
        digest: row.get(2)?,
        source,
    })
}

fn entry(session: &Session, path: &str) -> dqlitepy::Result<Option<Database>> {
    let sql =
        format!("{SELECT} FROM databases LEFT JOIN details USING (name) WHERE databases.path = ? AND state = 'live'");
    session.query_row(&sql, params![path], database).optional()
}

fn set_source_path(session: &Session, name: &str, path: Option<&str>) -> dqlitepy::Result<()> {
    session
        .execute("UPDATE details SET path = ? WHERE name = ?", params![path, name])
        .map(drop)
}

fn mark_used(session: &Session, name: &str) -> dqlitepy::Result<()> {
    let sql = "UPDATE details SET digest = NULL WHERE name = ? AND digest IS NOT NULL";
    session.execute(sql, params![name]).map(drop)
}

impl Catalog {
    pub(crate) fn entry(&self, path: &str) -> Result<Option<Database>> {
        self.read(|session| entry(session, path))
    }

    pub(crate) fn path_of(&self, name: &str) -> Result<Option<String>> {
        let sql = "SELECT path FROM databases WHERE name = ? AND state = 'live'";
        self.read(|session| session.query_row(sql, params![name], |row| row.get(0)).optional())
    }

    /// Returns the databases whose source was last seen at this path, on any host.
    pub(crate) fn imported_from(&self, path: &str) -> Result<Vec<Database>> {
        self.read(|session| {
            rows(
                session,
                &format!("{SELECT} FROM details LEFT JOIN databases USING (name) WHERE details.path = ?"),
                params![path],
                database,
            )
        })
    }

    /// Records where an unchanged source is now.
    pub(crate) fn update_source(&self, name: &str, host: &str, path: &str, stamp: &str) -> Result<()> {
        self.write(|session| {
            session.execute("UPDATE databases SET importer = ? WHERE name = ?", params![host, name])?;
            session
                .execute(
                    "UPDATE details SET path = ?, stamp = ? WHERE name = ?",
                    params![path, stamp, name],
                )
                .map(drop)
        })
    }

    pub(crate) fn forget_source(&self, name: &str) -> Result<()> {
        self.write(|session| set_source_path(session, name, None))
    }

    pub(crate) fn mark_used(&self, name: &str) -> Result<()> {
        self.write(|session| mark_used(session, name))
    }

    /// Returns None if another host came first, or if `proceed` returns false. No host can change the catalog during that call.
    pub(crate) fn commit(&self, commit: &Commit<'_>, proceed: impl Fn() -> bool) -> Result<Option<Receipt>> {
        let fresh = new_name(commit.places.first().map_or("", |place| &place.path))?;
        self.write(|session| {
            let mut receipt = Vec::new();
            for place in &commit.places {
                let now = entry(session, &place.path)?;
                if now.as_ref().map(|it| (&it.name, it.digest.is_none()))
                    != place.entry.as_ref().map(|it| (&it.name, it.is_used))
                {
                    return Ok(None);
                }
                receipt.push((place.path.clone(), now, None));
            }
            if has_changed_directories(session, commit.seen)? || !proceed() {
                return Ok(None);
            }
            for edit in commit.edits {
                apply(session, commit, edit, &fresh)?;
            }
            for (path, _, after) in &mut receipt {
                *after = find(session, path)?;
            }
            if let (Some(access), Some((_, _, Some(name)))) = (commit.access, receipt.last()) {
                access::record(session, name, access, Occasion::Created)?;
            }
            Ok(Some(Receipt(receipt)))
        })
    }

    /// Gives the paths their former databases. Returns false if another host has changed one of the paths since.
    pub(crate) fn revert(&self, Receipt(paths): &Receipt) -> Result<bool> {
        self.write(|session| {
            for (path, _, after) in paths {
                if find(session, path)? != *after {
                    return Ok(false);
                }
            }
            for (_, _, after) in paths {
                delete(session, after.as_deref())?;
                session.execute("UPDATE details SET path = NULL WHERE name = ?", params![after])?;
            }
            for (path, before, _) in paths {
                if let Some(Database { name, source, .. }) = before {
                    let sql = "UPDATE databases SET state = 'live', path = ? WHERE name = ? AND state = 'deleted'";
                    session.execute(sql, params![path, name])?;
                    set_source_path(session, name, source.as_ref().map(|it| it.path.as_str()))?;
                }
            }
            Ok(true)
        })
    }
}

fn apply(session: &Session, commit: &Commit<'_>, edit: &Edit, fresh: &str) -> dqlitepy::Result<()> {
    match edit {
        Edit::Create(path) => {
            session.execute(
                "INSERT INTO databases(name, path, state) VALUES (?, ?, 'live')",
                params![fresh, path],
            )?;
            if let Some(mode) = commit.mode {
                session.execute("INSERT INTO details(name, mode) VALUES (?, ?)", params![fresh, mode])?;
            }
        }
        Edit::Publish {
            path,
            is_used,
            is_installed,
        } => {
            if let Some(new) = commit.uploaded {
                publish(session, &new.name, path, Some(&new.hash))?;
                let (digest, is_installed) = ((!is_used).then_some(&new.digest), *is_installed || new.is_installed);
                let details = params![new.name, new.mode, digest, path, new.stamp, new.hash, is_installed];
                session.execute("INSERT INTO details VALUES (?, ?, ?, ?, ?, ?, ?)", details)?;
            }
        }
        Edit::Delete(name) => {
            delete(session, Some(name))?;
            if commit.is_copy {
                session.execute("REPLACE INTO overwritten VALUES (?)", params![name])?;
            }
            // The first place's file may be about to leave the folder. A crash before that must not let a repair remove it.
            let first = commit.places.first().and_then(|place| place.entry.as_ref());
            let is_replaced = commit.edits.iter().any(|edit| matches!(edit, Edit::Publish { .. }));
            if !is_replaced && first.is_some_and(|entry| entry.name == *name && entry.follows_file) {
                set_source_path(session, name, None)?;
            }
        }
        Edit::Move { name, to } => {
            session.execute("UPDATE databases SET path = ? WHERE name = ?", params![to, name])?;
        }
        Edit::Use(name) => mark_used(session, name)?,
    }
    Ok(())
}
