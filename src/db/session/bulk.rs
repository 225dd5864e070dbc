//! Sends many statements of an open transaction in one request. [protocol 5.4]
//!
//! The leader runs the first statement, and continues with the others for up to a few milliseconds. It stops at the first error. It
//! reports how many statements it ran, so none is sent twice. go-dqlite would run only the first, and gets them one by one.

use std::time::Instant;

use super::connection::Connection;
use super::failure::{Failed, ended, refused, unexpected};
use super::{Attempt, Changes};
use crate::db::sql::value::check_count;
use crate::db::sql::{Kind as Sql, Statement};
use crate::error::Result;
use crate::limits;
use crate::memory;
use crate::wire::{Params, Request, Response, Value, When};

/// The FAILURE response to a bulk request packs two numbers into its code. The low `CODE_BITS` bits hold the error code. The high
/// bits hold the number of statements that the leader started, including the one that failed.
const CODE_BITS: u32 = 32;

/// Returns true if the statement may be sent together with others in one (bulk) request.
pub(crate) fn fits(statement: &Statement<'_>) -> bool {
    changes_rows(statement) && !statement.rows
}

fn changes_rows(statement: &Statement<'_>) -> bool {
    matches!(statement.kind, Sql::Insert | Sql::Change) && statement.text.len() <= limits::BULK_BYTES
}

fn size_of_set(set: &[Value<'_>]) -> usize {
    let size = |value: &Value<'_>| match value {
        Value::Text(bytes) | Value::Blob(bytes) | Value::Iso8601(bytes) => 8 + bytes.len(),
        _ => 8,
    };
    set.iter().map(size).sum()
}

/// The parameter sets of a batch, one for each execution of its statement.
#[derive(Clone, Copy)]
pub(in crate::db) struct Sets<'a> {
    pub(in crate::db) count: usize,
    /// The number of values in each set.
    pub(in crate::db) width: usize,
    /// Returns a value, given the index of its set and its index in that set.
    pub(in crate::db) value: &'a dyn Fn(usize, usize) -> Value<'a>,
}

impl<'a> Sets<'a> {
    pub(super) fn values(self, set: usize) -> impl Iterator<Item = Value<'a>> {
        (0..self.width).map(move |at| (self.value)(set, at))
    }

    /// A batch discards the rows of RETURNING, as the leader does for EXEC.
    pub(super) fn suit_bulk(self, statement: &Statement<'_>) -> bool {
        self.count > 1 && self.width > 0 && changes_rows(statement)
    }

    /// Fills `values` for the request that begins with the set `next`, and returns the number of its sets.
    pub(super) fn fill(self, values: &mut Vec<Value<'a>>, next: usize, is_bulk: bool) -> Result<usize> {
        let (mut taken, mut bytes) = (0, 0);
        values.clear();
        while taken == 0 || (is_bulk && next + taken < self.count) {
            memory::reserve(values, self.width, "values")?;
            values.extend(self.values(next + taken));
            bytes += size_of_set(&values[taken * self.width..]);
            if taken > 0 && bytes > limits::BULK_BYTES {
                break;
            }
            taken += 1;
        }
        values.truncate(taken * self.width);
        Ok(taken)
    }
}

impl Connection {
    /// Runs a statement once for each set, and stops at the first error.
    pub(super) fn exec_sets(
        &mut self,
        statement: &Statement<'_>,
        sets: Sets<'_>,
        deadline: Instant,
    ) -> Attempt<Changes> {
        let prepared = self.prepared(statement, deadline)?;
        check_count(prepared.parameters, sets.width).map_err(Failed::Refused)?;
        let is_bulk = self.keeps_receipts() && sets.suit_bulk(statement);
        let (mut values, mut next, mut total) = (Vec::new(), 0, Changes::default());
        while next < sets.count {
            let (sent, mut done) = (sets.fill(&mut values, next, is_bulk).map_err(Failed::Refused)?, 1);
            let (db, stmt, params) = (prepared.db, prepared.id, Params::new(&values));
            let changes = match is_bulk {
                true => self.send_bulk(
                    statement,
                    &Request::Exec { db, stmt, params },
                    sent,
                    &mut done,
                    deadline,
                )?,
                false => self.exec(statement, Some(params), deadline)?,
            };
            total.rows_affected = total.rows_affected.saturating_add(changes.rows_affected);
            next += done;
        }
        Ok(total)
    }

    /// Runs `first` and some of `others`. Sets `done` as `send_bulk` does.
    pub(super) fn exec_script(
        &mut self,
        first: &Statement<'_>,
        others: &[Statement<'_>],
        done: &mut usize,
        deadline: Instant,
    ) -> Attempt<Changes> {
        *done = 0;
        if !self.keeps_receipts() {
            return self.exec(first, None, deadline).inspect(|_| *done = 1);
        }
        let texts = others.iter().map(|other| Ok(Value::Text(other.text.as_bytes())));
        let texts = memory::collect(texts, "statements").map_err(Failed::Refused)?;
        let (db, sql, params) = (0, first.text.as_bytes(), Params::new(&texts));
        self.send_bulk(
            first,
            &Request::ExecSql { db, sql, params },
            1 + others.len(),
            done,
            deadline,
        )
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
    ) -> Attempt<Changes> {
        let response = self.conn()?.call_when(request, When::Bulk, deadline);
        match response.map_err(|broken| ended(first, broken))? {
            Response::Result {
                last_insert_id: count,
                rows_affected,
                fingerprint,
            } if (1..=sent as i64).contains(&count) => {
                self.note_fingerprint(fingerprint);
                *done = count as usize;
                Ok(Changes {
                    rowid: None,
                    rows_affected: i64::try_from(rows_affected).unwrap_or(i64::MAX),
                })
            }
            Response::Failure { code, message } if code >> CODE_BITS <= sent as u64 => {
                *done = ((code >> CODE_BITS) as usize).saturating_sub(1);
                Err(refused(first, code & u64::from(u32::MAX), message))
            }
            other => Err(unexpected(first, request.name(), &other)),
        }
    }
}

#[cfg(test)]
mod tests;
