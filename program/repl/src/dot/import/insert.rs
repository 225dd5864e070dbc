//! Inserts the records of a file in batches, and reports the rows that the table refuses.

use dqlitepy::{Connection as Session, Statement};
use dqlitepy_base::failure::Result;
use dqlitepy_base::terminal::{Bar, Unit, warn};
use dqlitepy_common::sql::quoted_identifier;

use super::column::{Column, Empty};
use super::header::Layout;
use super::is_refusal;
use super::late_check;
use super::records::{Record, Records};
use super::widths::Widths;

/// Bytes of rows that go in one transaction: all of them or none.
const BATCH: usize = 1 << 20;
/// The most bytes of rows that wait in memory for a parent in their own table.
const MOST_WAITING: usize = 64 << 20;
/// The usual number of parameters of one INSERT. One statement per row would take several times as long.
const PARAMETERS: usize = 1000;
/// SQLite's extended code for a violated foreign key.
const NO_PARENT: i32 = 787;
/// SQLite's limit.
const MOST_PARAMETERS: usize = 32_766;

pub(super) struct Inserter<'a> {
    session: &'a Session,
    path: &'a str,
    table: &'a str,
    columns: &'a [Option<String>],
    insert: String,
    /// The import began in the user's transaction.
    is_inside: bool,
    /// The columns that receive a value.
    pub(super) targets: Vec<Column>,
    /// Rows that are in the table, rows that were refused, and the last line that was dealt with.
    pub(super) kept: u64,
    pub(super) refused: u64,
    pub(super) last_line: u64,
}

struct Row {
    /// The row's first line.
    line: u64,
    bytes: usize,
    values: Vec<Option<String>>,
    /// The positions of the empty references. They are set to NULL if the table refuses the row.
    optional: Vec<usize>,
}

type Refused<'r> = Vec<(&'r Row, dqlitepy::Error)>;

impl<'a> Inserter<'a> {
    pub(super) fn new(
        session: &'a Session,
        path: &'a str,
        table: &'a str,
        layout: &'a Layout,
        targets: Vec<Column>,
    ) -> Self {
        let names: Vec<String> = targets.iter().map(|it| quoted_identifier(&it.name)).collect();
        Self {
            session,
            path,
            table,
            columns: &layout.columns,
            insert: format!("INSERT INTO {}({}) VALUES", quoted_identifier(table), names.join(",")),
            is_inside: session.in_transaction(),
            targets,
            kept: 0,
            refused: 0,
            last_line: layout.skip,
        }
    }

    /// `size` is that of the file, for the progress bar.
    pub(super) fn run(&mut self, mut records: Records<'_>, widths: &Widths, size: u64) -> Result<()> {
        let bar = Bar::new("import", Unit::Bytes);
        let (mut batch, mut bytes, mut limit) = (Vec::new(), 0, BATCH);
        while let Some(record) = records.next()? {
            let is_blank = self.columns.len() > 1 && record.fields.len() == 1 && record.filled() == 0;
            if is_blank {
                continue;
            }
            if let Some(expected) = widths.exceeded_by(&record) {
                self.refused += 1;
                warn(&format!(
                    "{}:{}: expected {expected} columns but found {} - refused, because its values may be shifted. Put quotes \
                     around a value that contains the separator, or remove the extra field",
                    self.path,
                    record.line,
                    record.fields.len()
                ));
                continue;
            }
            let row = self.row(record);
            bytes += row.bytes;
            batch.push(row);
            if bytes >= limit {
                let done = self.write(&batch, records.lines.number, bytes < MOST_WAITING)?;
                bytes -= batch.drain(..done).map(|row| row.bytes).sum::<usize>();
                limit = (2 * bytes).clamp(BATCH, MOST_WAITING);
                // The size changes with the encoding.
                bar.update(records.lines.bytes.min(size), size);
            }
        }
        if self.columns.len() == 1 && records.empty_lines > 0 {
            warn(&format!(
                "{}: empty lines were left out: {}. If they stand for NULL, export the rows with a second column",
                self.path, records.empty_lines
            ));
        }
        self.write(&batch, records.lines.number, false).map(drop)
    }

    /// The record's values for the columns.
    fn row(&self, record: Record) -> Row {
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
        // Empty fields count too, because they take memory.
        let bytes = record.fields.iter().map(String::len).sum::<usize>() + self.targets.len() + 16;
        let mut fields = record.fields.into_iter();
        let fields = self.columns.iter().map(|column| (column, fields.next())).enumerate();
        // Some exporters put quotes around NULL too, but not one that leaves another empty field without them.
        let quotes_null = record.bare_empty.first().is_none_or(|at| *at >= expected);
        let may_be_null = |at| quotes_null || record.bare_empty.contains(&at);
        let (mut values, mut optional) = (Vec::with_capacity(self.targets.len()), Vec::new());
        for ((at, (_, mut value)), target) in fields.filter(|(_, (column, _))| column.is_some()).zip(&self.targets) {
            if target.empty != Empty::Text && value.as_deref() == Some("") && may_be_null(at) {
                optional.push(values.len());
                value.take_if(|_| target.empty == Empty::Null);
            }
            values.push(value);
        }
        Row {
            line: record.line,
            bytes,
            values,
            optional,
        }
    }

    /// Inserts the rows of one batch, which end in line `end`, and returns how many it has dealt with. With `may_wait`, it
    /// stops before rows whose parents may still follow.
    fn write(&mut self, rows: &[Row], end: u64, may_wait: bool) -> Result<usize> {
        let mut refused = Vec::new();
        let done = self.insert_parts(rows, end, may_wait, &mut refused);
        let done = done.and_then(|count| {
            self.retry_children(&mut refused, true)?;
            if self.targets.iter().any(|it| it.has_empty_parent) {
                self.retry_children(&mut refused, false)?;
            }
            Ok(count)
        });
        refused.sort_by_key(|(row, _)| row.line);
        for (row, failure) in refused {
            self.refused += 1;
            warn(&format!("{}:{}: INSERT failed: {failure}", self.path, row.line));
        }
        done
    }

    /// After ON CONFLICT ROLLBACK has ended the user's transaction, further rows would commit alone.
    fn may_continue_after(&self, error: &dqlitepy::Error) -> bool {
        is_refusal(error) && (!self.is_inside || self.session.in_transaction())
    }

    fn is_tree(&self) -> bool {
        self.targets.iter().any(|it| it.refers_to_own_table)
    }

    fn insert_parts<'r>(
        &mut self,
        rows: &'r [Row],
        end: u64,
        may_wait: bool,
        refused: &mut Refused<'r>,
    ) -> Result<usize> {
        // SQLite checks references at the end of a statement, so a row may precede a parent of the same statement.
        let is_tree = self.is_tree();
        let parameters = if is_tree { MOST_PARAMETERS } else { PARAMETERS };
        let several = (parameters / self.targets.len()).max(1);
        let together = if is_tree {
            several
        } else {
            (rows.len() - rows.len() % several).max(several)
        };
        let mut may_check_late = is_tree;
        for (n, part) in rows.chunks(together).enumerate() {
            let rest = &rows[n * together..];
            let part_end = rest.get(part.len()).map_or(end, |next| next.line - 1);
            let sent = self.send(part, several);
            if !sent.as_ref().is_err_and(|it| self.may_continue_after(it)) {
                sent?;
                self.note_all_kept(part, part_end);
                continue;
            }
            if std::mem::take(&mut may_check_late) {
                let send_rest = || rest.chunks(several).try_for_each(|some| self.send(some, several));
                if late_check::load(self.session, self.table, send_rest)? {
                    self.note_all_kept(rest, end);
                    break;
                }
                if may_wait {
                    return Ok(n * together);
                }
            }
            self.insert_each(part, part_end, refused)?;
        }
        Ok(rows.len())
    }

    fn sql_for(&self, rows: usize) -> String {
        let places = format!("({})", vec!["?"; self.targets.len()].join(","));
        format!("{} {}", self.insert, vec![places.as_str(); rows].join(","))
    }

    /// Inserts all rows or none, `several` with each statement. Their number is a multiple of that, or smaller.
    fn send(&self, rows: &[Row], several: usize) -> dqlitepy::Result<()> {
        let mut statement = self.session.prepare(&self.sql_for(several.min(rows.len())))?;
        for some in rows.chunks(several) {
            let values: Vec<Option<&str>> = some.iter().flat_map(|row| &row.values).map(Option::as_deref).collect();
            statement.bind_all(&values)?;
            statement.add_batch()?;
        }
        statement.run_batch().map(drop)
    }

    /// Inserts the rows one by one, to find those that the table refuses.
    fn insert_each<'r>(&mut self, rows: &'r [Row], end: u64, refused: &mut Refused<'r>) -> Result<()> {
        let mut statement = self.session.prepare(&self.sql_for(1))?;
        for (n, row) in rows.iter().enumerate() {
            refused.extend(
                self.insert_one(&mut statement, row, true)?
                    .map(|failure| (row, failure)),
            );
            self.last_line = rows.get(n + 1).map_or(end, |next| next.line - 1);
        }
        Ok(())
    }

    /// Inserts the refused rows whose parents have arrived since, so that one bad row costs no others.
    fn retry_children(&mut self, refused: &mut Refused<'_>, awaits_parent: bool) -> Result<()> {
        let mut before = usize::MAX;
        while self.is_tree() && (1..before).contains(&refused.len()) {
            before = refused.len();
            let mut statement = self.session.prepare(&self.sql_for(1))?;
            for at in (0..before).rev() {
                let (row, failure) = &refused[at];
                if failure.sqlite_code() == Some(NO_PARENT)
                    && self.insert_one(&mut statement, row, awaits_parent)?.is_none()
                {
                    refused.remove(at);
                }
            }
            // Each pass completes the chains of references that run in its direction.
            refused.reverse();
        }
        Ok(())
    }

    /// Returns the reason if the table refuses the row. With `awaits_parent`, an empty reference stays if its parent may follow.
    fn insert_one(
        &mut self,
        statement: &mut Statement<'_>,
        row: &Row,
        awaits_parent: bool,
    ) -> Result<Option<dqlitepy::Error>> {
        let mut values = row.values.clone();
        statement.bind_all(&values)?;
        let mut outcome = statement.raw_execute();
        let may_wait = awaits_parent && row.optional.iter().any(|at| self.targets[*at].has_empty_parent);
        let needs_nulls = |error: &dqlitepy::Error| {
            self.may_continue_after(error) && !(may_wait && error.sqlite_code() == Some(NO_PARENT))
        };
        if row.optional.iter().any(|at| values[*at].is_some()) && outcome.as_ref().is_err_and(needs_nulls) {
            for at in &row.optional {
                values[*at] = None;
            }
            statement.bind_all(&values)?;
            outcome = statement.raw_execute();
        }
        match outcome {
            Err(failure) if self.may_continue_after(&failure) => return Ok(Some(failure)),
            other => other?,
        };
        self.note_kept(row, &values);
        Ok(None)
    }

    fn note_all_kept(&mut self, rows: &[Row], end: u64) {
        for row in rows {
            self.note_kept(row, &row.values);
        }
        self.last_line = end;
    }

    fn note_kept(&mut self, row: &Row, values: &[Option<String>]) {
        self.kept += 1;
        for (at, (column, value)) in self.targets.iter_mut().zip(values).enumerate() {
            match value {
                Some(value) => column.note(row.line, value),
                None if row.optional.contains(&at) => column.note_null(row.line),
                None => {}
            }
        }
    }
}
