//! Runs the library's internal queries and returns their results as strings or integers.

use std::time::Instant;

use crate::db::session::failure::Failed;
use crate::db::session::{Attempt, Session};
use crate::db::sql::statements;
use crate::error::{Error, Result};
use crate::wire::{Rows, Value};

impl Session {
    /// Runs a query and returns the first column of each row as a string.
    pub(crate) fn texts(&mut self, sql: &str, deadline: Instant) -> Result<Vec<String>> {
        let mut texts = Vec::new();
        let mut take = |rows: &mut Rows<'_>| take_texts(rows, &mut texts);
        if let Some(statement) = statements(sql).next() {
            self.query(&statement, &mut take, deadline)?;
        }
        Ok(texts)
    }

    /// Runs a query once on the present connection, and returns its only row.
    pub(super) fn integers<const N: usize>(&mut self, sql: &str, deadline: Instant) -> Attempt<[i64; N]> {
        let garbled = |fault: crate::wire::Malformed| Error::internal(fault.to_string());
        let mut found = Vec::new();
        let mut take = |rows: &mut Rows<'_>| {
            while rows.next_row().map_err(garbled)? {
                for _ in 0..rows.columns() {
                    if let Value::Integer(number) = rows.next_value().map_err(garbled)? {
                        found.push(number);
                    }
                }
            }
            Ok(())
        };
        if let Some(statement) = statements(sql).next() {
            self.fetch_direct(&statement.as_read(), &mut take, deadline)?;
        }
        let unexpected = |_| Failed::Ended(Error::internal(format!("the answer to {sql} makes no sense")));
        found.try_into().map_err(unexpected)
    }
}

fn take_texts(rows: &mut Rows<'_>, into: &mut Vec<String>) -> Result<()> {
    let garbled = |fault: crate::wire::Malformed| Error::internal(format!("the rows make no sense: {fault}"));
    while rows.next_row().map_err(garbled)? {
        for column in 0..rows.columns() {
            let value = rows.next_value().map_err(garbled)?;
            if column == 0 {
                into.push(match value {
                    Value::Text(bytes) | Value::Blob(bytes) => String::from_utf8_lossy(bytes).into_owned(),
                    Value::Integer(number) => number.to_string(),
                    _ => String::new(),
                });
            }
        }
    }
    Ok(())
}
