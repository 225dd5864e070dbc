//! Writes rows as a pickle of protocol 3, with the same values that Python would parse from the output of `json`.
//!
//! Python reads that in one call and without escapes, which in JSON make a blob up to six times as long.

use super::json::keys;
use super::text::Text;
use super::time::{Stamp, from_unix};
use crate::wire::{Malformed, Rows, Value};

// The opcodes, with their names in Python's module pickle.
const PROTO_3: &[u8] = b"\x80\x03";
const MARK: u8 = b'(';
const STOP: u8 = b'.';
const POP: u8 = b'0';
const NONE: u8 = b'N';
const NEWTRUE: u8 = 0x88;
const NEWFALSE: u8 = 0x89;
const BININT: u8 = b'J';
const LONG1: u8 = 0x8a;
const BINFLOAT: u8 = b'G';
const BINUNICODE: u8 = b'X';
const BINBYTES: u8 = b'B';
const EMPTY_LIST: u8 = b']';
const APPEND: u8 = b'a';
const EMPTY_DICT: u8 = b'}';
const SETITEMS: u8 = b'u';
const TUPLE: u8 = b't';
const TUPLE2: u8 = 0x86;
const TUPLE3: u8 = 0x87;
const REDUCE: u8 = b'R';
const LONG_BINPUT: u8 = b'r';
const LONG_BINGET: u8 = b'j';
const GLOBAL_STR: &[u8] = b"cbuiltins\nstr\n";

// The places in the pickle's memo. The keys of a dictionary follow them.
const STR: u32 = 0;
const ENCODING: u32 = 1;
const HANDLER: u32 = 2;
const FIRST_KEY: u32 = 3;

/// Builds either a list of dictionaries, or the pair of the names and a list of tuples.
pub(crate) struct Pickle {
    out: Text,
    /// The number of columns, as soon as it is known.
    columns: Option<usize>,
    rows: u64,
    has_decoder: bool,
    is_pair: bool,
}

impl Pickle {
    /// Begins the list of dictionaries, which `add_part` fills.
    pub(crate) fn of_dictionaries() -> Self {
        let mut pickle = Self::new(false);
        pickle.out.push(EMPTY_LIST);
        pickle
    }

    /// Begins the pair, which `add_to_tuple` fills.
    pub(crate) fn of_tuples<'a>(names: impl ExactSizeIterator<Item = &'a [u8]>) -> Self {
        let mut pickle = Self::new(true);
        pickle.columns = Some(names.len());
        pickle.out.push(EMPTY_LIST);
        for name in names {
            pickle.text(name);
            pickle.out.push(APPEND);
        }
        pickle.out.push(EMPTY_LIST);
        pickle
    }

    fn new(is_pair: bool) -> Self {
        let mut out = Text::default();
        out.expect(512);
        out.put(PROTO_3);
        Self {
            out,
            columns: None,
            rows: 0,
            has_decoder: false,
            is_pair,
        }
    }

    /// Appends all rows of one protocol message as dictionaries. After an error the pickle must be discarded.
    pub(crate) fn add_part(&mut self, rows: &mut Rows<'_>) -> Result<(), Malformed> {
        // Every part repeats the names, which do not change within one result.
        if self.columns != Some(rows.columns()) {
            self.columns = Some(rows.columns());
            let Some(names) = keys(rows, |name, suffix, _| joined(name, suffix.as_bytes())) else {
                self.out.cut();
                return Ok(());
            };
            for (name, place) in names.iter().zip(FIRST_KEY..) {
                self.text(name);
                self.remember(place);
            }
        }
        while rows.next_row()? {
            self.out.put(&[EMPTY_DICT, MARK]);
            for place in (FIRST_KEY..).take(rows.columns()) {
                self.numbered(LONG_BINGET, place);
                self.value(rows.next_value()?);
            }
            self.out.put(&[SETITEMS, APPEND]);
            self.rows += 1;
        }
        Ok(())
    }

    /// Appends the next value of the rows.
    #[inline]
    pub(crate) fn add_to_tuple(&mut self, column: usize, value: Value<'_>) {
        if column == 0 {
            self.out.push(MARK);
        }
        self.value(value);
        if Some(column + 1) == self.columns {
            self.out.put(&[TUPLE, APPEND]);
            self.rows += 1;
        }
    }

    pub(crate) fn row_count(&self) -> u64 {
        self.rows
    }

    /// Returns false if an allocation has failed.
    pub(crate) fn is_whole(&self) -> bool {
        !self.out.is_cut()
    }

    /// Returns the pickle, or None if memory ran out.
    pub(crate) fn finish(mut self) -> Option<Vec<u8>> {
        self.out.put(if self.is_pair { &[TUPLE2, STOP] } else { &[STOP] });
        self.is_whole().then(|| self.out.into_vec())
    }

    #[inline]
    fn value(&mut self, value: Value<'_>) {
        match value {
            Value::Null => self.out.push(NONE),
            Value::Integer(n) => self.integer(n),
            Value::Real(x) if x.is_nan() => self.out.push(NONE),
            Value::Real(x) => {
                self.out.push(BINFLOAT);
                self.out.put(&x.to_be_bytes());
            }
            Value::Text(bytes) | Value::Blob(bytes) => self.text(bytes),
            Value::Boolean(n) => self.out.push(if n == 0 { NEWFALSE } else { NEWTRUE }),
            Value::UnixTime(seconds) => match from_unix(seconds) {
                Some(text) => self.counted(BINUNICODE, &text),
                None => self.integer(seconds),
            },
            Value::Iso8601(bytes) => match Stamp::parse(bytes) {
                Some(stamp) => self.stamp(&stamp),
                None => self.text(bytes),
            },
        }
    }

    fn integer(&mut self, n: i64) {
        if let Ok(short) = i32::try_from(n) {
            return self.numbered(BININT, short.cast_unsigned());
        }
        self.out.put(&[LONG1, 8]);
        self.out.put(&n.to_le_bytes());
    }

    fn stamp(&mut self, stamp: &Stamp<'_>) {
        self.numbered(BINUNICODE, 0);
        let start = self.out.len();
        stamp.write(&mut self.out);
        // A stamp has at most 35 bytes, so only the first byte of its length differs from 0.
        let length = self.out.len().wrapping_sub(start) as u8;
        if let Some(first) = self.out.byte_mut(start.wrapping_sub(4)) {
            *first = length;
        }
    }

    /// Bytes that are not UTF-8 become `str(bytes, "utf-8", "surrogateescape")`.
    fn text(&mut self, bytes: &[u8]) {
        if bytes.is_ascii() || std::str::from_utf8(bytes).is_ok() {
            return self.counted(BINUNICODE, bytes);
        }
        if !std::mem::replace(&mut self.has_decoder, true) {
            self.out.put(GLOBAL_STR);
            self.remember(STR);
            self.counted(BINUNICODE, b"utf-8");
            self.remember(ENCODING);
            self.counted(BINUNICODE, b"surrogateescape");
            self.remember(HANDLER);
        }
        self.numbered(LONG_BINGET, STR);
        self.counted(BINBYTES, bytes);
        self.numbered(LONG_BINGET, ENCODING);
        self.numbered(LONG_BINGET, HANDLER);
        self.out.put(&[TUPLE3, REDUCE]);
    }

    /// Writes a text or a blob. No other function writes bytes that come from the user. Their length precedes them, so Python never
    /// takes them for opcodes.
    fn counted(&mut self, opcode: u8, bytes: &[u8]) {
        match u32::try_from(bytes.len()) {
            Ok(length) if self.out.can_take(bytes.len()) => {
                self.numbered(opcode, length);
                self.out.put(bytes);
            }
            _ => self.out.cut(),
        }
    }

    /// Moves the last object into the memo.
    fn remember(&mut self, place: u32) {
        self.numbered(LONG_BINPUT, place);
        self.out.push(POP);
    }

    #[inline]
    fn numbered(&mut self, opcode: u8, number: u32) {
        let [a, b, c, d] = number.to_le_bytes();
        self.out.put(&[opcode, a, b, c, d]);
    }
}

/// Returns None if memory runs out: a name may be as long as the statement.
fn joined(name: &[u8], suffix: &[u8]) -> Option<Vec<u8>> {
    let mut key = Vec::new();
    key.try_reserve_exact(name.len() + suffix.len()).ok()?;
    key.extend_from_slice(name);
    key.extend_from_slice(suffix);
    Some(key)
}
