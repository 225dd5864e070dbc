//! Reads the table `owners`, which has the only record of the owners of databases that 0.4 has created on a mount.

use dqlitepy::{OptionalExtension, params};
use dqlitepy_base::failure::Result;

use super::Catalog;

impl Catalog {
    /// Returns the numbers of the user and the group.
    pub(crate) fn owner(&self, name: &str) -> Result<Option<(u32, u32)>> {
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
