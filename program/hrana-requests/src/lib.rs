//! Decodes the JSON of a request, and checks all of it before anything runs.
//!
//! It is a crate of its own, so that the fuzz target does not link a second copy of the library. Objects with a `type` are
//! read as flat structs, because serde would buffer a tagged enum in many times its size.

#![forbid(unsafe_code)]

mod condition;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod limits;
mod refusal;
mod shape;
mod value;

use serde::Deserialize;

pub use {condition::Condition, limits::STEPS, refusal::Refusal, shape::Shape, value::Value};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    Pipeline,
    Cursor,
}

/// The content of one HTTP request. That of a cursor has a single batch.
#[derive(Deserialize)]
pub struct Pipeline {
    pub baton: Option<String>,
    pub requests: Vec<Request>,
}

#[derive(Deserialize)]
struct Cursor {
    baton: Option<String>,
    batch: Batch,
}

#[derive(Deserialize)]
#[serde(try_from = "RequestFields")]
pub enum Request {
    Execute(Statement),
    Batch(Vec<Step>),
    Sequence(Sql),
    Describe(Sql),
    StoreSql(i32, String),
    CloseSql(i32),
    GetAutocommit,
    Close,
}

#[derive(Deserialize)]
#[serde(expecting = "a request with a `type`")]
struct RequestFields {
    r#type: String,
    stmt: Option<Statement>,
    batch: Option<Batch>,
    sql: Option<String>,
    sql_id: Option<i32>,
}

#[derive(Deserialize)]
struct Batch {
    steps: Vec<Step>,
}

#[derive(Deserialize)]
pub struct Step {
    pub condition: Option<Condition>,
    pub stmt: Statement,
}

impl Step {
    /// Returns true if the step is to run after these outcomes of the earlier ones.
    pub fn is_due<E>(&self, outcomes: &[Option<Result<(), E>>], is_autocommit: bool) -> bool {
        self.condition
            .as_ref()
            .is_none_or(|it| it.holds(outcomes, is_autocommit))
    }
}

#[derive(Deserialize)]
#[serde(try_from = "StatementFields")]
pub struct Statement {
    pub sql: Sql,
    pub positional: Vec<Value>,
    pub named: Vec<NamedValue>,
    pub wants_rows: bool,
}

#[derive(Deserialize)]
#[serde(expecting = "an object with `sql`")]
struct StatementFields {
    sql: Option<String>,
    sql_id: Option<i32>,
    args: Option<Vec<Value>>,
    named_args: Option<Vec<NamedValue>>,
    want_rows: Option<bool>,
}

#[derive(Deserialize)]
pub struct NamedValue {
    pub name: String,
    pub value: Value,
}

pub enum Sql {
    Text(String),
    Stored(i32),
}

pub fn decode(route: Route, body: &[u8]) -> Result<Pipeline, Refusal> {
    // Editors on Windows put a byte order mark before the JSON.
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    let pipeline = match route {
        Route::Pipeline => serde_json::from_slice(body),
        Route::Cursor => serde_json::from_slice(body).map(|Cursor { baton, batch }| Pipeline {
            baton,
            requests: vec![Request::Batch(batch.steps)],
        }),
    };
    let pipeline = pipeline.map_err(|error| Refusal::Malformed(error.to_string()))?;
    let mut count = pipeline.requests.len();
    for request in &pipeline.requests {
        let Request::Batch(steps) = request else { continue };
        count += steps.len();
        for (index, step) in steps.iter().enumerate() {
            step.condition.iter().try_for_each(|it| it.check(index, 1))?;
        }
    }
    if count > STEPS {
        return Err(Refusal::BeyondLimit(format!("more than {STEPS} requests and steps")));
    }
    Ok(pipeline)
}

impl Sql {
    fn new(text: Option<String>, id: Option<i32>) -> Result<Self, &'static str> {
        match (text, id) {
            (Some(text), None) => Ok(Self::Text(text)),
            (None, Some(id)) => Ok(Self::Stored(id)),
            _ => Err("expected either `sql` or `sql_id`"),
        }
    }
}

impl TryFrom<StatementFields> for Statement {
    type Error = &'static str;

    fn try_from(fields: StatementFields) -> Result<Self, Self::Error> {
        Ok(Self {
            sql: Sql::new(fields.sql, fields.sql_id)?,
            positional: fields.args.unwrap_or_default(),
            named: fields.named_args.unwrap_or_default(),
            wants_rows: fields.want_rows.unwrap_or(true),
        })
    }
}

impl TryFrom<RequestFields> for Request {
    type Error = &'static str;

    fn try_from(fields: RequestFields) -> Result<Self, Self::Error> {
        let id = fields.sql_id.ok_or("missing field `sql_id`");
        Ok(match fields.r#type.as_str() {
            "execute" => Self::Execute(fields.stmt.ok_or("missing field `stmt`")?),
            "batch" => Self::Batch(fields.batch.ok_or("missing field `batch`")?.steps),
            "sequence" => Self::Sequence(Sql::new(fields.sql, fields.sql_id)?),
            "describe" => Self::Describe(Sql::new(fields.sql, fields.sql_id)?),
            "store_sql" => Self::StoreSql(id?, fields.sql.ok_or("missing field `sql`")?),
            "close_sql" => Self::CloseSql(id?),
            "get_autocommit" => Self::GetAutocommit,
            "close" => Self::Close,
            _ => return Err("unknown type of request"),
        })
    }
}
