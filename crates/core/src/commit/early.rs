//! Decides what a transaction may do and learn while the commits before it, its *base*, are pending (docs/internals/commit.md).

use crate::store::BaseState;
use crate::variation::keeps;

/// How a transaction has asked for an early write lock.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlyMode {
    None,
    /// Its program gets counts and rowids at once.
    Pipelined,
    /// Its client keeps all results from the program until the commit has succeeded.
    Whole,
}

#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EarlyStatement {
    /// It ends a small transaction, or works on one of its savepoints.
    Control,
    /// It changes rows, and returns no value that was in the database before.
    Write,
    /// It is any other statement on rows.
    Query,
    /// Its effect may outlast a rollback, or its commit may be sent in parts.
    #[default]
    Other,
}

/// How far a statement has come.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlyOutcome {
    NotRun,
    Failed,
    /// It has succeeded, and SQLite's count of changed rows is 0.
    Unchanged,
    Changed,
    /// It has ended the transaction, and no entry follows.
    Ended,
    /// It has committed pages. Their entry follows those of the base, and fails with them.
    Committed,
}

#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EarlyStep {
    Continue,
    /// Ask again when the base has ended.
    Wait,
    /// Roll back, and answer "not leader".
    #[default]
    Refuse,
}

/// A shared entry waits in the leader's memory and dies with it. So no answer that reaches a program may rest on one.
pub fn may_share(mode: EarlyMode) -> bool {
    mode != EarlyMode::Pipelined
}

/// Call it before a statement runs, and before it is answered.
pub fn next_step(mode: EarlyMode, base: BaseState, statement: EarlyStatement, outcome: EarlyOutcome) -> EarlyStep {
    let waits = match (outcome, statement) {
        (EarlyOutcome::NotRun, EarlyStatement::Other) => true,
        (EarlyOutcome::NotRun, EarlyStatement::Query) | (EarlyOutcome::Unchanged, EarlyStatement::Write) => {
            mode != EarlyMode::Whole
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
