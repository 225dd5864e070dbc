//! Describes what a caller wants of a statement. A call can be sent any number of times, on any connection.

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

/// Each call returns `Changes`. A mutable reference receives what it returns besides.
pub(in crate::db) enum Call<'a> {
    /// Runs the statement, and discards its rows. With parameters, it is prepared and cached.
    Exec(Option<Params<'a>>),
    /// Runs the statement, and receives its first message of rows.
    Query(Params<'a>, Keep, Receiver<'a>),
    NextRows(Receiver<'a>),
    /// Ends a read before its last row. True: closing the connection would lose nothing.
    StopRows(bool),
    /// Runs the statement once for each set.
    Batch(Sets<'a>),
    /// Runs the statement and some of these further ones, and counts those that succeed.
    Script(&'a [Statement<'a>], &'a mut usize),
    /// Like `Exec`, and may already send these writes, which have to be the next calls until one fails. The call empties the list if
    /// they should be sent one by one.
    Chained(Params<'a>, &'a [Write<'a>]),
    /// Runs BEGIN, and may already send this statement, which has to be the next call.
    Begin(Option<First<'a>>),
    /// Sets or releases a batch's savepoint, and may leave that to the next request.
    Deferred,
    /// Runs BEGIN and these independent statements.
    Group(&'a [Statement<'a>], &'a mut Begun),
    /// Runs a transaction from BEGIN to COMMIT. The statement only stands for its effect.
    Whole(Whole<'a>, &'a mut Answers),
    /// Compiles the statement, and counts its parameters.
    Prepare(&'a mut u64),
    Describe(&'a mut Description),
    /// Sends other requests, such as those for pages. The statement only stands for their effect.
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
