//! Chooses another way to run a statement, if the leader's refusal shows that it needs that.

use dqlitepy_common::sql::UNANNOUNCED_WRITE;

use super::Session;
use super::connection::Role;
use super::foreign_keys::is_mismatch;
use crate::db::sql::{Kind as Sql, Statement, Variant};
use crate::error::Error;

/// SQLite's code for a write where only reads are allowed.
pub(super) const READ_ONLY: i32 = 8;

/// Returns true if the leader has stopped a SELECT before one of its functions could write.
pub(in crate::db) fn is_unannounced_write(error: &Error) -> bool {
    error.sqlite_code() == READ_ONLY && error.message().as_bytes() == UNANNOUNCED_WRITE.to_bytes()
}

/// Returns the variant that avoids `error`. The statement has changed nothing in these cases.
pub(super) fn after<'a>(session: &Session, statement: &Statement<'a>, error: &Error) -> Option<Statement<'a>> {
    match statement.kind {
        _ if statement.variant != Variant::Plain => None,
        Sql::Read if session.leader.role == Role::Main && is_unannounced_write(error) => Some(statement.as_write()),
        // SQLite cannot enforce a foreign key to a column that is not unique, and would not let a migration copy its table.
        Sql::Insert if session.settings.foreign_keys.keep_rows() && is_mismatch(error) => {
            Some(statement.without_foreign_keys())
        }
        _ => None,
    }
}
