//! Reads the bytes of a request, and writes those of its answer (docs/reference/requests.md).

use super::parameters::Given;
use crate::db::handles::rows::{Next, ResultRows};
use crate::db::session::Changes;
use crate::db::session::failure::without_rows;
use crate::error::{Error, Result};
use crate::memory;
use crate::wire::Value;

/// Stands before the name of the next value. The other codes are those of the values' types.
const NAME: u8 = 0;
const INTEGER: u8 = 1;
const FLOAT: u8 = 2;
const TEXT: u8 = 3;
const BLOB: u8 = 4;
const NULL: u8 = 5;

/// Flags of a result.
const COUNTED: u32 = 1;
const HAS_ID: u32 = 2;

const HEAD: usize = 32;
/// The size of most short answers, which then need one allocation.
const USUAL: usize = 256;

pub(super) struct Entry<'a> {
    pub(super) sql: &'a str,
    pub(super) values: Vec<Given<'a>>,
}

pub(super) fn entries(request: &[u8]) -> Result<Vec<Entry<'_>>> {
    let mut reader = Reader(request);
    let all = std::iter::from_fn(|| (!reader.0.is_empty()).then(|| reader.entry()));
    memory::collect(all, "statements")
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn entry(&mut self) -> Result<Entry<'a>> {
        let sql = self.text("sql")?;
        // A value takes a byte or more.
        let count = self.size()?;
        let values = memory::collect((0..count).map(|_| self.given()), "values")?;
        Ok(Entry { sql, values })
    }

    fn given(&mut self) -> Result<Given<'a>> {
        let (name, [code]) = match self.array()? {
            [NAME] => (Some(self.text("a name")?), self.array()?),
            code => (None, code),
        };
        let value = match code {
            INTEGER => Value::Integer(i64::from_le_bytes(self.array()?)),
            FLOAT => Value::Real(f64::from_le_bytes(self.array()?)),
            TEXT => Value::Text(self.bytes()?),
            BLOB => Value::Blob(self.bytes()?),
            NULL => Value::Null,
            _ => {
                return Err(Error::invalid(format!(
                    "a value of the request has the unknown type {code}"
                )));
            }
        };
        Ok((name, value))
    }

    fn text(&mut self, what: &str) -> Result<&'a str> {
        let text = std::str::from_utf8(self.bytes()?).ok();
        let text = text.filter(|it| !it.contains('\0'));
        text.ok_or_else(|| Error::invalid(format!("{what} holds a NUL, or is not valid UTF-8")))
    }

    fn bytes(&mut self) -> Result<&'a [u8]> {
        let size = self.size()?;
        self.0.split_off(..size).ok_or_else(cut_short)
    }

    /// Reads a number that cannot exceed the remaining bytes.
    fn size(&mut self) -> Result<usize> {
        let size = usize::try_from(u32::from_le_bytes(self.array()?)).ok();
        size.filter(|size| *size <= self.0.len()).ok_or_else(cut_short)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (first, rest) = self.0.split_first_chunk().ok_or_else(cut_short)?;
        self.0 = rest;
        Ok(*first)
    }
}

fn cut_short() -> Error {
    Error::invalid("the request ends inside an entry")
}

#[derive(Default)]
pub(super) struct Writer {
    pub(super) bytes: Vec<u8>,
    /// Set when memory has run out.
    failure: Option<Error>,
}

impl Writer {
    /// Appends a result without columns. The flag in `changes` says that an INSERT has changed rows.
    pub(super) fn changes(&mut self, changes: Option<Changes>) -> Result<()> {
        self.put(&head(changes, 0, 0), &[]);
        self.failure.take().map_or(Ok(()), Err)
    }

    /// Appends a result with the rows that have arrived. Returns true if more follow.
    pub(super) fn rows(&mut self, rows: &ResultRows) -> Result<bool> {
        rows.never_wait();
        let start = self.bytes.len();
        let columns = rows.look(|part| {
            self.reserve(USUAL + part.size());
            self.put(&[0; HEAD], &[]);
            for (at, name) in part.names().iter().enumerate() {
                let declared = part.descriptions().get(at).and_then(|it| it.declared_type.as_ref());
                for text in [name.to_bytes(), declared.map_or(&[], |it| it.as_bytes())] {
                    self.put(&size_of_bytes(text), text);
                }
            }
            Ok(part.names().len())
        })?;
        let mut count = 0;
        let next = loop {
            match rows.fetch(usize::MAX, &mut |_, _, value| self.value(value))? {
                (more, Next::Row) => count += more,
                (_, end) => break end,
            }
        };
        if let Some(error) = self.failure.take() {
            return Err(without_rows(rows.may_change(), error));
        }
        let changes = (next == Next::Done).then(|| rows.changes().ok()).flatten();
        self.bytes[start..start + HEAD].copy_from_slice(&head(changes, columns, count));
        Ok(next == Next::Later)
    }

    #[inline]
    fn value(&mut self, value: Value<'_>) {
        let code = value.code();
        let word = match value {
            Value::Null => return self.put(&[code], &[]),
            Value::Text(bytes) | Value::Iso8601(bytes) | Value::Blob(bytes) => {
                let [a, b, c, d] = size_of_bytes(bytes);
                return self.put(&[code, a, b, c, d], bytes);
            }
            Value::Integer(number) | Value::UnixTime(number) => number.to_le_bytes(),
            Value::Boolean(number) => number.to_le_bytes(),
            Value::Real(number) => number.to_le_bytes(),
        };
        self.put(&[code], &word);
    }

    #[inline(always)]
    fn put(&mut self, first: &[u8], second: &[u8]) {
        let size = first.len() + second.len();
        if self.bytes.capacity() - self.bytes.len() >= size || self.reserve(size) {
            self.bytes.extend_from_slice(first);
            self.bytes.extend_from_slice(second);
        }
    }

    fn reserve(&mut self, size: usize) -> bool {
        if self.failure.is_none() {
            self.failure = memory::reserve(&mut self.bytes, size, "the answer").err();
        }
        self.failure.is_none()
    }
}

fn head(changes: Option<Changes>, columns: usize, rows: usize) -> [u8; HEAD] {
    let numbers = changes.unwrap_or_default();
    let flags = u32::from(changes.is_some()) * COUNTED + u32::from(numbers.rowid.is_some()) * HAS_ID;
    let mut head = [0; HEAD];
    head[..8].copy_from_slice(&numbers.rowid.unwrap_or(0).to_le_bytes());
    head[8..16].copy_from_slice(&numbers.rows_affected.to_le_bytes());
    head[16..24].copy_from_slice(&(rows as u64).to_le_bytes());
    head[24..28].copy_from_slice(&(columns as u32).to_le_bytes());
    head[28..].copy_from_slice(&flags.to_le_bytes());
    head
}

/// No message of a node reaches 4 GiB.
fn size_of_bytes(bytes: &[u8]) -> [u8; 4] {
    (bytes.len() as u32).to_le_bytes()
}
