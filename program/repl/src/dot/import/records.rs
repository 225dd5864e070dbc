//! Reads records of separated values. Unlike most CSV readers it reports a misplaced quote, which would merge rows.

use dqlitepy_base::failure::{Cause, Failure, Result};

use super::input::{Input, Lines};
use super::line::{LONGEST_ROW, NO_MEMORY};

/// SQLite's limit on the number of columns.
pub(super) const MOST_COLUMNS: usize = 2000;
/// A spreadsheet may pad its lines with empty fields up to its own number of columns.
const MOST_PADDED: usize = 16_384;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Dialect {
    pub(super) separator: char,
    /// A field that begins with `"` is quoted. Otherwise quotes are ordinary characters.
    pub(super) quotes: bool,
    /// Spaces after a separator belong to it.
    pub(super) padded: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Record {
    /// At most `MOST_COLUMNS`, so that a line needs little more memory than its text.
    pub(super) fields: Vec<String>,
    /// The positions of the empty fields without quotes.
    pub(super) bare_empty: Vec<usize>,
    /// The record has further fields that are not padding. That is no error while separators are only tried.
    pub(super) is_too_wide: bool,
    /// The record's first and last line.
    pub(super) line: u64,
    pub(super) end: u64,
}

impl Record {
    /// The number of fields without the empty ones at the end.
    pub(super) fn filled(&self) -> usize {
        let last = self.fields.iter().rposition(|field| !field.trim().is_empty());
        last.map_or(0, |at| at + 1)
    }
}

/// A quoted field that does not end properly.
#[derive(Clone, Copy, Debug)]
pub(super) struct BadQuote {
    pub(super) opened: u64,
    /// The line in which text follows the closing quote; None if the file ends first.
    pub(super) closed: Option<u64>,
}

impl From<BadQuote> for Failure {
    fn from(quote: BadQuote) -> Self {
        let problem = match quote.closed {
            None => "is never closed. What to do: check that the file is complete".to_owned(),
            Some(line) => {
                format!("is closed in line {line}, in the middle of a field. What to do: write it twice inside quotes")
            }
        };
        Self::with_cause(
            Cause::BadLine,
            format!(
                "line {}: a quote that begins here {problem}, or say --quote none if quotes are ordinary characters",
                quote.opened
            ),
        )
    }
}

pub(super) struct Records<'a> {
    pub(super) lines: Lines<'a>,
    dialect: Dialect,
    /// Set when `next` has failed for this reason.
    pub(super) bad_quote: Option<BadQuote>,
    /// The number of empty lines that `next` has left out.
    pub(super) empty_lines: u64,
}

impl<'a> Records<'a> {
    /// Starts after `skip` lines, and after the rest of a record that begins in them.
    pub(super) fn open(input: &'a Input, dialect: Dialect, skip: u64) -> Result<Self> {
        let from_start = || {
            input.lines().map(|lines| Self {
                lines,
                dialect,
                bad_quote: None,
                empty_lines: 0,
            })
        };
        let mut records = from_start()?;
        while records.lines.number < skip {
            let Some(line) = records.lines.next()? else { break };
            if records.parse(line).is_err() {
                // The skipped lines need not be valid records.
                records = from_start()?;
                while records.lines.number < skip && records.lines.next()?.is_some() {}
            }
        }
        Ok(records)
    }

    /// The next record. Empty lines are left out, and so is the end-of-file character of DOS.
    pub(super) fn next(&mut self) -> Result<Option<Record>> {
        while let Some(line) = self.lines.next()? {
            match without_end(&line) {
                "" => self.empty_lines += 1,
                "\x1a" => {}
                _ => return self.parse(line).map(Some),
            }
        }
        Ok(None)
    }

    fn parse(&mut self, mut line: String) -> Result<Record> {
        let Dialect {
            separator,
            quotes,
            padded,
        } = self.dialect;
        let (first, mut fields, mut at) = (self.lines.number, Vec::new(), 0);
        let spaces = |text: &str| {
            if separator == ' ' {
                0
            } else {
                text.bytes().take_while(|byte| *byte == b' ').count()
            }
        };
        let (mut count, mut is_too_wide, mut bare_empty) = (0, false, Vec::new());
        loop {
            let mut field = String::new();
            if padded {
                at += spaces(&line[at..]);
            }
            if quotes && line[at..].starts_with('"') {
                let opened = self.lines.number;
                field = self.quoted(&mut line, &mut at)?;
                at += spaces(&line[at..]);
                if !line[at..].starts_with(separator) && !without_end(&line[at..]).is_empty() {
                    return Err(self.refuse(opened, Some(self.lines.number)));
                }
            } else {
                let rest = without_end(&line[at..]);
                self.append(&mut field, rest.split(separator).next().unwrap_or(rest))?;
                at += field.len();
                bare_empty.extend((field.is_empty() && count < MOST_COLUMNS).then_some(count));
            }
            count += 1;
            if count <= MOST_COLUMNS {
                fields.push(field);
            } else {
                is_too_wide |= count > MOST_PADDED || !field.trim().is_empty();
            }
            if !line[at..].starts_with(separator) {
                return Ok(Record {
                    fields,
                    bare_empty,
                    is_too_wide,
                    line: first,
                    end: self.lines.number,
                });
            }
            at += separator.len_utf8();
        }
    }

    /// Reads the field whose opening quote is at `at`. Afterwards `line` and `at` name the place after its closing quote.
    fn quoted(&mut self, line: &mut String, at: &mut usize) -> Result<String> {
        let (opened, mut field) = (self.lines.number, String::new());
        *at += 1;
        loop {
            let Some(length) = line[*at..].find('"') else {
                self.append(&mut field, &line[*at..])?;
                match self.lines.next()? {
                    Some(next) if field.len() <= LONGEST_ROW => (*line, *at) = (next, 0),
                    _ => return Err(self.refuse(opened, None)),
                }
                continue;
            };
            self.append(&mut field, &line[*at..*at + length])?;
            *at += length + 1;
            if !line[*at..].starts_with('"') {
                return Ok(field);
            }
            self.append(&mut field, "\"")?;
            *at += 1;
        }
    }

    fn append(&self, field: &mut String, text: &str) -> Result<()> {
        let reserved = field.try_reserve(text.len());
        reserved
            .map_err(|_| Failure::with_cause(Cause::BadLine, format!("line {}: {NO_MEMORY}", self.lines.number)))?;
        field.push_str(text);
        Ok(())
    }

    fn refuse(&mut self, opened: u64, closed: Option<u64>) -> Failure {
        (*self.bad_quote.insert(BadQuote { opened, closed })).into()
    }
}

fn without_end(line: &str) -> &str {
    line.trim_end_matches(['\r', '\n'])
}
