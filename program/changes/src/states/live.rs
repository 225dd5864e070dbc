//! Reads and writes exact values in the cluster's database.
//!
//! The protocol converts the values of DATETIME and BOOLEAN columns, and cannot carry every text. So results are
//! expressions with texts in hex, and unusual texts are sent as literals.

use dqlitepy::{Connection as Session, ValueRef};
use dqlitepy_backup::cluster::databases::{has_content, listed_in};
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::sql::quoted_identifier;
use dqlitepy_connect::{self as connect, Connection, text_rows};
use dqlitepy_folder::{CATALOG, live_paths};
use dqlitepy_rows::{Encoding, Schema, Value, schema_text};

use crate::render::sql::literal;

/// Opens an existing database by its name or else by its path under `run`, and returns its name too.
pub(crate) fn open_live(connection: &Connection, given: &str) -> Result<(String, Session)> {
    let open = |name: &str| connect::open(connection, name, true);
    let client = connection.client()?;
    let status = client.status(&client.leader()?).unwrap_or_default();
    // Opening a name would add it to the list. A leader of go-dqlite has no list.
    let listed = listed_in(&status);
    let is_listed = |name: &str| listed.iter().flatten().any(|database| database.name == name);
    if listed.is_none() || is_listed(given) {
        let session = open(given)?;
        if has_content(&session)? {
            return Ok((given.to_owned(), session));
        }
    }
    if is_listed(CATALOG)
        && let Some(name) = live_paths(&open(CATALOG)?)?.remove(given)
    {
        return open(&name).map(|session| (name, session));
    }
    Err(Failure::new(format!(
        "there is no database {given} in this cluster. What to do: use a name or path that `dqlitepy databases` lists"
    )))
}

/// Returns a statement with names of the schema as the library takes it, which is only in UTF-8.
pub(crate) fn sendable(sql: &str) -> Result<String> {
    String::from_utf8(schema_text::to_bytes(sql).into_owned()).map_err(|_| {
        let name = sql.split('"').find(|name| name.contains(schema_text::is_escape));
        Failure::new(format!(
            "the name {} is not UTF-8, so no session can use it. What to do: choose other tables, or run the output of \
             `dqlitepy diff --sql --reverse --table NAME` in your program",
            schema_text::readable(name.unwrap_or_default())
        ))
    })
}

pub(crate) struct Live<'a> {
    pub(crate) session: &'a Session,
    pub(crate) encoding: Encoding,
}

impl<'a> Live<'a> {
    pub(crate) fn new(session: &'a Session) -> Result<Self> {
        let encoding = match &*text_rows(session, "SELECT hex('a') FROM (SELECT count(*) FROM sqlite_schema)")?
            .concat()
            .concat()
        {
            "6100" => Encoding::Utf16Le,
            "0061" => Encoding::Utf16Be,
            _ => Encoding::Utf8,
        };
        Ok(Self { session, encoding })
    }

    pub(crate) fn pragma(&self, name: &str) -> Result<i64> {
        Ok(self
            .session
            .query_row(&format!("PRAGMA {name}"), &[], |row| row.get(0))?)
    }

    pub(crate) fn count(&self, table: &str) -> Result<u64> {
        let sql = sendable(&format!("SELECT count(*) FROM {}", quoted_identifier(table)))?;
        let count: i64 = self.session.query_row(&sql, &[], |row| row.get(0))?;
        Ok(count.unsigned_abs())
    }

    pub(crate) fn schema(&self) -> Result<Schema> {
        let rows = self.collect(
            &["type", "name", "tbl_name", "rootpage", "sql"],
            "sqlite_schema ORDER BY rowid",
            &[],
        )?;
        Ok(Schema::new(&rows, self.encoding)?)
    }

    /// Passes the rows of `SELECT columns FROM from` to `take`, which must not use the session.
    pub(crate) fn select(
        &self,
        columns: &[impl AsRef<str>],
        from: &str,
        parameters: &[dqlitepy::Value],
        mut take: impl FnMut(Vec<Value>),
    ) -> Result<()> {
        let exact = |column: &str| format!("CASE typeof({column}) WHEN 'text' THEN hex({column}) ELSE {column} END");
        let columns: Vec<String> = columns.iter().map(|column| exact(column.as_ref())).collect();
        let mut rows = self.session.query(
            &sendable(&format!("SELECT {} FROM {from}", columns.join(", ")))?,
            parameters,
        )?;
        while let Some(row) = rows.next_row()? {
            let values: Option<_> = row.values().iter().map(|value| self.decode(*value)).collect();
            take(values.ok_or_else(|| Failure::new("the leader has sent invalid hex digits"))?);
        }
        Ok(rows.close()?)
    }

    pub(crate) fn collect(
        &self,
        columns: &[impl AsRef<str>],
        from: &str,
        parameters: &[dqlitepy::Value],
    ) -> Result<Vec<Vec<Value>>> {
        let mut rows = Vec::new();
        self.select(columns, from, parameters, |row| rows.push(row))
            .map(|()| rows)
    }

    fn decode(&self, value: ValueRef<'_>) -> Option<Value> {
        let byte = |digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
        Some(match value {
            ValueRef::Null => Value::Null,
            ValueRef::Integer(integer) => Value::Integer(integer),
            ValueRef::Real(real) => Value::Real(real),
            ValueRef::Text(hex) => self
                .encoding
                .decode(&hex.chunks(2).map(byte).collect::<Option<Vec<_>>>()?),
            ValueRef::Blob(bytes) => Value::Blob(bytes.to_vec()),
        })
    }
}

/// The parameters of one statement.
#[derive(Default)]
pub(crate) struct Parameters(pub(crate) Vec<dqlitepy::Value>);

impl Parameters {
    /// Returns the SQL that stands for the value.
    pub(crate) fn add(&mut self, value: &Value, encoding: Encoding) -> String {
        self.0.push(match value {
            Value::Null => dqlitepy::Value::Null,
            Value::Integer(integer) => (*integer).into(),
            Value::Real(real) => (*real).into(),
            Value::Text(text) if !text.contains('\0') => text.as_str().into(),
            Value::Blob(bytes) => bytes.clone().into(),
            Value::Text(_) | Value::InvalidText(_) => return literal(value, encoding),
        });
        "?".to_owned()
    }

    /// Returns the SQL that stands for the values, in parentheses.
    pub(crate) fn tuple<'v>(&mut self, values: impl IntoIterator<Item = &'v Value>, encoding: Encoding) -> String {
        let terms: Vec<String> = values.into_iter().map(|value| self.add(value, encoding)).collect();
        format!("({})", terms.join(", "))
    }
}
