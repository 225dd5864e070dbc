//! Detects the separator and the quoting of a file, and checks the format of all of it.

use std::cmp::Reverse;

use dqlitepy_base::failure::{Cause, Failure, Result};
use dqlitepy_base::terminal::{Bar, Unit};

use super::input::Input;
use super::records::{Dialect, MOST_COLUMNS, Record, Records};
use super::request::Request;

const SEPARATORS: [char; 4] = ['\t', ',', ';', '|'];
/// The sample ends after this many records or bytes.
const SAMPLE_RECORDS: usize = 1000;
const SAMPLE_BYTES: u64 = 1 << 20;
/// Records that may precede the header.
pub(super) const MOST_TITLES: usize = 30;

/// What is known about a file that has no errors of format.
pub(super) struct Survey {
    pub(super) dialect: Dialect,
    /// Lines before the sample.
    pub(super) skip: u64,
    pub(super) sample: Sample,
    /// For each field, the last line in which it is not empty.
    pub(super) last_values: Vec<u64>,
    /// For each field, the last line in which it has no character.
    pub(super) last_empty: Vec<u64>,
    /// The number of records whose fields are all empty, after the first one that has a value.
    pub(super) empty_rows: u64,
    /// The first and last line of the first record whose quotes may have joined rows: a field has line ends and separators.
    spanning: Option<(u64, u64)>,
}

/// The first records, as one dialect reads them.
pub(super) struct Sample {
    pub(super) records: Vec<Record>,
    /// The usual number of fields.
    pub(super) width: usize,
    dialect: Dialect,
    /// The quotes made no sense with this separator, so they were read as ordinary characters.
    has_bad_quote: bool,
}

impl Sample {
    fn read(input: &Input, dialect: Dialect, skip: u64) -> Result<Self> {
        let mut reader = Records::open(input, dialect, skip)?;
        let (mut records, end) = (Vec::new(), reader.lines.bytes + SAMPLE_BYTES);
        while records.len() < SAMPLE_RECORDS && (reader.lines.bytes < end || records.len() < 2) {
            match reader.next() {
                Ok(Some(record)) => records.push(record),
                Ok(None) => break,
                Err(_) if reader.bad_quote.is_some() => {
                    let literal = Self::read(
                        input,
                        Dialect {
                            quotes: false,
                            ..dialect
                        },
                        skip,
                    )?;
                    return Ok(Self {
                        has_bad_quote: true,
                        ..literal
                    });
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(Self {
            width: usual(&records, |record| record.fields.len()),
            records,
            dialect,
            has_bad_quote: false,
        })
    }

    fn widths(&self) -> impl Iterator<Item = usize> + Clone {
        self.records.iter().map(|record| record.fields.len())
    }

    /// Whether the separator divides the file into columns, apart from titles.
    pub(super) fn is_table(&self) -> bool {
        let titles = self.widths().take_while(|width| *width == 1).count();
        let agreeing = self.widths().filter(|width| *width == self.width).count();
        let most_agree = titles <= MOST_TITLES && agreeing >= 2 && agreeing * 2 > self.records.len() - titles;
        self.width > 1 && (titles == 0 || most_agree)
    }

    /// Returns how badly this dialect fits. Smaller is better.
    fn rank(&self) -> (usize, bool, bool) {
        let undivided = self.widths().filter(|width| *width == 1).count();
        let is_ragged = self
            .widths()
            .skip_while(|width| *width == 1)
            .any(|width| width != self.width);
        (undivided, is_ragged, self.has_bad_quote)
    }

    fn is_padded(&self) -> bool {
        let seconds = self.records.iter().filter_map(|record| record.fields.get(1));
        let mut seconds = seconds.filter(|field| !field.is_empty());
        matches!(self.dialect.separator, ',' | ';')
            && seconds.clone().count() >= 2
            && seconds.all(|field| field.starts_with(' '))
    }
}

/// The most frequent value, the largest of several. The first half of a short file is left out, because it may be titles.
pub(super) fn usual(records: &[Record], measure: impl Fn(&Record) -> usize) -> usize {
    let first = (records.len().saturating_sub(1) / 2).min(MOST_TITLES);
    let mut values: Vec<usize> = records[first..].iter().map(measure).collect();
    values.sort_unstable();
    let longest = values.chunk_by(|a, b| a == b).max_by_key(|run| run.len());
    longest.map_or(0, |run| run[0])
}

/// The separator as `--separator` takes it.
pub(super) fn name(separator: char) -> String {
    match separator {
        '\t' => "tab".to_owned(),
        other => format!("'{other}'"),
    }
}

/// Reads the whole file. `width` is the number of columns, if the table or the user has given them.
pub(super) fn survey(
    input: &Input,
    request: &Request,
    width: Option<usize>,
    notes: &mut Vec<String>,
) -> Result<Survey> {
    let declared = input.lines()?.next()?.as_deref().and_then(declared_separator);
    let skip = request.skip.max(u64::from(declared.is_some()));
    let mut dialect = Dialect {
        separator: request.separator.or(declared).unwrap_or(request.usual_separator),
        quotes: request.quotes.unwrap_or(true),
        padded: false,
    };
    let mut sample = Sample::read(input, dialect, skip)?;
    if request.separator.is_none() && declared.is_none() && width != Some(1) {
        sample = best_separator(input, sample, dialect, skip, width)?;
        dialect.separator = sample.dialect.separator;
    }
    if request.separator.is_none() || width != Some(1) {
        check_separator(&sample)?;
    }
    if request.separator.is_none() && dialect.separator != request.usual_separator {
        notes.push(format!("detected the separator {}", name(dialect.separator)));
    }
    if sample.is_padded() {
        dialect.padded = true;
        notes.push("detected spaces after the separators, and left them out".to_owned());
    }
    check_quotes(input, dialect, skip, request.quotes.is_some(), notes)
}

/// Excel reads and writes a first line such as `sep=;`.
fn declared_separator(line: &str) -> Option<char> {
    let line = line.trim_end_matches(['\r', '\n']).trim_matches('"');
    let mut rest = line.strip_prefix("sep=").or(line.strip_prefix("SEP="))?.chars();
    rest.next().filter(|separator| rest.all(|c| c == *separator))
}

fn best_separator(input: &Input, usual: Sample, dialect: Dialect, skip: u64, width: Option<usize>) -> Result<Sample> {
    let mut others = Vec::new();
    for separator in SEPARATORS.into_iter().filter(|other| *other != dialect.separator) {
        others.push(Sample::read(input, Dialect { separator, ..dialect }, skip)?);
    }
    others.retain(|other| other.is_table() && (!usual.is_table() || other.rank() < usual.rank()));
    // Tabs are rare inside values.
    let key = |sample: &Sample| {
        let fits = (Some(sample.width) == width, sample.dialect.separator == '\t');
        (sample.rank(), Reverse(fits))
    };
    others.sort_by_key(key);
    if let [first, second, ..] = others.as_slice()
        && key(first) == key(second)
    {
        return Err(Failure::new(format!(
            "both {} and {} divide the lines into columns. What to do: name one with --separator",
            name(first.dialect.separator),
            name(second.dialect.separator)
        )));
    }
    Ok(others.into_iter().next().unwrap_or(usual))
}

/// Refuses a separator that divides nothing, if the first line has another one.
fn check_separator(sample: &Sample) -> Result<()> {
    let mine = sample.dialect.separator;
    let Some(first) = sample
        .records
        .first()
        .filter(|first| first.fields.len() == 1 && !sample.is_table())
    else {
        return Ok(());
    };
    match SEPARATORS
        .into_iter()
        .find(|other| *other != mine && first.fields[0].contains(*other))
    {
        None => Ok(()),
        Some(other) => Err(Failure::with_cause(
            Cause::BadLine,
            format!(
                "line {}: there is no {mine} in this line, but {other}. What to do: say --separator {other}, or for a single column \
             --separator {mine} --columns NAME",
                first.line,
                mine = name(mine),
                other = name(other)
            ),
        )),
    }
}

/// Spreadsheets quote fields. Databases and scripts that write tabs or bars often do not, and their fields may begin with a quote.
fn check_quotes(input: &Input, dialect: Dialect, skip: u64, is_given: bool, notes: &mut Vec<String>) -> Result<Survey> {
    let literal = Dialect {
        quotes: false,
        ..dialect
    };
    let is_csv = matches!(dialect.separator, ',' | ';');
    let mut records = Records::open(input, dialect, skip)?;
    let survey = match (read_all(input, &mut records, dialect, skip), records.bad_quote) {
        (Ok(survey), _) => survey,
        // A quote that opens in the last line looks like a truncated file.
        (Err(_), Some(quote))
            if !is_given
                && !is_csv
                && (quote.closed.is_some() || quote.opened < records.lines.number)
                && is_regular(input, literal, skip)? =>
        {
            notes.push(format!(
                "detected that quotes are ordinary characters (line {})",
                quote.opened
            ));
            return read_all(input, &mut Records::open(input, literal, skip)?, literal, skip);
        }
        (Err(failure), _) => return Err(failure),
    };
    let Some((first, last)) = survey.spanning.filter(|_| !is_given) else {
        return Ok(survey);
    };
    let doubt = format!("quotes join lines {first} to {last} into one row");
    match (is_csv, is_regular(input, literal, skip)?) {
        (true, false) => {}
        (false, true) => {
            return Err(Failure::new(format!(
                "{doubt}, although each looks like a row. What to do: say --quote none if quotes are ordinary characters, \
                 else --quote '\"'"
            )));
        }
        _ => notes.push(format!("{doubt}; --quote none keeps them apart")),
    }
    Ok(survey)
}

/// Whether all records after the titles have the same number of fields, and more than one.
fn is_regular(input: &Input, dialect: Dialect, skip: u64) -> Result<bool> {
    let (mut records, mut width) = (Records::open(input, dialect, skip)?, 1);
    while let Some(record) = records.next()? {
        if width > 1 && record.fields.len() != width {
            return Ok(false);
        }
        width = record.fields.len();
    }
    Ok(width > 1)
}

fn read_all(input: &Input, records: &mut Records<'_>, dialect: Dialect, skip: u64) -> Result<Survey> {
    let bar = Bar::new("check", Unit::Bytes);
    let (mut last_values, mut spanning, mut empty_rows, mut width) = (Vec::new(), None, 0, 0);
    let mut last_empty = Vec::new();
    while let Some(record) = records.next()? {
        if record.is_too_wide {
            return Err(Failure::with_cause(
                Cause::BadLine,
                format!(
                    "line {} has more than {MOST_COLUMNS} fields, and a table may have {MOST_COLUMNS} columns. What to do: check the \
                 file's line ends, and that its separator is {}",
                    record.line,
                    name(dialect.separator)
                ),
            ));
        }
        last_values.resize(last_values.len().max(record.fields.len()), 0);
        last_empty.resize(last_values.len(), 0);
        for (at, field) in record.fields.iter().enumerate() {
            if field.is_empty() {
                last_empty[at] = record.line;
            } else if !field.trim().is_empty() {
                last_values[at] = record.line;
            }
        }
        width = width.max(record.filled());
        empty_rows += u64::from(record.filled() == 0 && record.fields.len() > 1 && width > 1);
        let joins_rows = |field: &String| field.contains(['\n', '\r']) && field.contains(dialect.separator);
        if record.end > record.line && record.fields.iter().any(joins_rows) {
            spanning.get_or_insert((record.line, record.end));
        }
        if record.line % 1024 == 0 {
            bar.update(records.lines.bytes.min(input.size), input.size);
        }
    }
    Ok(Survey {
        dialect,
        skip,
        sample: Sample::read(input, dialect, skip)?,
        last_values,
        last_empty,
        empty_rows,
        spanning,
    })
}
