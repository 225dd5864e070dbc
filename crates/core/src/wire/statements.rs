//! Encodes and decodes the totals of a node's statements. [protocol 5.11]

use super::cursor::{Cursor, Malformed, put_text, put_u64};
use super::sessions::{text, until_zero};

/// What a line of the totals stands for. The values are the protocol's codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// All statements with the same masked text.
    Statement = 1,
    /// The requests of a process with the SQLite extension.
    Extension = 2,
    /// The lines that the node has dropped to bound its memory.
    Dropped = 3,
}

/// The sums of one line. Times are in nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub calls: u64,
    /// The rows that were returned or changed.
    pub rows: u64,
    /// Includes `waited` and the commits.
    pub time: u64,
    pub longest: u64,
    /// The time spent waiting for the write lock.
    pub waited: u64,
    /// The time for which transactions that began with the statement held the write lock.
    pub held: u64,
}

impl Totals {
    #[inline]
    pub fn add(&mut self, more: &Self) {
        self.calls = self.calls.saturating_add(more.calls);
        self.rows = self.rows.saturating_add(more.rows);
        self.time = self.time.saturating_add(more.time);
        self.longest = self.longest.max(more.longest);
        self.waited = self.waited.saturating_add(more.waited);
        self.held = self.held.saturating_add(more.held);
    }

    /// Returns the time that is attributed to this line. A wait for the write lock is attributed to the lock's holder
    /// instead.
    #[inline]
    pub fn cost(&self) -> u64 {
        self.time.saturating_sub(self.waited).max(self.held)
    }
}

/// One line of the totals.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatementLine {
    pub subject: Subject,
    pub text: String,
    pub totals: Totals,
}

impl StatementLine {
    /// Appends the line as an entry of the answer STATEMENTS. Its text must not contain a NUL.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let it = &self.totals;
        put_u64(self.subject as u64, out);
        for word in [it.calls, it.rows, it.time, it.longest, it.waited, it.held] {
            put_u64(word, out);
        }
        put_text(self.text.as_bytes(), out);
    }

    /// Decodes entries up to a word of 0, as the request REPORT has them.
    pub fn decode_all(bytes: &[u8]) -> Result<Vec<Self>, Malformed> {
        lines(&mut Cursor::new(bytes))
    }
}

pub(super) fn lines(from: &mut Cursor<'_>) -> Result<Vec<StatementLine>, Malformed> {
    until_zero(from, |subject, from| {
        let subject = match subject {
            1 => Subject::Statement,
            2 => Subject::Extension,
            3 => Subject::Dropped,
            _ => return from.malformed("subject"),
        };
        let totals = Totals {
            calls: from.u64("calls")?,
            rows: from.u64("rows")?,
            time: from.u64("time")?,
            longest: from.u64("longest time")?,
            waited: from.u64("wait")?,
            held: from.u64("lock time")?,
        };
        let text = text(from, "statement")?;
        Ok(StatementLine { subject, text, totals })
    })
}
