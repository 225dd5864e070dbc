//! Sends a batch's transaction whole, so that it takes one round trip and shares its replication with others.
//!
//! If a statement fails, Hrana still reports the earlier results, and the conditions may let later steps run. So such a batch is
//! rolled back, and then runs step by step.

use dqlitepy::{Changes, Connection, ErrorKind, Rows, Statement};
use dqlitepy_hrana_requests::Step;

use super::texts::Texts;
use super::{arguments, dialect};
use crate::answer::{Answer, Outcome};
use crate::fault::{Fault, Result};
use crate::limits::MESSAGE_BYTES;

/// The limit on the SQL of all steps together. A stored text counts once for each step that uses it.
const SQL_BYTES: usize = 256 << 10;
/// The limit on the results. Larger ones may not fit into the answer, which has to be known before the commit.
const RESULT_BYTES: u64 = 64 << 10;
const SQLITE_BUSY: i32 = 5;
const SQLITE_INTERRUPT: i32 = 9;

/// Answers the steps from a leading BEGIN to its COMMIT, and adds their outcomes. Adds none if they have to run step by step.
pub(super) fn run(
    session: &Connection,
    texts: &Texts,
    steps: &[Step],
    outcomes: &mut Vec<Outcome>,
    answer: &mut Answer,
) -> Result<()> {
    // The session must be in a state that `resume` can restore exactly after a failure.
    let state = session.state().ok();
    let Some(before) = state.filter(|it| !(it.in_transaction || it.has_temporary_state || it.has_counters)) else {
        return Ok(());
    };
    let Some(statements) = prepare(session, texts, steps).filter(|_| answer.make_room(0).is_ok()) else {
        return Ok(());
    };
    let steps = &steps[..statements.len() + 2];
    session.set_max_result(RESULT_BYTES)?;
    let done = session.run_whole_prepared(&statements);
    // This fails only if the session has ended, which must not hide a commit.
    let _ = session.set_max_result(MESSAGE_BYTES as u64);
    match done {
        Ok(results) => {
            outcomes.resize(steps.len(), Some(Ok(())));
            answer
                .without_limits(|it| write(steps, results, it))
                .map_err(|fault| Fault::unknown(fault.message))
        }
        Err(error) if is_caused_by_step(&error) => Ok(session.resume(&before.saved)?),
        Err(error) => {
            // After an unknown outcome every step gets the error, because clients take a skipped step for proof of a rollback.
            let (may_have_run, fault) = (error.kind() == ErrorKind::Unknown, Fault::from(error));
            for (index, step) in steps.iter().enumerate() {
                let fault = (may_have_run || step.is_due(outcomes, true)).then(|| answer.limit_message(&fault));
                answer.step_without_result(index, fault.as_ref());
                outcomes.push(fault.map(Err));
            }
            Ok(())
        }
    }
}

/// Returns the statements between BEGIN and COMMIT, if the steps' conditions let them all run as long as none fails.
fn prepare<'a>(session: &'a Connection, texts: &Texts, steps: &[Step]) -> Option<Vec<Statement<'a>>> {
    let (mut assumed, mut statements) = (Vec::<Outcome>::new(), Vec::new());
    let (mut room, mut writes) = (SQL_BYTES, false);
    for step in steps {
        let is_first = assumed.is_empty();
        let sql = texts.get(&step.stmt.sql).filter(|_| step.is_due(&assumed, is_first))?;
        room = room.checked_sub(sql.len())?;
        assumed.push(Some(Ok(())));
        let is_bare = step.stmt.positional.is_empty() && step.stmt.named.is_empty();
        if is_first {
            (is_bare && dialect::is_begin(sql)).then_some(())?;
        } else if dialect::is_about_rows(sql) {
            let mut statement = session.prepare_unchecked(sql).ok()?;
            arguments::bind(&mut statement, &step.stmt).ok()?;
            statements.push(statement);
            writes = writes || !dialect::only_reads(sql);
        } else {
            // A batch that only reads runs step by step, so that the member's own copy may answer it.
            return (writes && is_bare && dialect::is_commit(sql)).then_some(statements);
        }
    }
    None
}

fn is_caused_by_step(error: &dqlitepy::Error) -> bool {
    match error.kind() {
        ErrorKind::Sqlite(code) => code != SQLITE_BUSY && code != SQLITE_INTERRUPT,
        _ => error.statement_index().is_some(),
    }
}

fn write(steps: &[Step], results: Vec<Rows<'_>>, answer: &mut Answer) -> Result<()> {
    answer.without_rows(0, Changes::default())?;
    for ((index, step), mut rows) in steps.iter().enumerate().skip(1).zip(results) {
        answer.begin_rows(index, &rows.columns()?)?;
        while step.stmt.wants_rows
            && let Some(row) = rows.next_row()?
        {
            answer.row(row.values())?;
        }
        answer.end_rows(rows.changes()?);
    }
    answer.without_rows(steps.len() - 1, Changes::default())
}
