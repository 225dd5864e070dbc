//! Collects the statements of a transaction, so that a small one needs a single request to the leader.
//!
//! SQLite has no stored procedures, but a trigger on a view is one. Each statement becomes a temporary trigger, and a batch
//! becomes one INSERT with a row for each call. The leader compiles that once, and the database stores none of it.

use dqlitepy::{Connection as Session, ErrorKind, Result, Value};

/// A row has the number of its statement, and up to 11 parameters.
const WIDTH: usize = 12;
/// The number of rows is rounded up to a multiple of this, so that the session's cache has room for all texts.
const ROW_STEP: usize = 12;
const MOST_ROWS: usize = 12 * ROW_STEP;
/// SQLite copies the rows before it runs their triggers.
const MOST_BYTES: usize = 256 << 10;
/// The error of `RAISE`.
const CONSTRAINT: ErrorKind = ErrorKind::Sqlite(19);

/// A statement and its values. It must be valid in a trigger, and number its parameters.
pub(crate) type Call = (&'static str, Vec<Value>);

/// Runs the calls in the session's open transaction.
pub(crate) fn run(session: &Session, calls: &[Call]) -> Result<()> {
    for group in calls.chunk_by(|one, next| one.0 == next.0) {
        match group {
            [(sql, values)] => session.execute(sql, values)?,
            _ => session.execute_many(group[0].0, group.iter().map(|(_, values)| values))?,
        };
    }
    Ok(())
}

pub(crate) fn is_small(calls: &[Call]) -> bool {
    let size = |value: &Value| if let Value::Blob(bytes) = value { bytes.len() } else { 0 };
    calls.len() <= MOST_ROWS && calls.iter().flat_map(|it| &it.1).map(size).sum::<usize>() <= MOST_BYTES
}

pub(crate) struct Procedures {
    /// Serves nothing else, because a session with temporary objects fails once after each change of the leader.
    pub(crate) session: Session,
    /// The statements that have a trigger.
    defined: Vec<&'static str>,
}

impl Procedures {
    pub(crate) fn new(session: Session) -> Self {
        Self {
            session,
            defined: Vec::new(),
        }
    }

    /// Commits all calls or none.
    pub(crate) fn commit(&mut self, calls: &[Call]) -> Result<()> {
        self.insert(calls).inspect_err(|error| {
            if error.kind() != CONSTRAINT {
                self.defined.clear();
            }
        })
    }

    fn insert(&mut self, calls: &[Call]) -> Result<()> {
        let rows = calls.len().next_multiple_of(ROW_STEP);
        let mut all = vec![Value::Null; rows * WIDTH];
        for ((sql, values), row) in calls.iter().zip(all.chunks_mut(WIDTH)) {
            row[0] = Value::Integer(self.define(sql)? as i64);
            row[1..=values.len()].clone_from_slice(values);
        }
        let row = format!("({})", ["?"; WIDTH].join(","));
        // Temporary objects with this prefix do not keep the leadership from following the writing host.
        let sql = format!("INSERT INTO dqlitepy_calls VALUES {}", vec![row; rows].join(","));
        self.session.execute(&sql, &all).map(drop)
    }

    /// Returns the statement's number. A lost connection takes the view along, so no call can miss its trigger.
    fn define(&mut self, sql: &'static str) -> Result<usize> {
        if let Some(number) = self.defined.iter().position(|known| *known == sql) {
            return Ok(number);
        }
        let (number, body) = (self.defined.len(), sql.replace('?', "new.v"));
        if number == 0 {
            let columns: Vec<_> = (0..WIDTH).map(|column| format!("NULL AS v{column}")).collect();
            self.session.execute_batch(&format!(
                "DROP VIEW IF EXISTS temp.dqlitepy_calls; CREATE TEMP VIEW dqlitepy_calls AS SELECT {}",
                columns.join(", ")
            ))?;
        }
        self.session.execute_batch(&format!(
            "CREATE TEMP TRIGGER dqlitepy_call{number} INSTEAD OF INSERT ON dqlitepy_calls \
             WHEN new.v0 = {number} BEGIN {body}; END"
        ))?;
        self.defined.push(sql);
        Ok(number)
    }
}
