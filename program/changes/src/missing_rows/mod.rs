//! `dqlitepy restore --missing-rows`: copies the rows that tables have lost from a past state back into the cluster.
//!
//! It only inserts. A row that cannot be inserted as it was is reported with all its values.
//!
//! The tables are compared in a snapshot. The write lock is held only to check the missing rows again and to insert them.

mod columns;
mod others;
mod table;

use std::fmt;

use dqlitepy::Connection as Session;
use dqlitepy_base::failure::{Cause, Failure, Result};
use dqlitepy_rows::{Database, Schema, Source};
use serde_json::{Map, Value, json};

use crate::states::live::Live;
pub use columns::Rename;
use others::Refilled;
use table::{Row, Standing, Table, Tail, both_states, is_refusal};

/// SQLITE_CONSTRAINT_FOREIGNKEY.
const FOREIGN_KEY: i32 = 787;
const ROWS_PER_BATCH: usize = 1000;

/// Why a row was not placed.
enum Reason {
    KeyIsTaken,
    Ignored,
    Refused(dqlitepy::Error),
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::KeyIsTaken => f.write_str("its key belongs to a row with other values, which was updated or is new"),
            Self::Ignored => f.write_str("a trigger has ignored it"),
            Self::Refused(error) => error.fmt(f),
        }
    }
}

/// A copy of missing rows whose tables have been checked.
pub struct RowCopy<'a> {
    past: Database<'a>,
    present: Live<'a>,
    tables: Vec<Table>,
    /// The present schema, which `tables` describes, and its version.
    schema: Schema,
    schema_version: i64,
    only_these_tables: bool,
}

/// What a copy has done, or would do, in each table.
pub struct Outcome<'a>(Vec<Tally<'a>>);

struct Tally<'a> {
    table: &'a Table,
    present: u64,
    copied: u64,
    /// Rows of the past state that are not in the table afterwards, and why.
    unplaced: Vec<(Row, Reason)>,
}

/// A table's comparison with its past.
struct Survey<'a> {
    /// The counts so far, which do not include `missing` yet.
    tally: Tally<'a>,
    missing: Vec<Row>,
    /// The table's last rows. They are read only if a missing row has no key.
    tail: Option<Tail>,
}

/// What the user has asked for.
pub struct Request<'a> {
    pub tables: &'a [String],
    pub renames: &'a [Rename],
    /// Accepts that the rows of other tables stay lost which belong to the copied ones.
    pub only_these_tables: bool,
}

fn unchanged(failure: Failure) -> Failure {
    match failure.cause {
        Cause::Unknown => failure,
        _ => Failure {
            message: format!("nothing was changed: {failure}"),
            ..failure
        },
    }
}

impl Request<'_> {
    fn tables(&self, past: &Schema, present: &Schema) -> Result<Vec<Table>> {
        let states = self.tables.iter().map(|name| both_states(past, present, name));
        let states = states.collect::<Result<Vec<_>>>()?;
        self.renames.iter().try_for_each(|rename| rename.require_use(&states))?;
        let mut tables: Vec<Table> = Vec::new();
        for name in self.tables {
            if !tables.iter().any(|table| table.name.eq_ignore_ascii_case(name)) {
                tables.push(Table::new(past, present, name, self.renames)?);
            }
        }
        Ok(tables)
    }
}

impl<'a> RowCopy<'a> {
    pub fn new(past: &'a dyn Source, present: &'a Session, request: &Request<'_>) -> Result<Self> {
        let (past, present) = (Database::open(past)?, Live::new(present)?);
        let schema_version = present.pragma("schema_version")?;
        let schema = present.schema()?;
        Ok(Self {
            tables: request.tables(&past.schema, &schema).map_err(unchanged)?,
            past,
            present,
            schema,
            schema_version,
            only_these_tables: request.only_these_tables,
        })
    }

    /// Counts the missing rows, and changes nothing. Constraints other than the primary key are not checked, nor is what triggers write.
    pub fn plan(&self) -> Result<Outcome<'_>> {
        let (surveys, _) = self.survey_all().map_err(unchanged)?;
        let tallies = surveys.into_iter().map(|survey| Tally {
            copied: survey.missing.len() as u64,
            ..survey.tally
        });
        Ok(Outcome(tallies.collect()))
    }

    /// Surveys the tables in one snapshot. Also returns the other tables that triggers still have to fill.
    fn survey_all(&self) -> Result<(Vec<Survey<'_>>, Vec<Refilled>)> {
        self.present.session.execute_batch("BEGIN")?;
        let surveys = self.tables.iter().map(|table| self.survey(table));
        let surveys = surveys.collect::<Result<Vec<_>>>()?;
        let refilled = match self.only_these_tables {
            true => Vec::new(),
            false => self.check_others(&surveys)?,
        };
        self.present.session.execute_batch("ROLLBACK")?;
        Ok((surveys, refilled))
    }

    /// Inserts the missing rows in one transaction. It compares the tables again, because they may have changed since the plan.
    pub fn run(&self) -> Result<Outcome<'_>> {
        let session = self.present.session;
        let copy = || -> Result<Outcome<'_>> {
            let (surveys, refilled) = self.survey_all()?;
            session.execute_batch("BEGIN IMMEDIATE")?;
            if self.present.pragma("schema_version")? != self.schema_version {
                return Err(Failure::new(
                    "the schema has changed meanwhile. What to do: repeat the command",
                ));
            }
            let limits = self.filled_twice(&surveys)?;
            let outcome = self.insert_all(surveys)?;
            self.require_filled_once(&limits, &outcome)?;
            self.require_refilled(&refilled, &outcome)?;
            session.execute_batch("COMMIT")?;
            Ok(outcome)
        };
        // Closing the session rolls the transaction back.
        copy().map_err(unchanged)
    }

    fn insert_all<'t>(&self, surveys: Vec<Survey<'t>>) -> Result<Outcome<'t>> {
        let tallies = surveys.into_iter().map(|survey| self.insert_missing(survey));
        let mut tallies = tallies.collect::<Result<Vec<_>>>()?;
        // A foreign key refuses a row whose parent is inserted later, so refused rows are tried until none is accepted.
        // Each round reverses their order, which places a whole chain of parents at once.
        let mut has_progress = tallies.iter().any(|tally| tally.copied > 0);
        while std::mem::take(&mut has_progress) {
            for tally in &mut tallies {
                for (row, reason) in std::mem::take(&mut tally.unplaced).into_iter().rev() {
                    let refusal = match &reason {
                        Reason::Refused(error) if error.sqlite_code() == Some(FOREIGN_KEY) => {
                            self.insert(tally.table, &row)?
                        }
                        _ => Some(reason),
                    };
                    match refusal {
                        Some(reason) => tally.unplaced.push((row, reason)),
                        None => (tally.copied, has_progress) = (tally.copied + 1, true),
                    }
                }
            }
        }
        Ok(Outcome(tallies))
    }

    /// Inserts the rows that are still missing; the caller must have the write lock. Other writers, or the triggers of an earlier
    /// table, may have added rows since the survey.
    fn insert_missing<'t>(&self, mut survey: Survey<'t>) -> Result<Tally<'t>> {
        let table = survey.tally.table;
        let mut arrivals = loop {
            match table.arrivals(&self.present, &survey.missing, survey.tail.as_ref())? {
                Some(arrivals) => break arrivals,
                // A survey under the lock cannot become outdated.
                None => {
                    survey = Survey {
                        tail: None,
                        ..self.survey(table)?
                    }
                }
            }
        };
        let (mut tally, mut missing) = (survey.tally, Vec::new());
        for row in survey.missing {
            let standing = table.standing(&mut arrivals, &row);
            missing.extend(tally.note(standing, row));
        }
        for batch in missing.chunks(ROWS_PER_BATCH) {
            if table.insert_together(&self.present, batch)? {
                tally.copied += batch.len() as u64;
                continue;
            }
            for row in batch {
                match self.insert(table, row)? {
                    Some(reason) => tally.unplaced.push((row.clone(), reason)),
                    None => tally.copied += 1,
                }
            }
        }
        Ok(tally)
    }

    /// Finds a table's missing rows. The caller must have a transaction, so that the tail belongs to the compared state.
    fn survey<'t>(&self, table: &'t Table) -> Result<Survey<'t>> {
        let mut missing = Vec::new();
        let tally = self.compare(table, |row| missing.push(row))?;
        let tail = table.tail(&self.present, &missing)?;
        Ok(Survey { tally, missing, tail })
    }

    /// Compares a table with its past, and passes each missing row to `take`.
    fn compare<'t>(&self, table: &'t Table, mut take: impl FnMut(Row)) -> Result<Tally<'t>> {
        let mut tally = Tally {
            table,
            present: 0,
            copied: 0,
            unplaced: Vec::new(),
        };
        table.compare(&self.past, &self.present, |standing, row| {
            if let Some(row) = tally.note(standing, row) {
                take(row);
            }
        })?;
        Ok(tally)
    }

    /// Inserts a row, and returns the reason if the table refuses it.
    fn insert(&self, table: &Table, row: &Row) -> Result<Option<Reason>> {
        match table.insert(&self.present, row) {
            Ok(0) => Ok(Some(Reason::Ignored)),
            Ok(_) => Ok(None),
            Err(error) if is_refusal(&error, &self.present) => Ok(Some(Reason::Refused(error))),
            Err(error) => Err(error.into()),
        }
    }
}

impl Tally<'_> {
    /// Returns the row if it is missing.
    fn note(&mut self, standing: Standing, row: Row) -> Option<Row> {
        match standing {
            Standing::Present => self.present += 1,
            Standing::KeyIsTaken => self.unplaced.push((row, Reason::KeyIsTaken)),
            Standing::Missing => return Some(row),
        }
        None
    }
}

impl Outcome<'_> {
    pub fn copied(&self) -> u64 {
        self.0.iter().map(|tally| tally.copied).sum()
    }

    /// Returns the lines that present a plan.
    pub fn summary(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for tally in &self.0 {
            let (name, taken) = (&tally.table.name, tally.unplaced.len());
            lines.push(format!(
                "Rows of {name}: {} to copy, {} still there, {taken} whose key belongs to a row with other values.",
                tally.copied, tally.present
            ));
            lines.extend(tally.table.notes.iter().map(|note| format!("Note on {name}: {note}.")));
        }
        lines
    }

    /// Returns a line for each row that was not placed.
    pub fn unplaced_rows(&self) -> impl Iterator<Item = String> {
        self.0.iter().flat_map(|Tally { table, unplaced, .. }| {
            let line = |(row, reason): &(Row, Reason)| {
                format!("Not placed in {}: {} ({reason})", table.name, table.describe(row))
            };
            unplaced.iter().map(line)
        })
    }

    pub fn json(&self) -> Vec<Value> {
        let of_table = |tally: &Tally<'_>| {
            let unplaced = tally.unplaced.iter().map(|(row, reason)| {
                let values = row.iter().map(|value| json!(tally.table.literal(value)));
                let values: Map<_, _> = tally.table.columns.iter().cloned().zip(values).collect();
                json!({"values": values, "reason": reason.to_string()})
            });
            json!({
                "name": tally.table.name,
                "present": tally.present,
                "copied": tally.copied,
                "unplaced": unplaced.collect::<Vec<_>>(),
                "notes": tally.table.notes,
            })
        };
        self.0.iter().map(of_table).collect()
    }
}
