//! Inserts the records of a file in batches, and reports the rows that the table refuses.

use dqlitepy::{Connection as Session, ErrorKind};
use dqlitepy_base::failure::Result;
use dqlitepy_base::output::quoted_identifier;
use dqlitepy_base::terminal::{Bar, Unit, warn};

use super::header::Layout;
use super::records::{Record, Records};

/// Bytes of rows that go in one transaction: all of them or none.
const BATCH: usize = 1 << 20;
/// The most parameters of one INSERT. One statement per row would take several times as long.
const PARAMETERS: usize = 1000;

pub(super) struct Inserter<'a> {
    session: &'a Session,
    path: &'a str,
    columns: &'a [Option<String>],
    insert: String,
    /// The number of columns that receive a value.
    width: usize,
    /// Rows that are in the table, rows that it refused, and the last line that was dealt with.
    pub(super) kept: u64,
    pub(super) refused: u64,
    pub(super) last_line: u64,
}

/// A row's first line, and its values: None where the file has no field.
type Row = (u64, Vec<Option<String>>);

impl<'a> Inserter<'a> {
    pub(super) fn new(session: &'a Session, path: &'a str, table: &str, layout: &'a Layout) -> Self {
        let names: Vec<String> = layout
            .columns
            .iter()
            .flatten()
            .map(|name| quoted_identifier(name))
            .collect();
        Self {
            session,
            path,
            columns: &layout.columns,
            insert: format!("INSERT INTO {}({}) VALUES", quoted_identifier(table), names.join(",")),
            width: names.len(),
            kept: 0,
            refused: 0,
            last_line: layout.skip,
        }
    }

    /// `size` is that of the file, for the progress bar.
    pub(super) fn run(&mut self, mut records: Records<'_>, size: u64) -> Result<()> {
        let bar = Bar::new("import", Unit::Bytes);
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(record) = records.next()? {
            let is_blank = self.columns.len() > 1 && record.fields.len() == 1 && record.filled() == 0;
            if is_blank {
                continue;
            }
            // Empty fields count too, because they take memory.
            bytes += record.fields.iter().map(String::len).sum::<usize>() + self.width + 16;
            batch.push((record.line, self.row(record)));
            if bytes >= BATCH {
                self.write(&std::mem::take(&mut batch), records.lines.number)?;
                bytes = 0;
                // The size changes with the encoding.
                bar.update(records.lines.bytes.min(size), size);
            }
        }
        self.write(&batch, records.lines.number)
    }

    /// The record's values for the columns.
    fn row(&self, record: Record) -> Vec<Option<String>> {
        let (expected, found) = (self.columns.len(), record.fields.len());
        if found < expected || record.filled() > expected {
            let outcome = if found < expected {
                "filling the rest with NULL"
            } else {
                "extras ignored"
            };
            let (path, line) = (self.path, record.line);
            warn(&format!(
                "{path}:{line}: expected {expected} columns but found {found} - {outcome}"
            ));
        }
        let mut fields = record.fields.into_iter();
        let values = self.columns.iter().map(|column| (column, fields.next()));
        values
            .filter(|(column, _)| column.is_some())
            .map(|(_, value)| value)
            .collect()
    }

    /// Inserts the rows of one batch, which end in line `end`.
    fn write(&mut self, rows: &[Row], end: u64) -> Result<()> {
        let several = (PARAMETERS / self.width).max(1);
        let (most, rest) = rows.split_at(rows.len() - rows.len() % several);
        self.insert(most, several, rest.first().map_or(end, |next| next.0 - 1))?;
        self.insert(rest, 1, end)
    }

    /// Inserts the rows, `several` with each statement. If the table refuses one, they are retried one by one to find
    /// it.
    fn insert(&mut self, rows: &[Row], several: usize, end: u64) -> Result<()> {
        if rows.is_empty() {
            return Ok(());
        }
        let places = format!("({})", vec!["?"; self.width].join(","));
        let sql = format!("{} {}", self.insert, vec![places.as_str(); several].join(","));
        let mut statement = self.session.prepare(&sql)?;
        for some in rows.chunks(several) {
            let values: Vec<Option<&str>> = some.iter().flat_map(|row| &row.1).map(Option::as_deref).collect();
            statement.bind_all(&values)?;
            statement.add_batch()?;
        }
        match statement.run_batch() {
            Ok(_) => {
                self.kept += rows.len() as u64;
                self.last_line = end;
                Ok(())
            }
            Err(failure) if is_refusal(&failure) => self.insert_each(rows, &format!("{} {places}", self.insert), end),
            Err(failure) => Err(failure.into()),
        }
    }

    fn insert_each(&mut self, rows: &[Row], sql: &str, end: u64) -> Result<()> {
        let mut statement = self.session.prepare(sql)?;
        for (n, (line, values)) in rows.iter().enumerate() {
            statement.bind_all(values)?;
            match statement.raw_execute() {
                Ok(_) => self.kept += 1,
                Err(failure) if is_refusal(&failure) => {
                    self.refused += 1;
                    warn(&format!("{}:{line}: INSERT failed: {failure}", self.path));
                }
                Err(failure) => return Err(failure.into()),
            }
            self.last_line = rows.get(n + 1).map_or(end, |next| next.0 - 1);
        }
        Ok(())
    }
}

/// Returns true if the table refused a row, by a constraint (19) or a wrong type (20).
fn is_refusal(error: &dqlitepy::Error) -> bool {
    matches!(error.kind(), ErrorKind::Sqlite(19 | 20))
}
