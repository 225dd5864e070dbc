//! Tracks whether a connection is inside a transaction, based on the statements that succeeded.

use super::failure::was_stopped;
use super::foreign_keys::Suspension;
use crate::db::sql::Kind;
use crate::error::{self, Error, Result};

/// Why a transaction was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The leader or the connection has failed, so that a replay could continue it. See `Failed::is_silence`.
    Leader {
        is_silence: bool,
    },
    /// The connection was lost during the commit, which may have succeeded.
    UnknownCommit,
    /// An operator or a limit has ended it, so that it should not be repeated.
    Stopped,
    /// It belongs to a resumed session, which may have committed it after its state was saved.
    Resumed,
    Other,
}

impl Cause {
    pub(super) fn of(error: &Error) -> Self {
        if was_stopped(error) { Self::Stopped } else { Self::Other }
    }
}

/// Follows `lost_error` if the call has reached its deadline.
pub(super) const RAISE_TIMEOUT: &str = "if the statement itself is slow, as in a migration, first raise the connection's \
    `timeout` (timeout_ms in a URI, dqlitepy_session_set_timeout, or --timeout)";

/// Returns the error for the call that has lost a transaction.
pub(super) fn lost_error(reason: &str) -> Error {
    Error::new(error::Kind::TransactionLost, reason)
        .with("the transaction is gone and nothing of it was kept. Call ROLLBACK, then begin again")
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Transaction {
    /// No transaction is open (autocommit mode).
    None,
    /// A transaction is open. `explicit` is true if BEGIN opened it, and false if a SAVEPOINT did.
    Open {
        explicit: bool,
        is_read_only: bool,
        savepoints: Vec<String>,
        suspension: Suspension,
    },
    /// The connection was lost inside a transaction. Statements fail until ROLLBACK, so that they do not run in autocommit mode.
    Lost { reason: String, cause: Cause },
}

impl Transaction {
    pub(crate) fn is_open(&self) -> bool {
        matches!(self, Self::Open { .. })
    }

    pub(super) fn is_read_only(&self) -> bool {
        matches!(self, Self::Open { is_read_only: true, .. })
    }

    /// Returns None unless a transaction is open.
    pub(super) fn suspension(&mut self) -> Option<&mut Suspension> {
        match self {
            Self::Open { suspension, .. } => Some(suspension),
            _ => None,
        }
    }

    pub(super) fn cause_of_loss(&self) -> Option<Cause> {
        match self {
            Self::Lost { cause, .. } => Some(*cause),
            _ => None,
        }
    }

    /// Fails if the transaction is lost.
    #[inline]
    pub(super) fn check(&self) -> Result<()> {
        let Self::Lost { reason, cause } = self else {
            return Ok(());
        };
        Err(match cause {
            Cause::UnknownCommit => Error::new(
                error::Kind::Unknown,
                format!("the transaction was being committed ({reason}). Call ROLLBACK, then look what is there"),
            ),
            Cause::Resumed => Error::new(
                error::Kind::TransactionLost,
                "the transaction is gone with its session; nothing of it was kept, unless an earlier COMMIT got no answer. \
                 Call ROLLBACK, then begin again",
            ),
            _ => Error::new(
                error::Kind::TransactionLost,
                format!("the transaction is gone ({reason}); nothing of it was kept. Call ROLLBACK, then begin again"),
            ),
        })
    }

    /// Updates the state after a statement of this kind has succeeded.
    pub(crate) fn advance(&mut self, kind: &Kind<'_>) {
        match kind {
            Kind::Begin | Kind::BeginReadOnly => *self = Self::open(kind),
            Kind::Commit | Kind::Rollback => *self = Self::None,
            Kind::Savepoint(name) => {
                if !self.is_open() {
                    *self = Self::open(kind);
                }
                self.savepoints().push(name.key());
            }
            Kind::Release(name) => {
                let key = name.key();
                let savepoints = self.savepoints();
                if let Some(at) = savepoints.iter().rposition(|known| *known == key) {
                    savepoints.truncate(at);
                }
                if matches!(self, Self::Open { explicit: false, savepoints, .. } if savepoints.is_empty()) {
                    *self = Self::None;
                }
            }
            Kind::RollbackTo(name) => {
                let key = name.key();
                let savepoints = self.savepoints();
                if let Some(at) = savepoints.iter().rposition(|known| *known == key) {
                    savepoints.truncate(at + 1);
                }
            }
            Kind::Read | Kind::Insert | Kind::Change | Kind::Pragma | Kind::Other => {}
        }
    }

    /// Returns true if a statement of this kind commits the open transaction.
    pub(crate) fn is_committed_by(&self, kind: &Kind<'_>) -> bool {
        let mut after = self.clone();
        if matches!(kind, Kind::Commit | Kind::Release(_)) {
            after.advance(kind);
        }
        after == Self::None
    }

    /// Records that the connection has ended. If a transaction is open, marks it as lost, so that statements fail until ROLLBACK.
    pub(crate) fn lose(&mut self, reason: &str, cause: Cause) {
        if self.is_open() {
            *self = Self::Lost {
                reason: reason.to_owned(),
                cause,
            };
        }
    }

    fn open(by: &Kind<'_>) -> Self {
        Self::Open {
            explicit: !matches!(by, Kind::Savepoint(_)),
            is_read_only: *by == Kind::BeginReadOnly,
            savepoints: Vec::new(),
            suspension: Suspension::default(),
        }
    }

    /// Returns the stack of open savepoints. Call it only after a savepoint statement has succeeded. That success proves that a
    /// transaction is open, so the state is set to `Open` if it was not.
    fn savepoints(&mut self) -> &mut Vec<String> {
        if !self.is_open() {
            *self = Self::open(&Kind::Begin);
        }
        match self {
            Self::Open { savepoints, .. } => savepoints,
            _ => unreachable!("opened above"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::sql::statements;

    fn after(script: &str) -> Transaction {
        let mut transaction = Transaction::None;
        for statement in statements(script) {
            transaction.advance(&statement.kind);
        }
        transaction
    }

    #[test]
    fn begin_and_end() {
        assert!(after("BEGIN").is_open());
        assert!(after("BEGIN IMMEDIATE; INSERT INTO t VALUES(1)").is_open());
        assert_eq!(after("BEGIN; COMMIT"), Transaction::None);
        assert_eq!(after("BEGIN; END TRANSACTION"), Transaction::None);
        assert_eq!(after("BEGIN; SAVEPOINT a; ROLLBACK"), Transaction::None);
    }

    #[test]
    fn the_outermost_savepoint_is_a_transaction() {
        assert!(after("SAVEPOINT a").is_open());
        assert!(after("SAVEPOINT a; SAVEPOINT b; RELEASE b").is_open());
        assert_eq!(after("SAVEPOINT a; SAVEPOINT b; RELEASE \"A\""), Transaction::None);
        assert!(after("SAVEPOINT a; ROLLBACK TO a").is_open());
        assert!(after("BEGIN; SAVEPOINT a; RELEASE a").is_open());
        assert!(after("SAVEPOINT a; SAVEPOINT a; RELEASE a").is_open());
    }

    #[test]
    fn only_an_open_transaction_can_be_lost() {
        let mut transaction = after("BEGIN");
        transaction.lose("gone", Cause::UnknownCommit);
        let lost = Transaction::Lost {
            reason: "gone".to_owned(),
            cause: Cause::UnknownCommit,
        };
        assert_eq!(transaction, lost);
        transaction.lose("closed", Cause::Other);
        assert_eq!(transaction, lost);
        let mut none = Transaction::None;
        none.lose("gone", Cause::Other);
        assert_eq!(none, Transaction::None);
    }
}
