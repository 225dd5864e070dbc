//! Loads a SQLite file into the database: first the tables, then their rows in bounded transactions, then the rest of the
//! schema.

use std::path::Path;

use crate::db::backup::Task;
use crate::db::backup::check::{Checked, check};
use crate::db::backup::plan::{Plan, Table};
use crate::db::session::bulk::Sets;
use crate::db::session::failure::promising_nothing;
use crate::db::sql::Statement;
use crate::db::sql::value::{Owned, check_total};
use crate::engine::sqlite::{Access, Cell, Cursor, SqliteFile};
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::memory;
use crate::wire::{Params, Value};

const USE_RESTORE: &str = "restore takes a file with everything in it, as a database of its own";

pub(super) fn load(task: &mut Task<'_>, source: &Path) -> Result<()> {
    let file = SqliteFile::open(source, Access::Foreign)?;
    let nothing = |error: Error| error.at(source.display()).with("nothing was loaded");
    // One state of the file, whoever writes to it meanwhile.
    file.run("BEGIN").map_err(nothing)?;
    task.watch.at(0, 0).map_err(nothing)?;
    let plan = task.watch.over(&file, || {
        let plan = match check(&file)? {
            Checked::Completely => Plan::read(&file),
            Checked::PagesOnly(reason) => Err(reason),
        };
        plan.map_err(|error| match error.kind() {
            Kind::Invalid => error.with(USE_RESTORE),
            _ => error,
        })
    });
    let plan = plan.map_err(nothing)?;
    refuse_what_is_there(task, &plan).map_err(nothing)?;
    let mut load = Load::new(task, &file, &plan);
    load.run().map_err(|error| load.explain(error).at(source.display()))
}

/// Replaces the database's content with that of `file`, by dropping all tables and loading the file with SQL. This is the
/// fallback for leaders that do not support page-level restores. `prepare` runs first, under the write lock, and returns true if
/// the load may use several commits instead of one.
pub(super) fn replace(
    task: &mut Task<'_>,
    file: &SqliteFile,
    prepare: impl FnOnce(&mut Task<'_>) -> Result<bool>,
) -> Result<()> {
    // Virtual tables go first, because they drop their own tables.
    const DROPS: &str = "SELECT printf('DROP %s IF EXISTS \"%w\"', type, name) FROM sqlite_schema
        WHERE type IN ('table', 'view') AND substr(name, 1, 7) != 'sqlite_' ORDER BY rootpage != 0";
    let plan = task.watch.over(file, || Plan::read(file));
    let plan =
        plan.map_err(|error| error.with("restoring such a file needs libdqlitepy on the leader; nothing was changed"))?;
    let mut load = Load::new(task, file, &plan);
    let replaced = load.begin().and_then(|()| {
        load.is_atomic = !prepare(load.task)?;
        for drop in load.task.texts(DROPS)? {
            load.exec(&drop)?;
        }
        load.exec("PRAGMA user_version = 0")?;
        load.exec("PRAGMA application_id = 0")?;
        load.run()
    });
    replaced.map_err(|error| load.explain(error))
}

/// Fails if the SQLite file being loaded conflicts with the database: both have a schema object of the same name, or they have
/// different non-zero values of user_version or application_id.
fn refuse_what_is_there(task: &mut Task<'_>, plan: &Plan) -> Result<()> {
    let there = task.texts("SELECT name FROM sqlite_schema")?;
    let twice: Vec<&str> = plan
        .names()
        .filter(|name| there.iter().any(|known| known.eq_ignore_ascii_case(name)))
        .collect();
    if !twice.is_empty() {
        return Err(Error::misuse(format!(
            "the database {:?} already has {}: load into another database, drop them first, or use restore to replace the whole database",
            task.own.database(),
            twice.join(", ")
        )));
    }
    for (pragma, number) in plan.numbers.iter().filter(|(_, number)| *number != 0) {
        let known = task.texts(&format!("PRAGMA {pragma}"))?.pop().unwrap_or_default();
        if known != "0" && known != number.to_string() {
            return Err(Error::misuse(format!(
                "the database {:?} has {pragma} {known} and the file {number}: set one of them to the other first",
                task.own.database()
            )));
        }
    }
    Ok(())
}

/// The progress of loading a SQLite file into a database. It counts the inserted rows, the created tables, and the other created
/// schema objects (`rest`).
#[derive(Clone, Default)]
struct Position {
    rows: u64,
    tables: usize,
    rest: usize,
}

struct Load<'t, 'a> {
    task: &'t mut Task<'a>,
    file: &'t SqliteFile,
    plan: &'t Plan,
    /// Whether a transaction is open.
    open: bool,
    /// The bytes written in the open transaction.
    bytes: usize,
    done: Position,
    /// How much of the SQLite file had been loaded at the last commit.
    kept: Position,
    /// Whether the whole load runs in a single transaction.
    is_atomic: bool,
}

/// A batch of rows for one INSERT. `as_blob` marks the columns whose text contains a NUL and must therefore be sent as a blob.
#[derive(Default)]
struct Batch {
    rows: Vec<Vec<Owned>>,
    as_blob: Vec<bool>,
    bytes: usize,
}

impl<'t, 'a> Load<'t, 'a> {
    fn new(task: &'t mut Task<'a>, file: &'t SqliteFile, plan: &'t Plan) -> Self {
        Self {
            task,
            file,
            plan,
            open: false,
            bytes: 0,
            done: Position::default(),
            kept: Position::default(),
            is_atomic: false,
        }
    }

    fn run(&mut self) -> Result<()> {
        for table in &self.plan.tables {
            self.exec(&table.object.sql)
                .map_err(|error| error.at(&table.object.name))?;
            self.done.tables += 1;
        }
        for table in &self.plan.tables {
            self.rows(table).map_err(|error| error.at(&table.object.name))?;
        }
        self.sequences()?;
        for object in &self.plan.rest {
            self.exec(&object.sql).map_err(|error| error.at(&object.name))?;
            self.done.rest += 1;
            // An index is as large as its table. What is small altogether stays one transaction.
            if self.kept.tables > 0 {
                self.commit()?;
            }
            self.tell()?;
        }
        for (pragma, number) in self.plan.numbers.iter().filter(|(_, number)| *number != 0) {
            self.exec(&format!("PRAGMA {pragma} = {number}"))?;
        }
        self.commit()?;
        let rows = self.plan.rows();
        // There is nothing left to end.
        let _ = self.task.watch.at(rows, rows);
        Ok(())
    }

    fn tell(&mut self) -> Result<()> {
        let total = self.plan.rows();
        // All of it is done only when the last transaction is.
        self.task.watch.at(self.done.rows.min(total.saturating_sub(1)), total)
    }

    fn rows(&mut self, table: &Table) -> Result<()> {
        let mut found = self.file.query(&table.select())?;
        let mut batch = Batch::default();
        while found.step()? {
            let (row, as_blob) = read(&mut found, table.columns.len())?;
            if !batch.rows.is_empty() && (batch.is_full() || batch.as_blob != as_blob) {
                self.insert(table, &batch)?;
                batch = Batch::default();
            }
            batch.bytes += size(&row);
            batch.as_blob = as_blob;
            batch.rows.push(row);
        }
        self.insert(table, &batch)
    }

    fn insert(&mut self, table: &Table, batch: &Batch) -> Result<()> {
        if batch.rows.is_empty() {
            return Ok(());
        }
        self.begin()?;
        // A batch that is too large has one large row.
        let together = if batch.bytes > limits::LOAD_BATCH {
            1
        } else {
            table.rows_of_insert()
        };
        let (many, single) = batch.rows.split_at(batch.rows.len() / together * together);
        self.insert_rows(table, batch, many, together)?;
        self.insert_rows(table, batch, single, 1)?;
        self.bytes += batch.bytes;
        self.done.rows += batch.rows.len() as u64;
        if self.bytes >= limits::LOAD_TRANSACTION && !self.is_atomic {
            self.commit()?;
        }
        self.tell()
    }

    fn insert_rows(&mut self, table: &Table, batch: &Batch, rows: &[Vec<Owned>], together: usize) -> Result<()> {
        let sql = table.insert(&batch.as_blob, together);
        for row in rows.iter().filter(|_| batch.bytes > limits::LOAD_BATCH) {
            check_total(row, &sql)?;
        }
        let deadline = self.task.deadline();
        let Some(columns) = rows.first().map(Vec::len) else {
            return Ok(());
        };
        let sets = Sets {
            count: rows.len() / together,
            width: columns * together,
            value: &|set, at| rows[set * together + at / columns][at % columns].as_value(),
        };
        self.task.own.exec_many(&Statement::of(&sql), sets, deadline).map(drop)
    }

    /// Copies the AUTOINCREMENT counters, which may be higher than a table's largest key.
    fn sequences(&mut self) -> Result<()> {
        if !self.plan.sequences {
            return Ok(());
        }
        let mut found = self.file.query("SELECT name, seq FROM sqlite_sequence")?;
        while found.step()? {
            let (row, as_blob) = read(&mut found, 2)?;
            let known = |name: &[u8]| {
                self.plan
                    .tables
                    .iter()
                    .any(|table| table.object.name.as_bytes() == name)
            };
            let [Owned::Text(name), seq] = row.as_slice() else {
                continue;
            };
            if !known(name) || as_blob.contains(&true) {
                continue;
            }
            self.begin()?;
            let name = Value::Text(name);
            self.change("DELETE FROM sqlite_sequence WHERE name = ?", vec![name])?;
            self.change(
                "INSERT INTO sqlite_sequence (name, seq) VALUES (?, ?)",
                vec![name, seq.as_value()],
            )?;
        }
        Ok(())
    }

    fn change(&mut self, sql: &str, values: Vec<Value<'_>>) -> Result<()> {
        let deadline = self.task.deadline();
        self.task
            .own
            .exec_with(&Statement::of(sql), Params::new(&values), deadline)
            .map(drop)
    }

    fn exec(&mut self, sql: &str) -> Result<()> {
        self.begin()?;
        self.bytes += sql.len();
        self.task.exec(sql).map(drop)
    }

    fn begin(&mut self) -> Result<()> {
        if self.open {
            return Ok(());
        }
        self.task.ignore_foreign_keys()?;
        self.task.exec("BEGIN IMMEDIATE")?;
        (self.open, self.bytes) = (true, 0);
        if self
            .task
            .texts("SELECT foreign_keys FROM pragma_foreign_keys")?
            .pop()
            .as_deref()
            == Some("0")
        {
            return Ok(());
        }
        Err(Error::new(Kind::Retry, "the leader changed between two transactions"))
    }

    fn commit(&mut self) -> Result<()> {
        if self.open {
            self.task.exec("COMMIT")?;
            self.open = false;
            self.kept = self.done.clone();
        }
        Ok(())
    }

    /// Extends the error message with how much of the file was committed.
    fn explain(&self, error: Error) -> Error {
        let error = match error.kind() {
            // The transaction was not the caller's, and it is over.
            Kind::TransactionLost => Error::new(Kind::Retry, error.message()),
            _ => error,
        };
        let Position { rows, tables, rest } = self.kept;
        let unknown = error.kind() == Kind::Unknown;
        if tables == 0 && !unknown {
            return error.with("nothing was loaded");
        }
        let perhaps = if unknown { ", perhaps more" } else { "" };
        promising_nothing(error).with(format!(
            "kept were {tables} of {} tables, {rows} of {} rows, {rest} of {} indexes, views and triggers{perhaps}: drop \
             them before the next attempt",
            self.plan.tables.len(),
            self.plan.rows(),
            self.plan.rest.len()
        ))
    }
}

impl Batch {
    fn is_full(&self) -> bool {
        self.bytes >= limits::LOAD_BATCH || self.rows.len() >= limits::LOAD_ROWS
    }
}

/// Reads the current row. Also returns a flag per column that marks text containing a NUL, which must be sent as a blob.
fn read(found: &mut Cursor<'_>, columns: usize) -> Result<(Vec<Owned>, Vec<bool>)> {
    let mut as_blob = vec![false; columns];
    let mut row = Vec::with_capacity(columns);
    for (column, blob) in as_blob.iter_mut().enumerate() {
        row.push(match found.cell(column)? {
            Cell::Null => Owned::Null,
            Cell::Integer(number) => Owned::Integer(number),
            Cell::Real(number) => Owned::Real(number),
            Cell::Blob(bytes) => Owned::Blob(memory::copy(bytes, "a value")?),
            Cell::Text(bytes) if memchr::memchr(0, bytes).is_some() => {
                *blob = true;
                Owned::Blob(memory::copy(bytes, "a value")?)
            }
            Cell::Text(bytes) => Owned::Text(memory::copy(bytes, "a value")?),
        });
    }
    Ok((row, as_blob))
}

fn size(row: &[Owned]) -> usize {
    row.iter()
        .map(|value| match value {
            Owned::Text(bytes) | Owned::Blob(bytes) | Owned::Time(bytes) => bytes.len() + 16,
            _ => 8,
        })
        .sum()
}
