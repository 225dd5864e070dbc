//! Tracks whether a connection is inside a transaction, based on the statements that succeeded.

use crate::db::sql::Kind;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Transaction {
    /// No transaction is open (autocommit mode).
    None,
    /// A transaction is open. `explicit` is true if BEGIN opened it, and false if a SAVEPOINT did.
    Open { explicit: bool, savepoints: Vec<String> },
    /// The connection was lost inside a transaction. Statements fail until ROLLBACK, so that they do not run in autocommit mode.
    /// `unknown` is true if the connection was lost during the commit, which may have succeeded.
    Lost { reason: String, unknown: bool },
}

impl Transaction {
    pub(crate) fn is_open(&self) -> bool {
        matches!(self, Self::Open { .. })
    }

    /// Updates the state after a statement of this kind has succeeded.
    pub(crate) fn advance(&mut self, kind: &Kind<'_>) {
        match kind {
            Kind::Begin | Kind::BeginReadOnly => *self = Self::open(true),
            Kind::Commit | Kind::Rollback => *self = Self::None,
            Kind::Savepoint(name) => {
                if !self.is_open() {
                    *self = Self::open(false);
                }
                self.savepoints().push(name.key());
            }
            Kind::Release(name) => {
                let key = name.key();
                let savepoints = self.savepoints();
                if let Some(at) = savepoints.iter().rposition(|known| *known == key) {
                    savepoints.truncate(at);
                }
                if matches!(self, Self::Open { explicit: false, savepoints } if savepoints.is_empty()) {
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

    /// Returns true if a statement of this kind causes a commit, because it runs in autocommit mode or ends the open transaction.
    pub(crate) fn is_kept_by(&self, kind: &Kind<'_>) -> bool {
        let mut after = self.clone();
        match kind {
            _ if *self == Self::None => return true,
            Kind::Commit | Kind::Release(_) => after.advance(kind),
            _ => {}
        }
        after == Self::None
    }

    /// Records that the connection has ended. If a transaction is open, marks it as lost, so that statements fail until ROLLBACK.
    /// Set `unknown` if the commit was in progress and so may have succeeded.
    pub(crate) fn lose(&mut self, reason: &str, unknown: bool) {
        if self.is_open() {
            *self = Self::Lost {
                reason: reason.to_owned(),
                unknown,
            };
        }
    }

    fn open(explicit: bool) -> Self {
        Self::Open {
            explicit,
            savepoints: Vec::new(),
        }
    }

    /// Returns the stack of open savepoints. Call it only after a savepoint statement has succeeded. That success proves that a
    /// transaction is open, so the state is set to `Open` if it was not.
    fn savepoints(&mut self) -> &mut Vec<String> {
        if !self.is_open() {
            *self = Self::open(true);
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
        transaction.lose("gone", true);
        let lost = Transaction::Lost {
            reason: "gone".to_owned(),
            unknown: true,
        };
        assert_eq!(transaction, lost);
        transaction.lose("closed", false);
        assert_eq!(transaction, lost);
        let mut none = Transaction::None;
        none.lose("gone", false);
        assert_eq!(none, Transaction::None);
    }
}
