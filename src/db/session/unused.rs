//! Refuses the statements of a session whose database is empty, although its caller probably expects data, or has a reserved name.

use std::time::Instant;

use dqlitepy_common::reserved;

use super::Session;
use crate::error::{Error, Result};

const IS_USED: &str = "SELECT 1 FROM pragma_schema_version, pragma_user_version, pragma_application_id \
                       WHERE schema_version OR user_version OR application_id";

/// SQLITE_CANTOPEN, as in the extension.
const CANTOPEN: i32 = 14;

impl Session {
    pub(crate) fn is_database_used(&mut self, deadline: Instant) -> Result<bool> {
        Ok(!self.texts(IS_USED, deadline)?.is_empty())
    }

    /// Fails if `sql` would create a database that backups skip.
    #[inline]
    pub(in crate::db) fn check_reserved(&mut self, sql: &str, deadline: Instant) -> Result<()> {
        if !reserved::is_foreign_creation(self.database(), sql) || self.is_database_used(deadline)? {
            return Ok(());
        }
        reserved::refusal(self.database()).map_or(Ok(()), |text| Err(Error::sql(CANTOPEN, &text)))
    }

    /// Fails with `refusal_if_unused` while the database is empty. Call it before each of the caller's statements. Loads and
    /// restores skip this check, so that they can fill the database.
    #[inline]
    pub(in crate::db) fn check_used(&mut self, deadline: Instant) -> Result<()> {
        if self.refusal_if_unused.is_none() || self.in_transaction() {
            return Ok(());
        }
        if self.is_database_used(deadline)? {
            self.refusal_if_unused = None;
        }
        let refusal = self.refusal_if_unused.as_deref();
        refusal.map_or(Ok(()), |text| Err(Error::sql(CANTOPEN, text)))
    }
}
