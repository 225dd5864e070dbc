//! Runs a list of statements as one transaction (docs/using/write-rates.md).

use std::iter;

use crate::call::{check, output, size};
use crate::connection::Connection;
use crate::error::{Error, Result};
use crate::ffi;
use crate::rows::Rows;
use crate::statement::Statement;
use crate::value::Value;

impl Connection {
    /// Runs statements as one transaction, in one round trip: all or none, and exactly once across a failover. No transaction may
    /// be open, and no statement may begin or end one.
    ///
    /// Each statement's rows are in memory, and [`Rows::changes`] has its count and rowid. [`Error::statement_index`] says which
    /// statement has failed.
    pub fn run_whole(&self, statements: &[(&str, &[Value])]) -> Result<Vec<Rows<'static>>> {
        self.run_whole_prepared(&self.bind_each(statements)?)
    }

    /// As [`run_whole`](Self::run_whole), for statements of this connection with their bound values.
    pub fn run_whole_prepared(&self, statements: &[Statement<'_>]) -> Result<Vec<Rows<'static>>> {
        let handles: Vec<u64> = statements.iter().map(|it| it.handle).collect();
        let (mut rows, mut failed) = (vec![0; handles.len()], -1);
        // SAFETY: both arrays have the given length, and all places live through the call.
        check(unsafe {
            ffi::dqlitepy_session_run_whole(
                self.session,
                handles.as_ptr(),
                rows.len() as u64,
                rows.as_mut_ptr(),
                &raw mut failed,
            )
        })
        .map_err(|error| error.at(failed))?;
        // Each handle gets its owner before an error can end the loop.
        let owned: Vec<_> = rows.into_iter().map(Rows::new).collect();
        owned.into_iter().map(|it| it.map_err(|error| unread(&error))).collect()
    }

    /// Prepares exactly one statement without a round trip. Its run reports the errors in its text.
    pub fn prepare_unchecked(&self, sql: &str) -> Result<Statement<'_>> {
        // SAFETY: the text has the given size, and `output` passes a writable place.
        output(|out| unsafe {
            ffi::dqlitepy_session_prepare_unchecked(self.session, sql.as_ptr().cast(), size(sql), out)
        })
        .map(Statement::owning)
    }

    pub(crate) fn bind_each(&self, statements: &[(&str, &[Value])]) -> Result<Vec<Statement<'_>>> {
        let bound = |sql, values| {
            let mut statement = self.prepare_unchecked(sql)?;
            statement.bind_all(values).map(|()| statement)
        };
        iter::zip(statements, 0..)
            .map(|(&(sql, values), at)| bound(sql, values).map_err(|error| error.at(at)))
            .collect()
    }
}

/// Takes ownership of the handle in a queue's result.
pub(crate) fn queued_results(mut handle: u64) -> Result<Vec<Rows<'static>>> {
    let mut results = Vec::new();
    while handle != 0 {
        results.push(Rows::new(handle).map_err(|error| unread(&error))?);
        // SAFETY: `output` passes a writable place.
        handle = output(|next| unsafe { ffi::dqlitepy_rows_next_result(handle, next) })?;
    }
    Ok(results)
}

/// Any other code would invite the caller to repeat a committed transaction.
fn unread(error: &Error) -> Error {
    let message = format!("the transaction is committed, but its results cannot be read: {error}");
    Error::new(ffi::UNKNOWN, 0, Some(message))
}
