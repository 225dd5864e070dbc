//! Buffers one message of a query's result rows (a *part*), so that the rows stay valid while the connection receives further
//! data.

use crate::client::Body;
use crate::db::session::columns::{Column, Names};
use crate::error::Error;
use crate::wire::{End, Malformed, Rows, Value};

/// One message of result rows, with a cursor. Returned values borrow from it until the next message is loaded.
#[derive(Default)]
pub(crate) struct Part {
    body: Body,
    names: Names,
    /// Empty unless the first message has described the columns.
    descriptions: Vec<Column>,
    columns: usize,
    /// The byte offset of the next row in `body`.
    next: usize,
    /// The values of the row that was read last; empty if there is none.
    row: Vec<Cell>,
    /// Whether this is the last message of the query result.
    last: bool,
    /// Whether all rows in this message of the query result have been read.
    finished: bool,
}

/// A decoded value of a result row. Numbers are stored inline, and texts and blobs as byte ranges of the response's body.
enum Cell {
    Null,
    Integer(i64),
    Real(f64),
    Text(Place),
    Blob(Place),
    UnixTime(i64),
    Iso8601(Place),
    Boolean(u64),
}

#[derive(Clone, Copy)]
struct Place {
    start: usize,
    len: usize,
}

impl Part {
    /// Creates a result without rows and columns.
    pub(crate) fn empty() -> Self {
        Self {
            last: true,
            finished: true,
            ..Self::default()
        }
    }

    /// Drops the rows. The column names stay, because the caller may still ask for them.
    pub(crate) fn end(&mut self) {
        self.body = Body::default();
        self.row.clear();
        (self.last, self.finished) = (true, true);
    }

    /// Prepares to read a new message of rows, and copies the column names from `rows`. The caller must then move the message
    /// body into `self`.
    pub(super) fn describe(&mut self, rows: &Rows<'_>) -> Result<(), Error> {
        self.columns = rows.columns();
        self.next = rows.position();
        self.last = Rows::is_last(rows.body());
        self.finished = false;
        self.row.clear();
        // Every part repeats the names, which do not change within one result.
        if self.names.len() != self.columns {
            self.names = Names::of(rows)?;
            if rows.descriptions().is_some() {
                self.descriptions = Column::all_of(rows)?;
            }
        }
        Ok(())
    }

    /// Moves on to a message that was received ahead. The column names keep their addresses, which the caller may hold.
    pub(crate) fn continue_with(&mut self, next: Self) {
        let names = std::mem::take(&mut self.names);
        let descriptions = std::mem::take(&mut self.descriptions);
        *self = Self { descriptions, ..next };
        if names.len() == self.columns {
            self.names = names;
        }
    }

    pub(in crate::db) fn body(&self) -> &[u8] {
        self.body.as_slice()
    }

    pub(super) fn body_mut(&mut self) -> &mut Body {
        &mut self.body
    }

    /// Returns the last rowid and the number of changed rows, if this message has them.
    pub(crate) fn counters(&self) -> Option<(i64, u64)> {
        Rows::counters(self.body())
    }

    pub(crate) fn is_last(&self) -> bool {
        self.last
    }

    /// Returns true if all rows in this response message have been read. The query may still have rows in later messages.
    pub(crate) fn is_finished(&self) -> bool {
        self.finished
    }

    pub(crate) fn names(&self) -> &Names {
        &self.names
    }

    pub(crate) fn descriptions(&self) -> &[Column] {
        &self.descriptions
    }

    /// Returns a value of the current row.
    pub(crate) fn value(&self, column: usize) -> Option<Value<'_>> {
        self.row.get(column).map(|cell| cell.value(self.body.as_slice()))
    }

    /// Returns the size in bytes of the message body that holds this chunk of the query result.
    pub(crate) fn size(&self) -> usize {
        self.body.as_slice().len()
    }

    /// Returns the bytes of the rows that have not been read.
    pub(crate) fn unread(&self) -> usize {
        self.size().saturating_sub(self.next)
    }

    /// Moves to the next row in the buffered message of the query result. Returns false if that message has no more rows.
    pub(crate) fn next_row(&mut self) -> Result<bool, Malformed> {
        self.row.clear();
        if self.finished {
            return Ok(false);
        }
        let body = self.body.as_slice();
        let mut rows = Rows::resume(body, self.columns, self.next);
        if !rows.next_row()? {
            self.finished = true;
            self.check_end(rows.end())?;
            return Ok(false);
        }
        for _ in 0..self.columns {
            let value = rows.next_value()?;
            self.row.push(Cell::new(value, body));
        }
        self.next = rows.position();
        Ok(true)
    }

    /// Passes up to `most` rows to `take`, as (row, column, value) for each value. Returns the number of rows.
    pub(crate) fn take_rows(
        &mut self,
        most: usize,
        take: &mut dyn FnMut(usize, usize, Value<'_>),
    ) -> Result<usize, Malformed> {
        self.row.clear();
        if self.finished {
            return Ok(0);
        }
        let mut rows = Rows::resume(self.body.as_slice(), self.columns, self.next);
        for row in 0..most {
            if !rows.next_row()? {
                // Only when no row was handed out: the values of the others still lie here, and are not to be replaced.
                if row == 0 {
                    self.finished = true;
                    let end = rows.end();
                    self.check_end(end)?;
                }
                return Ok(row);
            }
            for column in 0..self.columns {
                take(row, column, rows.next_value()?);
            }
            self.next = rows.position();
        }
        Ok(most)
    }

    /// Checks that `end` matches `self.last`. Both tell whether the query result is complete. `end` is the marker that follows the
    /// last row. `describe` has set `self.last` from the final 8 bytes of the message, without parsing the rows.
    fn check_end(&self, end: Option<End>) -> Result<(), Malformed> {
        if (end == Some(End::Complete)) == self.last {
            return Ok(());
        }
        Err(Malformed {
            what: "end word",
            at: self.next,
        })
    }
}

impl Cell {
    fn new(value: Value<'_>, body: &[u8]) -> Self {
        let place = |bytes: &[u8]| Place {
            start: bytes.as_ptr() as usize - body.as_ptr() as usize,
            len: bytes.len(),
        };
        match value {
            Value::Null => Self::Null,
            Value::Integer(number) => Self::Integer(number),
            Value::Real(number) => Self::Real(number),
            Value::Text(bytes) => Self::Text(place(bytes)),
            Value::Blob(bytes) => Self::Blob(place(bytes)),
            Value::UnixTime(seconds) => Self::UnixTime(seconds),
            Value::Iso8601(bytes) => Self::Iso8601(place(bytes)),
            Value::Boolean(number) => Self::Boolean(number),
        }
    }

    fn value<'a>(&self, body: &'a [u8]) -> Value<'a> {
        let bytes = |place: &Place| body.get(place.start..place.start + place.len).unwrap_or_default();
        match self {
            Self::Null => Value::Null,
            Self::Integer(number) => Value::Integer(*number),
            Self::Real(number) => Value::Real(*number),
            Self::Text(place) => Value::Text(bytes(place)),
            Self::Blob(place) => Value::Blob(bytes(place)),
            Self::UnixTime(seconds) => Value::UnixTime(*seconds),
            Self::Iso8601(place) => Value::Iso8601(bytes(place)),
            Self::Boolean(number) => Value::Boolean(*number),
        }
    }
}
