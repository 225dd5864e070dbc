//! Decides what a transaction may do and learn while the commits before it, its *base*, are pending (docs/internals/commit.md).

use crate::store::BaseState;
use crate::variation::keeps;

/// How a transaction has asked for an early write lock.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlyMode {
    None,
    /// The program gets counts and rowids at once.
    Pipelined,
    /// The client withholds all results from the program until the commit has succeeded.
    Whole,
    /// The base is delivered (`consensus::Deliveries`), so the program gets all results at once.
    Ordinary,
}

#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EarlyStatement {
    /// The statement ends a small transaction, or works on one of its savepoints.
    Control,
    /// The statement changes rows, and returns no value that was in the database before.
    Write,
    /// Any other statement on rows.
    Query,
    /// The statement's effect may outlast a rollback, or its commit may be sent in parts.
    #[default]
    Other,
}

/// How far a statement has come.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlyOutcome {
    NotRun,
    Failed,
    /// The statement has succeeded, and SQLite's count of changed rows is 0.
    Unchanged,
    Changed,
    /// The statement has ended the transaction without a log entry.
    Ended,
    /// The statement has committed pages. Their log entry follows the entries of the base, and fails if those fail.
    Committed,
}

#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EarlyStep {
    Continue,
    /// Ask again when the base has been applied or lost.
    Wait,
    /// Roll back, and answer "not leader".
    #[default]
    Refuse,
}

/// Returns true if the base of such a transaction may be in a shared entry. That entry waits in the leader's memory and is lost
/// with the leader, so no answer that reaches a program may depend on it.
pub fn may_share(mode: EarlyMode) -> bool {
    matches!(mode, EarlyMode::None | EarlyMode::Whole)
}

/// Decides whether a statement continues, waits for the base or is refused. Call it before the statement runs, and again before
/// the statement is answered.
pub fn next_step(mode: EarlyMode, base: BaseState, statement: EarlyStatement, outcome: EarlyOutcome) -> EarlyStep {
    let waits = match (outcome, statement) {
        (EarlyOutcome::NotRun, EarlyStatement::Other) => true,
        (EarlyOutcome::NotRun, EarlyStatement::Query) | (EarlyOutcome::Unchanged, EarlyStatement::Write) => {
            mode == EarlyMode::Pipelined
        }
        (EarlyOutcome::Failed, _) => keeps("held_error"),
        (EarlyOutcome::Ended, _) => keeps("held_empty_commit"),
        (EarlyOutcome::NotRun | EarlyOutcome::Unchanged | EarlyOutcome::Changed | EarlyOutcome::Committed, _) => false,
    };
    match base {
        BaseState::Lost => EarlyStep::Refuse,
        BaseState::Pending if waits => EarlyStep::Wait,
        BaseState::Pending | BaseState::Applied => EarlyStep::Continue,
    }
}
