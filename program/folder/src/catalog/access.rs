//! Keeps the modes and owners of databases and of their directories, and which databases a copy has overwritten.

use dqlitepy::{Connection as Session, OptionalExtension, Row, params};
use dqlitepy_base::failure::Result;

use super::{Catalog, rows};

/// `name` is that of a database, or a directory's path with a slash at its end.
pub(super) const SCHEMA: &str = "
    CREATE TABLE access(
        name TEXT PRIMARY KEY, mode INTEGER, uid INTEGER, gid INTEGER, parent_uid INTEGER, parent_gid INTEGER,
        changed INTEGER, mode_set INTEGER, owner_set INTEGER
    ) WITHOUT ROWID;
    CREATE INDEX changed_access ON access(changed);
    CREATE TABLE overwritten(name TEXT PRIMARY KEY) WITHOUT ROWID;
    CREATE TRIGGER remove_access AFTER DELETE ON databases BEGIN
        DELETE FROM access WHERE name = old.name;
        DELETE FROM overwritten WHERE name = old.name;
    END;
    CREATE TRIGGER revive_overwritten AFTER UPDATE OF state ON databases WHEN new.state = 'live' BEGIN
        DELETE FROM overwritten WHERE name = new.name;
    END;
    CREATE TRIGGER follow_database AFTER INSERT ON changes WHEN new.directory IS NULL BEGIN
        UPDATE access SET changed = new.id WHERE name = (SELECT name FROM databases WHERE path = new.path AND state = 'live');
    END;
    CREATE TRIGGER follow_directory AFTER INSERT ON changes WHEN new.directory IN ('moved', 'removed') BEGIN
        DELETE FROM access WHERE name >= new.target || '/' AND name < new.target || '0';
        UPDATE access SET name = new.target || substr(name, length(new.path)), changed = new.id, mode_set = new.id
            WHERE new.directory = 'moved' AND name >= new.path AND name < rtrim(new.path, '/') || '0';
        DELETE FROM access WHERE name >= new.path AND name < rtrim(new.path, '/') || '0';
    END;";
const SELECT: &str = "SELECT mode, uid, gid, parent_uid, parent_gid, changed, mode_set, owner_set";

/// Who may use a file on one host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Access {
    pub(crate) mode: u32,
    /// The user and the group.
    pub(crate) owner: [u32; 2],
    /// Those of its directory.
    pub(crate) parent: [u32; 2],
}

/// A row. The numbers are ids in the log: of its last change, and of the last time that a program chose the mode or the owner.
pub(crate) struct Recorded {
    pub(crate) access: Access,
    pub(crate) changed: i64,
    pub(crate) mode_set: i64,
    pub(crate) owner_set: i64,
}

/// Why a host records a file's access. That decides what becomes of an existing row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occasion {
    /// The host has found it so. The mode can only get narrower.
    Found,
    Created,
    Chmod,
    Chown,
    /// Its directory has got another owner.
    Parent,
}

fn recorded(row: &Row<'_>) -> dqlitepy::Result<Recorded> {
    Ok(Recorded {
        access: Access {
            mode: row.get(0)?,
            owner: [row.get(1)?, row.get(2)?],
            parent: [row.get(3)?, row.get(4)?],
        },
        changed: row.get(5)?,
        mode_set: row.get(6)?,
        owner_set: row.get(7)?,
    })
}

/// The transaction must have added a row to the log.
pub(super) fn record(session: &Session, name: &str, access: Access, occasion: Occasion) -> dqlitepy::Result<()> {
    const OWNER: &str = "uid = ?3, gid = ?4, parent_uid = ?5, parent_gid = ?6";
    let (columns, sets_mode, sets_owner) = match occasion {
        Occasion::Found => (format!("mode = mode & (?2 | ~63), {OWNER}"), false, false),
        Occasion::Created => (format!("mode = ?2, {OWNER}"), true, true),
        Occasion::Chmod => ("mode = ?2".to_owned(), true, false),
        Occasion::Chown => (OWNER.to_owned(), false, true),
        Occasion::Parent => (OWNER.to_owned(), false, false),
    };
    let sql = format!(
        "INSERT INTO access SELECT ?1, ?2, ?3, ?4, ?5, ?6, id, id * ?7, id * ?8 FROM changes ORDER BY id DESC LIMIT 1 \
         ON CONFLICT (name) DO UPDATE SET {columns}, changed = excluded.changed, \
         mode_set = max(mode_set, excluded.mode_set), owner_set = max(owner_set, excluded.owner_set)"
    );
    let Access { mode, owner, parent } = access;
    session
        .execute(
            &sql,
            params![
                name, mode, owner[0], owner[1], parent[0], parent[1], sets_mode, sets_owner
            ],
        )
        .map(drop)
}

impl Catalog {
    pub(crate) fn access(&self, name: &str) -> Result<Option<Recorded>> {
        let sql = format!("{SELECT} FROM access WHERE name = ?");
        self.read(|session| session.query_row(&sql, params![name], recorded).optional())
    }

    /// Returns the paths whose rows have changed after the id `after`, each directory before its content.
    pub(crate) fn changed_access(&self, after: i64) -> Result<Vec<(String, Recorded)>> {
        let sql = format!(
            "{SELECT}, coalesce(path, name) FROM access LEFT JOIN databases USING (name) \
             WHERE changed > ? AND coalesce(state, 'live') = 'live' ORDER BY 9"
        );
        self.read(|session| rows(session, &sql, params![after], |row| Ok((row.get(8)?, recorded(row)?))))
    }

    pub(crate) fn record_access(&self, all: &[(String, Access, Occasion)]) -> Result<()> {
        if all.is_empty() {
            return Ok(());
        }
        self.write(|session| {
            session.execute("INSERT INTO changes(path) VALUES ('/')", &[])?;
            all.iter()
                .try_for_each(|(name, access, occasion)| record(session, name, *access, *occasion))
        })
    }

    pub(crate) fn is_overwritten(&self, name: &str) -> Result<bool> {
        let sql = "SELECT count(*) > 0 FROM overwritten WHERE name = ?";
        self.read(|session| session.query_row(sql, params![name], |row| row.get(0)))
    }
}
