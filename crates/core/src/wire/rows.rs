//! Decodes the rows of a query result. A result arrives as one or more ROWS messages, called parts. [protocol 7]

use super::cursor::{Cursor, Malformed};
use super::value::Value;

/// The end marker of a result's last ROWS message.
const COMPLETE: u64 = u64::MAX;
/// The end marker of a ROWS message that is not the last of its result.
const MORE: u64 = 0xeeee_eeee_eeee_eeee;

/// The number of 4-bit column type codes in each 8-byte word of a row header. [protocol 4.2]
const CODES_PER_WORD: usize = 16;

/// The end marker of a ROWS message, which tells whether the result continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The ROWS message is the last one of the query result. If the query writes, only this end marker confirms that the write
    /// has succeeded.
    Complete,
    /// Another ROWS message or a FAILURE follows.
    More,
}

/// The highest column limit that SQLite can be built with. Without this bound, a bogus column count could cause a huge
/// allocation. [sqlite.org/limits.html, 2]
const MOST_COLUMNS: usize = 32767;
/// Set in the column count if the descriptions of the columns follow their names.
const DESCRIBED: u64 = 1 << 32;
/// Set in the column count if the last rowid and the number of changed rows precede the names.
const COUNTED: u64 = 1 << 33;

/// A column's declared type, table and origin.
type Description<'a> = [Option<&'a [u8]>; 3];

/// The pieces of a first message, and the column count and other pieces of a second.
type Halves<'a> = ([&'a [u8]; 2], [u8; 8], [&'a [u8]; 2]);

/// A cursor over the rows and values in one ROWS message. Values are decoded lazily. Only the list of column names is allocated.
///
/// After a decoding error, every later read fails.
#[derive(Clone, Debug)]
pub struct Rows<'a> {
    body: &'a [u8],
    columns: usize,
    names: Vec<&'a [u8]>,
    /// The offset of the columns' descriptions, or 0.
    described_at: usize,
    cursor: Cursor<'a>,
    /// The rest of the current row's header: the column type codes not yet loaded into `codes`.
    header: Cursor<'a>,
    /// The type codes of the next values, 4 bits each. The lowest bits belong to the next value.
    codes: u64,
    /// The index of the next column. Between rows it equals the number of columns.
    column: usize,
    end: Option<End>,
}

impl<'a> Rows<'a> {
    /// Reads the column count and the names, and stops in front of the first row.
    pub fn parse(body: &'a [u8]) -> Result<Self, Malformed> {
        let mut cursor = Cursor::new(body);
        let count = cursor.u64("column count")?;
        if count & COUNTED != 0 {
            cursor.bytes(16, "counters")?;
        }
        // Each name takes a word or more.
        let columns = match usize::try_from(count & !(DESCRIBED | COUNTED)) {
            Ok(columns) if columns <= MOST_COLUMNS.min(cursor.rest().len() / 8) => columns,
            _ => return cursor.malformed("column count"),
        };
        let mut names = Vec::with_capacity(columns);
        for _ in 0..columns {
            names.push(cursor.text("column name")?);
        }
        let mut described_at = 0;
        if count & DESCRIBED != 0 {
            described_at = cursor.position();
            (0..columns).try_for_each(|_| description(&mut cursor).map(drop))?;
        }
        Ok(Self {
            described_at,
            body,
            columns,
            names,
            cursor,
            header: Cursor::new(&[]),
            codes: 0,
            column: columns,
            end: None,
        })
    }

    /// Resumes reading a body at `position`, which is the start of a row. The column names are not available.
    #[inline]
    pub fn resume(body: &'a [u8], columns: usize, position: usize) -> Self {
        Self {
            body,
            columns,
            names: Vec::new(),
            described_at: 0,
            cursor: Cursor::at(body, position),
            header: Cursor::new(&[]),
            codes: 0,
            column: columns,
            end: None,
        }
    }

    /// Returns the last rowid and the number of changed rows, if the message has them.
    pub fn counters(body: &[u8]) -> Option<(i64, u64)> {
        let mut cursor = Cursor::new(body);
        let mut word = || cursor.u64("counters").ok();
        word().filter(|count| count & COUNTED != 0)?;
        Some((word()?.cast_signed(), word()?))
    }

    /// Returns true if `body` is the last ROWS message of its result, without decoding the rows.
    pub fn is_last(body: &[u8]) -> bool {
        body.ends_with(&COMPLETE.to_le_bytes())
    }

    /// Returns the pieces of the two messages that a node would have sent instead of this one, if the first had `size` bytes. Returns
    /// None if this message is that short itself. [protocol 7.1]
    pub fn split(&self, size: usize) -> Option<Halves<'a>> {
        const UNFINISHED: &[u8] = &MORE.to_le_bytes();
        let (first, rest) = self.body.split_at_checked(size.checked_sub(8)?)?;
        let names_end = if self.described_at != 0 {
            self.described_at
        } else {
            self.position()
        };
        let names = first.get(8..names_end).filter(|_| rest != UNFINISHED)?;
        Some(([first, UNFINISHED], (self.columns as u64).to_le_bytes(), [names, rest]))
    }

    /// Returns the whole message body. [`Self::position`] is an offset into it.
    pub fn body(&self) -> &'a [u8] {
        self.body
    }

    #[inline]
    pub fn columns(&self) -> usize {
        self.columns
    }

    /// Returns the column names in order. They may contain duplicates.
    pub fn names(&self) -> impl ExactSizeIterator<Item = &'a [u8]> {
        self.names.iter().copied()
    }

    /// Returns the declared type, the table and the origin of each column, if the message has them.
    #[inline]
    pub fn descriptions(&self) -> Option<impl Iterator<Item = Description<'a>>> {
        (self.described_at != 0).then(|| {
            let mut cursor = Cursor::at(self.body, self.described_at);
            (0..self.columns).map_while(move |_| description(&mut cursor).ok())
        })
    }

    /// Moves to the next row, skipping any unread values of the current one. Returns false at the end of the message.
    #[inline]
    pub fn next_row(&mut self) -> Result<bool, Malformed> {
        self.skip_row()?;
        if self.end.is_some() {
            return Ok(false);
        }
        let mut ahead = self.cursor;
        // No type code is 0xe or 0xf, so no row header looks like an end word.
        let end = match ahead.u64("row or end word")? {
            COMPLETE => End::Complete,
            MORE => End::More,
            _ => return self.open_row(),
        };
        if !ahead.is_empty() {
            return ahead.malformed("bytes behind the end word");
        }
        self.cursor = ahead;
        self.end = Some(end);
        Ok(false)
    }

    #[inline]
    fn open_row(&mut self) -> Result<bool, Malformed> {
        let columns = self.columns();
        // A result without columns has no rows; its headers would have no bytes, without end.
        if columns == 0 {
            return self.cursor.malformed("row without columns");
        }
        let words = columns.div_ceil(CODES_PER_WORD) as u64;
        self.header = Cursor::new(self.cursor.bytes(words * 8, "row header")?);
        self.column = 0;
        Ok(true)
    }

    /// Reads the next value of the current row. Call it once per column.
    #[inline(always)]
    pub fn next_value(&mut self) -> Result<Value<'a>, Malformed> {
        if self.column >= self.columns() {
            return Err(self.past_the_last());
        }
        if self.column.is_multiple_of(CODES_PER_WORD) {
            self.codes = self.header.u64("row header")?;
        }
        let code = (self.codes & 0xf) as u8;
        self.codes >>= 4;
        self.column += 1;
        // The state is moved on first, so that the result is not copied: twice as fast.
        Value::read(code, &mut self.cursor)
    }

    /// Returns the error for reading past a row's last column. The remaining rows can still be read after this error, whereas
    /// any other error makes all later reads fail.
    #[cold]
    fn past_the_last(&self) -> Malformed {
        Malformed {
            what: "value past the last column",
            at: self.position(),
        }
    }

    /// Skips the unread values of the current row.
    #[inline]
    pub(super) fn skip_row(&mut self) -> Result<(), Malformed> {
        while self.column < self.columns() {
            self.next_value()?;
        }
        Ok(())
    }

    /// Returns the offset of the next read in the body.
    pub fn position(&self) -> usize {
        self.cursor.position()
    }

    /// Returns the message's end marker, or None until `next_row` has returned false.
    #[inline]
    pub fn end(&self) -> Option<End> {
        self.end
    }
}

#[cold]
fn description<'a>(from: &mut Cursor<'a>) -> Result<Description<'a>, Malformed> {
    let mut text = || match from.u64("column description")? {
        0 => Ok(None),
        _ => from.text("column description").map(Some),
    };
    Ok([text()?, text()?, text()?])
}
