//! Finds the titles and the header of a file, and the column that each field goes to.

use dqlitepy_base::failure::{Cause, Failure, Result};

use super::dialect::{MOST_TITLES, Survey, name, usual};
use super::names::{columns_of, distinct, is_in_order, option};
use super::records::Record;
use super::request::Request;

pub(super) struct Layout {
    /// Lines before the first row.
    pub(super) skip: u64,
    /// The column of each field; None for a field that is left out.
    pub(super) columns: Vec<Option<String>>,
}

/// The layout for columns that the table or the user has given. Every line is a row, unless one has the columns' names.
pub(super) fn for_columns(
    survey: &Survey,
    request: &Request,
    columns: Vec<Option<String>>,
    notes: &mut Vec<String>,
) -> Result<Layout> {
    let records = survey.sample.records.as_slice();
    let mut partial: Option<(usize, Vec<Option<String>>)> = None;
    for (at, record) in records.iter().enumerate().take(MOST_TITLES + 1) {
        if records[..at].iter().any(|title| title.filled() >= record.filled()) {
            continue;
        }
        let named = named_columns(record, &columns);
        if is_whole_header(record, &named, &columns) {
            note_titles(survey, &records[..at], notes);
            return Ok(by_name(survey, record, named, &columns, notes));
        }
        // One name may be chance, in a line that has numbers or that follows a shorter row.
        let is_chance = count(&named) == 1 && (at > 0 || record.fields.iter().any(|field| is_number(field)));
        if !is_chance && count(&named) > partial.as_ref().map_or(0, |(_, best)| count(best)) {
            partial = Some((at, named));
        }
    }
    if let Some((at, named)) = &partial {
        if request.columns.is_none() && !(request.header && is_in_order(named, &columns)) {
            return Err(unclear_header(&records[*at], named, &columns, request));
        }
        if request.header {
            note_titles(survey, &records[..*at], notes);
        }
    }
    let mut skip = survey.skip;
    match records.get(partial.as_ref().map_or(0, |(at, _)| *at)) {
        Some(header) if request.header => skip = header.end,
        Some(first) if partial.is_some() || names_numbers(records) => notes.push(format!(
            "line {} is taken for a row, because it does not name the columns; --header leaves it out",
            first.line
        )),
        _ => {}
    }
    Ok(Layout { skip, columns })
}

/// Warns if the last line that `--skip` leaves out names the columns in another order. They are filled by position, as in sqlite3.
pub(super) fn check_skipped(skipped: &Record, columns: &[Option<String>], notes: &mut Vec<String>) {
    let named = named_columns(skipped, columns);
    if count(&named) >= 2 && !is_in_order(&named, columns) {
        notes.push(format!(
            "line {} names the columns in another order, but is skipped, so they are filled in the table's order. Without \
             --skip they are matched by name",
            skipped.line
        ));
    }
}

/// The column that each field of a record names.
fn named_columns(record: &Record, columns: &[Option<String>]) -> Vec<Option<String>> {
    columns_of(&names(record), columns)
}

fn count(named: &[Option<String>]) -> usize {
    named.iter().flatten().count()
}

/// Whether the record names every column, or has no other names.
fn is_whole_header(record: &Record, named: &[Option<String>], columns: &[Option<String>]) -> bool {
    let is_known = |(field, column): (&String, &Option<String>)| column.is_some() || field.trim().is_empty();
    let has_all = count(named) >= columns.len().max(2);
    let has_no_other = count(named) >= columns.len().min(2) && record.fields.iter().zip(named).all(is_known);
    record.filled() > 0 && (has_all || has_no_other)
}

fn by_name(
    survey: &Survey,
    header: &Record,
    mut named: Vec<Option<String>>,
    columns: &[Option<String>],
    notes: &mut Vec<String>,
) -> Layout {
    named.truncate(
        header
            .filled()
            .max(named.iter().rposition(Option::is_some).map_or(0, |at| at + 1)),
    );
    let order = if named == columns {
        ""
    } else {
        ", and matched the columns by name"
    };
    notes.push(format!("detected the header in line {}{order}", header.line));
    for (field, _) in named.iter().enumerate().filter(|(_, column)| column.is_none()) {
        if has_values(survey, header, field) {
            let reason = match header.fields[field].trim() {
                "" => "which has no name".to_owned(),
                name => format!("because \"{}\" is not among the columns", shortened(name)),
            };
            notes.push(format!("left out field {}, {reason}", field + 1));
        }
    }
    let missing: Vec<String> = (columns.iter().filter(|column| !named.contains(column)).flatten())
        .map(|name| format!("\"{}\"", shortened(name)))
        .collect();
    if !missing.is_empty() {
        notes.push(format!(
            "columns that the header lacks get their default values: {}",
            missing.join(", ")
        ));
    }
    Layout {
        skip: header.end,
        columns: named,
    }
}

fn shortened(name: &str) -> String {
    name.chars().take(60).collect()
}

/// The error for a line that names some of the table's columns, and is no header of it.
fn unclear_header(line: &Record, named: &[Option<String>], columns: &[Option<String>], request: &Request) -> Failure {
    let mut fields = line.fields.iter().zip(named);
    let unknown = fields.find(|(field, column)| column.is_none() && !field.trim().is_empty());
    let problem = match unknown {
        Some((field, _)) => format!(
            "some columns of {}, but \"{}\" is none of them or comes twice",
            request.table,
            shortened(field.trim())
        ),
        None => format!("only one column of {}", request.table),
    };
    Failure::with_cause(
        Cause::BadLine,
        format!(
            "line {} names {problem}. What to do: if it is the header, say --header --columns {} and add the column of each other \
         field (an empty name leaves a field out); if it is a row, say --columns {}",
            line.line,
            option(named),
            option(columns)
        ),
    )
}

/// The layout for a new table, whose columns the header names.
pub(super) fn for_new_table(survey: &Survey, request: &Request, notes: &mut Vec<String>) -> Result<Layout> {
    let (titles, table) = survey.sample.records.split_at(count_titles(survey, request)?);
    let Some(header) = table.first() else {
        return Err(Failure::new(format!(
            "the file is empty, and there is no table {}",
            request.table
        )));
    };
    if !request.header {
        check_header(survey, table, request)?;
    }
    note_titles(survey, titles, notes);
    if !request.header && header.fields.iter().any(|field| is_number(field)) {
        notes.push(format!("detected the header in line {}", header.line));
    }
    let mut columns = Vec::new();
    for (at, (name, field)) in names(header).into_iter().zip(&header.fields).enumerate() {
        let is_used = !field.trim().is_empty() || has_values(survey, header, at);
        match (field.trim(), is_used) {
            ("", true) => notes.push(format!("field {} has no name, and became the column {name}", at + 1)),
            ("", false) => notes.push(format!(
                "left out field {}, which has neither a name nor values",
                at + 1
            )),
            _ => {}
        }
        columns.push(is_used.then_some(name));
    }
    while columns.last() == Some(&None) {
        columns.pop();
    }
    if columns.is_empty() {
        return Err(Failure::new(format!(
            "the file is empty, and there is no table {}",
            request.table
        )));
    }
    Ok(Layout {
        skip: header.end,
        columns,
    })
}

/// The number of records before the header: those that are narrower than the table.
fn count_titles(survey: &Survey, request: &Request) -> Result<usize> {
    let (records, width) = (survey.sample.records.as_slice(), survey.sample.width);
    let widest = records.iter().map(Record::filled).max().unwrap_or(0);
    let filled = usual(records, Record::filled).max(widest.min(width).min(2));
    let cells = |record: &Record| record.fields.iter().filter(|field| !field.trim().is_empty()).count();
    let leading = records
        .iter()
        .take_while(|record| cells(record) <= 1 && record.filled() < filled)
        .count();
    let full = records.iter().position(|record| record.filled() >= filled).unwrap_or(0);
    if full == 0 || full > MOST_TITLES || (width > 1 && !survey.sample.is_table()) {
        return Ok(0);
    }
    let (before, header) = (&records[full - 1], &records[full]);
    let has_gap = before.filled() == 0 || before.end + 1 < header.line;
    if has_gap || names_numbers(&records[full..]) {
        return Ok(full);
    }
    let first = &records[leading];
    if first.fields.len() < filled {
        return Err(Failure::with_cause(
            Cause::BadLine,
            format!(
                "line {} has {} fields, but most lines have {filled}. What to do: say --skip {} if the header is in line {}, or name \
             all columns with --skip {} --columns A,B",
                first.line,
                first.fields.len(),
                header.line - 1,
                header.line,
                first.end
            ),
        ));
    }
    // "Smith, John" below "name" is one column.
    let dialect = survey.dialect;
    let is_doubtful = dialect.padded || (request.separator.is_none() && dialect.separator != request.usual_separator);
    if width == 2 && is_doubtful && before.fields.len() == 1 {
        return Err(Failure::with_cause(
            Cause::BadLine,
            format!(
                "line {} is either a title above two columns, or part of a single column whose values contain {}. What to do: say \
             --skip {} for a title, or else name a separator that does not occur with --separator",
                before.line,
                name(dialect.separator),
                before.end
            ),
        ));
    }
    Ok(leading)
}

fn note_titles(survey: &Survey, titles: &[Record], notes: &mut Vec<String>) {
    let Some(last) = titles.last() else { return };
    notes.push(match survey.skip + 1 {
        first if first == last.end => format!("detected a title in line {first}, and left it out"),
        first => format!("detected titles in lines {first} to {}, and left them out", last.end),
    });
}

/// Refuses a first record that seems to be a row.
fn check_header(survey: &Survey, table: &[Record], request: &Request) -> Result<()> {
    let header = &table[0];
    let numbers_are_names = is_series(table);
    // pandas and R leave the name of their row numbers empty.
    let may_be_empty = |at: usize| at == 0 || !has_values(survey, header, at) || names_numbers(table);
    let is_data = |(at, field): &(usize, &String)| match field.trim() {
        "" => !may_be_empty(*at),
        name => is_number(name) && !numbers_are_names,
    };
    match header.fields.iter().enumerate().find(is_data) {
        None => Ok(()),
        Some((_, field)) => Err(Failure::with_cause(
            Cause::BadLine,
            format!(
                "line {}: \"{field}\" is not a name of a column, so this line seems to be data. What to do: create table {} first, \
             name its columns with --columns A,B, or say --header if this line is the header",
                header.line, request.table
            ),
        )),
    }
}

/// Whether the numbers in the first record are years above values that are not, or the 0, 1, 2 that pandas writes.
fn is_series(table: &[Record]) -> bool {
    let header = &table[0].fields;
    let integer = |field: &str| field.trim().parse::<i32>().ok();
    let is_year = |field: &str| integer(field).is_some_and(|year| (1800..=2100).contains(&year));
    let places: Vec<usize> = (0..header.len()).filter(|at| is_number(&header[*at])).collect();
    let numbers: Vec<i32> = places.iter().filter_map(|at| integer(&header[*at])).collect();
    if header[0].is_empty() && numbers.iter().copied().eq(0..header.len() as i32 - 1) {
        return true;
    }
    if places.len() < 2 || !places.iter().all(|at| is_year(&header[*at])) {
        return false;
    }
    let steps = || numbers.windows(2).map(|pair| pair[1] - pair[0]);
    let is_ordered = steps().all(|step| (1..=10).contains(&step)) || steps().all(|step| (-10..=-1).contains(&step));
    let has_years = |row: &&Record| {
        places
            .iter()
            .all(|at| row.fields.get(*at).is_some_and(|field| is_year(field)))
    };
    is_ordered && table[1..].iter().filter(has_years).count() * 2 < table.len() - 1
}

/// Whether the first record has a word above a column of numbers and no number itself, as only a header has.
fn names_numbers(table: &[Record]) -> bool {
    let [header, rows @ ..] = table else { return false };
    let is_numeric = |at: usize| {
        let cells = rows.iter().filter_map(|row| row.fields.get(at));
        let mut values = cells.filter(|cell| !cell.trim().is_empty()).peekable();
        values.peek().is_some() && values.all(|value| is_number(value))
    };
    let is_named_number = |(at, name): (usize, &String)| !name.trim().is_empty() && is_numeric(at);
    is_series(table)
        || (!header.fields.iter().any(|field| is_number(field))
            && header.fields.iter().enumerate().any(is_named_number))
}

/// Returns true for a number with a decimal point or comma. Rust also parses "inf" and "nan", which are ordinary names
/// here.
fn is_number(field: &str) -> bool {
    field.contains(|c: char| c.is_ascii_digit()) && field.trim().replacen(',', ".", 1).parse::<f64>().is_ok()
}

fn has_values(survey: &Survey, header: &Record, field: usize) -> bool {
    survey.last_values.get(field).is_some_and(|line| *line > header.end)
}

/// The names of a header's fields, with `columnN` for an empty one.
fn names(header: &Record) -> Vec<String> {
    let name = |(at, field): (usize, &String)| match field.trim() {
        "" => format!("column{}", at + 1),
        name => name.to_owned(),
    };
    distinct(&header.fields.iter().enumerate().map(name).collect::<Vec<_>>())
}
