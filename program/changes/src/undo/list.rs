//! Keeps changed rows in a file, as lines of JSON: `[table, before, after]`. A row is its rowid followed by its values.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_rows::{Change, Row, Table, Value};
use serde_json::Value as Json;

use crate::render::json;
use crate::selection::Counts;
use crate::states::file::{scratch, scratch_failed};

/// A batch ends at either limit. The second also keeps it below SQLite's limit for parameters.
const BATCH_ROWS: usize = 500;
const BATCH_BYTES: usize = 512 << 10;

pub(super) struct List {
    file: BufWriter<File>,
    /// For each table. Lines name a table by its index.
    pub(super) counts: Vec<Counts>,
}

impl List {
    pub(super) fn new(tables: usize) -> Result<Self> {
        Ok(Self {
            file: BufWriter::new(scratch().map_err(scratch_failed)?),
            counts: vec![Counts::default(); tables],
        })
    }

    pub(super) fn total(&self) -> u64 {
        self.counts.iter().map(|counts| counts.total()).sum()
    }

    pub(super) fn push(&mut self, table: usize, change: &Change) -> Result<()> {
        let row = |row: &Row| {
            [row.rowid.into()]
                .into_iter()
                .chain(row.values.iter().map(json::stored))
                .collect::<Json>()
        };
        let [before, after] = [&change.before, &change.after].map(|side| Json::from(side.as_ref().map(row)));
        self.counts[table].add(change);
        writeln!(self.file, "[{table},{before},{after}]").map_err(scratch_failed)
    }

    pub(super) fn lines(&mut self) -> io::Result<impl BufRead> {
        self.file.rewind()?;
        Ok(BufReader::new(self.file.get_ref()))
    }

    /// Passes the changes in batches of one table each.
    pub(super) fn read(
        &mut self,
        tables: &[Table],
        mut take: impl FnMut(usize, Vec<Change>) -> Result<()>,
    ) -> Result<()> {
        let (mut batch, mut bytes, mut current) = (Vec::new(), 0, 0);
        for line in self.lines().map_err(scratch_failed)?.lines() {
            let parsed = parse(&line.map_err(scratch_failed)?, tables);
            let (table, change) = parsed.ok_or_else(|| Failure::new("a temporary file is damaged"))?;
            if !batch.is_empty() && (table != current || batch.len() == BATCH_ROWS || bytes > BATCH_BYTES) {
                take(current, std::mem::take(&mut batch))?;
                bytes = 0;
            }
            bytes += change
                .before
                .iter()
                .chain(&change.after)
                .flat_map(|row| &row.values)
                .map(Value::memory)
                .sum::<usize>();
            batch.push(change);
            current = table;
        }
        if batch.is_empty() { Ok(()) } else { take(current, batch) }
    }
}

pub(super) fn parse(line: &str, tables: &[Table]) -> Option<(usize, Change)> {
    let (table, before, after): (usize, Option<Vec<Json>>, Option<Vec<Json>>) = serde_json::from_str(line).ok()?;
    let columns = tables.get(table)?.columns.len();
    let row = |fields: Vec<Json>| {
        let (rowid, values) = fields.split_first().filter(|(_, values)| values.len() == columns)?;
        Some(Some(Row {
            rowid: rowid.as_i64(),
            values: values.iter().map(json::parse).collect::<Option<_>>()?,
        }))
    };
    let (before, after) = (before.map_or(Some(None), row)?, after.map_or(Some(None), row)?);
    (before != after).then_some((table, Change { before, after }))
}
