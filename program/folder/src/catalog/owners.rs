//! Keeps the owners of databases that were created on a mount, for and from hosts that run 0.4. Those do not know `access`.

use dqlitepy::{Connection as Session, OptionalExtension, params};
use dqlitepy_base::failure::Result;

use super::Catalog;

/// The numbers of a user and a group.
pub(crate) type Owner = (u32, u32);

/// The first owner creates the table. Hosts without a mount ignore it.
const SCHEMA: [&str; 2] = [
    "CREATE TABLE IF NOT EXISTS owners(name TEXT PRIMARY KEY, uid INTEGER, gid INTEGER)",
    "CREATE TRIGGER IF NOT EXISTS remove_owner AFTER DELETE ON databases BEGIN DELETE FROM owners WHERE name = old.name; END",
];

pub(super) fn record(session: &Session, name: &str, owner: Option<Owner>) -> dqlitepy::Result<()> {
    if let Some((user, group)) = owner {
        SCHEMA.iter().try_for_each(|sql| session.execute(sql, &[]).map(drop))?;
        session.execute("REPLACE INTO owners VALUES (?, ?, ?)", params![name, user, group])?;
    }
    Ok(())
}

impl Catalog {
    pub(crate) fn owner(&self, name: &str) -> Result<Option<Owner>> {
        self.read(|session| {
            let sql = "SELECT count(*) > 0 FROM sqlite_schema WHERE name = 'owners'";
            let has_table: bool = session.query_row(sql, &[], |row| row.get(0))?;
            if !has_table {
                return Ok(None);
            }
            let sql = "SELECT uid, gid FROM owners WHERE name = ?";
            session
                .query_row(sql, params![name], |row| Ok((row.get(0)?, row.get(1)?)))
                .optional()
        })
    }
}
