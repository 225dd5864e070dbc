//! Runs a statement again in another way, if the leader's refusal shows that it needs that.

use dqlitepy_common::sql::UNANNOUNCED_WRITE;

use crate::db::session::failure::code;
use crate::db::session::local_reads::READ_ONLY;
use crate::db::session::{Role, Session};
use crate::db::sql::{Kind as Sql, Statement};
use crate::error::{Error, Result};

/// Returns true if the leader has stopped a SELECT before one of its functions could write.
pub(in crate::db) fn is_unannounced_write(error: &Error) -> bool {
    error.sqlite_code() == READ_ONLY && error.message().as_bytes() == UNANNOUNCED_WRITE.to_bytes()
}

impl Session {
    /// Calls `run` with the statement, and once more if its error asks for a variant.
    pub(in crate::db) fn or_variant<T>(
        &mut self,
        statement: &Statement<'_>,
        mut run: impl FnMut(&mut Self, &Statement<'_>) -> Result<T>,
    ) -> Result<T> {
        run(self, statement).or_else(|error| match self.variant_after(statement, &error) {
            Some(variant) => run(self, &variant),
            None => Err(error),
        })
    }

    /// Returns the variant that avoids `error`. The statement has changed nothing in these cases.
    pub(super) fn variant_after<'a>(&self, statement: &Statement<'a>, error: &Error) -> Option<Statement<'a>> {
        match statement.kind {
            Sql::Read if self.role == Role::Main && is_unannounced_write(error) => Some(statement.as_write()),
            // SQLite cannot enforce a foreign key to a column that is not unique, and would not let a migration copy its table.
            Sql::Insert if self.foreign_keys.keep_rows() && is_mismatch(error) => {
                Some(statement.without_foreign_keys())
            }
            _ => None,
        }
    }
}

/// A trigger can raise the same text after it has changed rows, but not with this code.
fn is_mismatch(error: &Error) -> bool {
    error.sqlite_code() == code::ERROR as i32 && error.message().starts_with("foreign key mismatch")
}
