//! Describes a statement without running it. [protocol 7]

use std::time::Instant;

use super::attempt::fetch;
use super::columns::Column;
use super::failure::{Failed, code, failure};
use super::{Attempt, Session};
use crate::db::sql::Statement;
use crate::error::{Error, Result};
use crate::wire::{Malformed, Params, Request, Rows, Value};

/// The subquery makes the connection load a changed schema, which a PREPARE would not notice. The node accepts only this text.
const DESCRIBE: &[u8] = b"SELECT dqlitepy_describe(?) FROM (SELECT count(*) FROM main.sqlite_schema WHERE rowid = 0)";

#[derive(Default)]
pub(crate) struct Description {
    pub(crate) columns: Vec<Column>,
    pub(crate) only_reads: bool,
}

impl Session {
    pub(in crate::db) fn describe(&mut self, statement: &Statement<'_>, deadline: Instant) -> Result<Description> {
        if statement.controls_transaction() {
            return Ok(Description::default());
        }
        if self.replay.is_watching {
            return self.describe_recorded(statement, deadline);
        }
        self.attempts(&statement.as_read(), deadline, |session| {
            if let Ok(description) = session.ask_description(statement, deadline)? {
                return Ok(description);
            }
            // A node defines REGEXP only when it prepares a statement that needs it.
            session.prepared(statement, deadline)?;
            session.ask_description(statement, deadline)?.map_err(Failed::Refused)
        })
    }

    /// The inner error says why the statement does not compile.
    fn ask_description(&mut self, statement: &Statement<'_>, deadline: Instant) -> Attempt<Result<Description>> {
        let garbled = |fault: Malformed| Error::internal(format!("the description makes no sense: {fault}"));
        let text = self.text_for_leader(statement);
        let values = [Value::Text(text.as_bytes())];
        let (db, sql, params) = (0, DESCRIBE, Params::new(&values));
        let mut answer = Err(Error::internal("the leader has sent no description"));
        let mut take = |rows: &mut Rows<'_>| {
            while rows.next_row().map_err(garbled)? {
                match rows.next_value().map_err(garbled)? {
                    Value::Blob(head) => {
                        answer = Ok(Description {
                            columns: Column::all_of(&Rows::parse(head).map_err(garbled)?)?,
                            only_reads: head.ends_with(&1_u64.to_le_bytes()),
                        });
                    }
                    Value::Text(message) => answer = Err(failure(code::ERROR, &String::from_utf8_lossy(message))),
                    _ => {}
                }
            }
            Ok(())
        };
        let request = Request::QuerySql { db, sql, params };
        fetch(self.conn()?, &request, &statement.as_read(), &mut take, deadline)
            .map_err(|failed| failed.or_old_leader("describe statements"))?;
        Ok(answer)
    }
}
