//! Defines `Call`, which says what a session does with a statement: run it, fetch its rows, compile it, and so on.
//!
//! `Session::execute` takes a statement and a call. The statement's kind decides where the call runs, and whether it may be repeated
//! after a failure. The call holds the parameters and the places for the results. A call belongs to no connection, so the session
//! can send it again after a reconnection.

use super::bulk::Sets;
use super::connection::begin::First;
use super::connection::chain::Write;
use super::connection::describe::Description;
use super::connection::pipeline::Begun;
use super::connection::rows::Receiver;
use super::connection::whole::{Answers, Whole};
use super::{Attempt, Keep, Session};
use crate::db::sql::{Kind as Sql, Statement};
use crate::metrics;
use crate::wire::Params;

/// An operation on a statement. Every call returns `Changes`. Further results go into the variant's receiver or mutable reference.
pub(in crate::db) enum Call<'a> {
    /// Runs the statement, and discards its rows. With parameters, the statement may be prepared and cached.
    Exec(Option<Params<'a>>),
    /// Runs the statement, and passes its first message of rows to the receiver.
    Query(Params<'a>, Keep, Receiver<'a>),
    /// Passes the next message of the unfinished query to the receiver.
    NextRows(Receiver<'a>),
    /// Ends a read before its last row. The flag is true if the session would lose no state by closing the connection instead.
    StopRows(bool),
    /// Runs the statement once for each set of parameters.
    Batch(Sets<'a>),
    /// Runs the statement, and then some of the listed statements in the same request. The number receives how many have succeeded.
    Script(&'a [Statement<'a>], &'a mut usize),
    /// Like `Exec`, but may also send the listed writes ahead, to save round trips. The caller must then run those writes as its
    /// next calls, until one fails. The call empties the list if the writes should be sent one by one.
    Chained(Params<'a>, &'a [Write<'a>]),
    /// Runs BEGIN, and may send the given first statement ahead, to save a round trip. The caller must run that statement next.
    Begin(Option<First<'a>>),
    /// Sets or releases a batch's savepoint. To save a round trip, the statement may be sent with the next request.
    Deferred,
    /// Runs BEGIN and the listed independent statements, and leaves the transaction open. `Begun` receives each statement's result.
    Group(&'a [Statement<'a>], &'a mut Begun),
    /// Runs a transaction from BEGIN to COMMIT. The call's statement is a placeholder that is never sent: `Statement::READ` or
    /// `WRITE`, which tells the session whether the transaction may write.
    Whole(Whole<'a>, &'a mut Answers),
    /// Compiles the statement without running it. The number receives the count of its parameters.
    Prepare(&'a mut u64),
    /// Compiles the statement without running it, and fills in its description.
    Describe(&'a mut Description),
    /// Calls the function for each attempt, to send other requests, such as those for pages. As with `Whole`, the call's statement
    /// is a placeholder: it tells the session whether those requests read, write or control a transaction.
    Requests(&'a mut dyn FnMut(&mut Session) -> Attempt<()>),
}

impl Call<'_> {
    /// Returns true if the statement does not run, so that the call is a read whatever the statement is.
    pub(super) fn only_compiles(&self) -> bool {
        matches!(self, Self::Prepare(_) | Self::Describe(_))
    }

    /// Returns true if the call continues the statement of the previous one.
    pub(super) fn continues(&self) -> bool {
        matches!(self, Self::NextRows(_) | Self::StopRows(_))
    }

    /// Returns true if the caller has received rows of the statement.
    pub(super) fn has_rows(&self) -> bool {
        self.continues() || matches!(self, Self::Query(.., receiver) if receiver.has_delivered)
    }

    /// Returns the category under which the metrics count the call.
    pub(super) fn category(&self, statement: &Statement<'_>) -> Option<metrics::Call> {
        Some(match self {
            Self::NextRows(_) | Self::StopRows(_) | Self::Describe(_) => return None,
            Self::Prepare(_) => metrics::Call::Prepare,
            _ if statement.controls_transaction() => metrics::Call::Transaction,
            _ if matches!(statement.kind, Sql::Read) => metrics::Call::Read,
            _ => metrics::Call::Write,
        })
    }
}
