//! Tracks whether all changes of the open transaction have failed, and offers such a transaction's write lock to other writers.

use std::time::Instant;

use super::Session;
use crate::db::sql::{Kind as Sql, Statement};
use crate::error::{Error, Result};

/// The wire form of the offer. [protocol 5.11]
const DECLARATION: &str = "SELECT 'dqlitepy: empty transaction'";

/// What the statements of a transaction have done.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    Nothing,
    Failed,
    Changed,
}

impl Progress {
    /// `has_run` is false for a statement that was only compiled.
    #[inline]
    pub(super) fn after(self, statement: &Statement<'_>, has_run: bool, has_failed: bool) -> Self {
        let changes = matches!(statement.kind, Sql::Insert | Sql::Change | Sql::Other);
        match self {
            Self::Nothing if has_failed => Self::Failed,
            _ if changes && has_run && !has_failed => Self::Changed,
            _ => self,
        }
    }
}

impl Session {
    pub(in crate::db) fn offer_lock(&mut self, deadline: Instant) -> Result<()> {
        if !self.in_transaction() || self.progress != Progress::Failed {
            return Err(Error::misuse(
                "only a transaction in which every change has failed can offer its lock",
            ));
        }
        self.exec(&Statement::of(DECLARATION), deadline).map(drop)
    }
}
