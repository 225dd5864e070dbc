//! Runs the library's internal queries and returns their results as strings.

use std::time::Instant;

use crate::db::session::Session;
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
