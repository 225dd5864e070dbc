//! Converts the outcome of a request to a `dqlitepy_completion`.

use std::collections::VecDeque;
use std::mem::MaybeUninit;

use crate::db::{Answer, ResultRows, without_rows};
use crate::error::Result;
use crate::ffi::guard::message_of;
use crate::ffi::{alloc, dqlitepy_completion, dqlitepy_handle, ret, rows_handle};
use crate::queue::{Completion, Outcome};
use crate::{handle, memory};

/// Writes `completion` to the caller's C struct. Creates a handle for any session, statement or rows in the result.
pub(super) fn write(completion: Completion, place: &mut MaybeUninit<dqlitepy_completion>) {
    let place = place.write(dqlitepy_completion::default());
    // Ignore the returned error, because `complete` has also written it to the struct.
    let _ = complete(place, completion.token, completion.outcome);
}

/// Fills a cleared result. Also returns the error that it has written there.
pub(in crate::ffi) fn complete(c: &mut dqlitepy_completion, token: u64, outcome: Result<Outcome>) -> Result<()> {
    c.token = token;
    outcome.and_then(|outcome| fill(c, outcome)).inspect_err(|error| {
        c.code = ret::code(error);
        c.sqlite_code = error.sqlite_code();
        c.message = alloc::into_c_string(message_of(error).into_bytes());
    })
}

fn hand_over(c: &mut dqlitepy_completion, Answer { bytes, rest }: Answer) -> Result<()> {
    let size = bytes.len();
    if size == 0 {
        return Ok(());
    }
    let rows = rest.map_or(Ok(0), rows_handle)?;
    let block = alloc::into_block(bytes);
    if block.is_null() {
        drop(handle::remove::<ResultRows>(rows));
        return Err(without_rows(true, memory::none_for(size, "the answer")));
    }
    (c.message, c.tail, c.handle) = (block, size as u64, rows);
    Ok(())
}

fn fill(c: &mut dqlitepy_completion, outcome: Outcome) -> Result<()> {
    match outcome {
        Outcome::Done => {}
        Outcome::Changed(changes) => {
            (c.last_insert_id, c.tail) = (changes.rowid.unwrap_or(0), changes.rowid.is_some().into());
            c.rows_affected = changes.rows_affected;
        }
        Outcome::Session(session) => c.handle = handle::insert(*session)?,
        Outcome::Prepared(statement, tail) => {
            c.handle = statement.map_or(Ok(0), handle::insert)?;
            c.tail = tail as u64;
        }
        Outcome::Rows(rows) => c.handle = rows_handle(rows)?,
        Outcome::Committed(results) => c.handle = first_result(results.into())?,
        Outcome::FailedAt(position, error) => {
            c.tail = position as u64 + 1;
            return Err(error);
        }
        Outcome::Answer(answer) => hand_over(c, answer)?,
        Outcome::Version(number) | Outcome::Grant(number) => c.tail = number,
        Outcome::Text(text) => {
            let size = text.len() as u64;
            (c.message, c.tail) = (alloc::handed_over(text)?, size);
        }
        Outcome::NextRows(bytes, rows) => {
            hand_over(c, bytes.into())?;
            c.handle = rows;
        }
    }
    Ok(())
}

/// Returns a handle for the first result of a committed transaction, which then owns the others.
pub(super) fn first_result(mut results: VecDeque<ResultRows>) -> Result<dqlitepy_handle> {
    let Some(mut first) = results.pop_front() else {
        return Ok(0);
    };
    *first.later.get_mut() = results;
    handle::insert(first).map_err(|error| without_rows(true, error))
}
