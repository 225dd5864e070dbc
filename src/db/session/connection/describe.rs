//! Describes a statement without running it. [protocol 7]

use std::time::Instant;

use super::Connection;
use super::rows::garbled;
use super::statements::query_sql;
use crate::db::session::Attempt;
use crate::db::session::columns::Column;
use crate::db::session::failure::{Failed, code, failure};
use crate::db::sql::Statement;
use crate::error::{Error, Result};
use crate::wire::{Params, Rows, Value};

/// The subquery makes the connection load a changed schema, which a PREPARE would not notice. The node accepts only this text.
const DESCRIBE: &str = "SELECT dqlitepy_describe(?) FROM (SELECT count(*) FROM main.sqlite_schema WHERE rowid = 0)";

#[derive(Default)]
pub(crate) struct Description {
    pub(crate) columns: Vec<Column>,
    pub(crate) only_reads: bool,
}

impl Connection {
    pub(in crate::db::session) fn describe(
        &mut self,
        statement: &Statement<'_>,
        deadline: Instant,
    ) -> Attempt<Description> {
        if let Ok(description) = self.ask_description(statement, deadline)? {
            return Ok(description);
        }
        // A node defines REGEXP only when it prepares a statement that needs it.
        self.prepared(statement, deadline)?;
        self.ask_description(statement, deadline)?.map_err(Failed::Refused)
    }

    /// The inner error says why the statement does not compile.
    fn ask_description(&mut self, statement: &Statement<'_>, deadline: Instant) -> Attempt<Result<Description>> {
        let values = [Value::Text(statement.text.as_bytes())];
        let mut answer = Err(Error::internal("the leader has sent no description"));
        let mut take = |_, value: Value<'_>| {
            match value {
                Value::Blob(head) => {
                    answer = Ok(Description {
                        columns: Column::all_of(&Rows::parse(head).map_err(garbled)?)?,
                        only_reads: head.ends_with(&1_u64.to_le_bytes()),
                    });
                }
                Value::Text(message) => answer = Err(failure(code::ERROR, &String::from_utf8_lossy(message))),
                _ => {}
            }
            Ok(())
        };
        let request = query_sql(DESCRIBE, Params::new(&values));
        self.receive_values(Some(&request), &Statement::READ, &mut take, deadline)
            .map_err(|failed| failed.or_old_leader("describe statements"))?;
        Ok(answer)
    }
}
