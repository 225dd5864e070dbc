//! Sends many statements of an open transaction in one request. [protocol 5.4]
//!
//! The leader runs the first statement, and continues with the others for up to a few milliseconds. It stops at the first error. It
//! reports how many statements it ran, so none is sent twice.

use std::time::{Duration, Instant};

use crate::db::session::cache::Prepared;
use crate::db::session::failure::{Failed, ended, refused, senseless};
use crate::db::session::{Attempt, Session, Sets};
use crate::db::sql::value::check_count;
use crate::db::sql::{Kind as Sql, Statement};
use crate::error::Result;
use crate::limits;
use crate::memory;
use crate::metrics::{Call, Count};
use crate::wire::{Params, Request, Response, Value, When};

/// The FAILURE response to a bulk request packs two numbers into its code. The low `CODE_BITS` bits hold the error code. The high
/// bits hold the number of statements that the leader started, including the one that failed.
const CODE_BITS: u32 = 32;

/// Returns true if the statement may be sent together with others in one (bulk) request.
pub(crate) fn fits(statement: &Statement<'_>) -> bool {
    matches!(statement.kind, Sql::Insert | Sql::Change) && !statement.rows && statement.text.len() <= limits::BULK_BYTES
}

pub(super) fn size_of_set(set: &[Value<'_>]) -> usize {
    let size = |value: &Value<'_>| match value {
        Value::Text(bytes) | Value::Blob(bytes) | Value::Iso8601(bytes) => 8 + bytes.len(),
        _ => 8,
    };
    set.iter().map(size).sum()
}

impl Session {
    /// Returns true if the leader supports bulk requests, which carry several statements. A leader without support would run only
    /// the first statement. Probes once per connection, and must be called inside a transaction.
    pub(super) fn knows_bulk(&mut self, deadline: Instant) -> Attempt<bool> {
        if let Some(known) = self.bulk {
            return Ok(known);
        }
        let known = self
            .probe(When::Bulk, deadline)?
            .is_some_and(|code| code >> CODE_BITS == 1);
        self.bulk = Some(known);
        Ok(known)
    }

    /// Runs a prepared statement once per parameter set, and returns the total number of changed rows. The statement must have at
    /// least one parameter.
    pub(super) fn bulk_sets(
        &mut self,
        statement: &Statement<'_>,
        prepared: Prepared,
        sets: Sets<'_, '_>,
        deadline: Instant,
    ) -> Attempt<i64> {
        let (db, stmt, width) = (prepared.db, prepared.id, prepared.parameters as usize);
        let (mut values, mut total) = (Vec::new(), 0_i64);
        let mut sets = sets.peekable();
        loop {
            let mut bytes = size_of_set(&values);
            while let Some(mut set) =
                sets.next_if(|set| values.is_empty() || bytes + size_of_set(set) <= limits::BULK_BYTES)
            {
                // A set of another length would shift the values of all later sets.
                check_count(prepared.parameters, set.len()).map_err(Failed::Refused)?;
                bytes += size_of_set(&set);
                memory::reserve(&mut values, width, "values").map_err(Failed::Refused)?;
                values.append(&mut set);
            }
            if values.is_empty() {
                return Ok(total);
            }
            let (params, mut done) = (Params::new(&values), 0);
            let request = Request::Exec { db, stmt, params };
            let rows = self.send_bulk(statement, &request, values.len() / width, &mut done, deadline)?;
            total = total.saturating_add(rows);
            values.drain(..done * width);
        }
    }

    /// Sends `first` and `others` in one request inside the open transaction. The leader may run only some of `others`. Returns the
    /// number of statements that succeeded. If a statement failed, also returns its error. `fits` must be true for every statement.
    pub(crate) fn exec_some(
        &mut self,
        first: &Statement<'_>,
        others: &[Statement<'_>],
        deadline: Instant,
    ) -> (usize, Result<()>) {
        if self.replay.is_watching {
            return self.exec_some_recorded(first, others, deadline);
        }
        let mut done = 0;
        let result = self.run(first, deadline, |session| {
            if !session.knows_bulk(deadline)? {
                return session.exec_sql(first, deadline).map(|_| done = 1);
            }
            let texts = others.iter().map(|other| Ok(Value::Text(other.text.as_bytes())));
            let texts = memory::collect(texts, "statements").map_err(Failed::Refused)?;
            let (sql, params) = (first.text.as_bytes(), Params::new(&texts));
            let request = Request::ExecSql { db: 0, sql, params };
            session
                .send_bulk(first, &request, 1 + others.len(), &mut done, deadline)
                .map(drop)
        });
        // The metrics count statements. `run` has counted one, with the time of all.
        let counted = if self.replay.hides_result() { 0 } else { done };
        for _ in usize::from(result.is_ok())..counted {
            self.metrics().call(Call::Write, Duration::ZERO, None);
        }
        let failed = done.checked_sub(1).map_or(Some(first), |at| others.get(at));
        if let (Err(error), Some(failed)) = (&result, failed)
            && let Some(variant) = self.variant_after(failed, error)
        {
            let result = self.exec(&variant, deadline).map(drop);
            return (done + usize::from(result.is_ok()), result);
        }
        (done, result)
    }

    /// Sends a request that holds `sent` statements, and returns the number of changed rows. Sets `done` to the number of
    /// statements that succeeded, even after an error.
    fn send_bulk(
        &mut self,
        first: &Statement<'_>,
        request: &Request<'_>,
        sent: usize,
        done: &mut usize,
        deadline: Instant,
    ) -> Attempt<i64> {
        let response = self.conn()?.call_when(request, When::Bulk, deadline);
        match response.map_err(|broken| ended(first, broken))? {
            Response::Result {
                last_insert_id: count,
                rows_affected,
            } if (1..=sent as i64).contains(&count) => {
                *done = count as usize;
                self.metrics().add(Count::RowsChanged, rows_affected);
                Ok(i64::try_from(rows_affected).unwrap_or(i64::MAX))
            }
            Response::Failure { code, message } if code >> CODE_BITS <= sent as u64 => {
                *done = ((code >> CODE_BITS) as usize).saturating_sub(1);
                Err(refused(first, code & u64::from(u32::MAX), message))
            }
            other => Err(senseless(first, request.name(), &other)),
        }
    }
}

#[cfg(test)]
mod tests;
