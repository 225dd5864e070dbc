//! `.import` loads a file of separated values. It reads the whole file before the first write, so an error of format changes nothing.

mod column;
mod dialect;
mod encoding;
mod header;
mod input;
mod insert;
mod late_check;
mod line;
mod names;
mod records;
mod request;
mod widths;

use dqlitepy_base::failure::{Cause, Failure, Result};
use dqlitepy_base::terminal::{Running, warn};
use dqlitepy_common::sql::{quoted_identifier, quoted_text};

use crate::shell::Shell;
use dialect::Survey;
use header::Layout;
use input::Input;
use insert::Inserter;
use records::{Dialect, Records};
use request::Request;
use widths::Widths;

pub(super) fn import(shell: &mut Shell, words: &[String]) -> Result<()> {
    let request = Request::parse(words, &shell.format.separators.0)?;
    let (path, table, session) = (&request.path, &request.table, &shell.session);
    let mut input = Input::open(path)?;
    let _running = Running::session(session);
    let existing = shell.texts(&format!("SELECT name FROM pragma_table_info({})", quoted_text(table)))?;
    let (survey, layout) = examine(&mut input, &request, &existing).map_err(|failure| {
        let joint = if failure.cause == Cause::BadLine { "," } else { ":" };
        Failure {
            message: format!("{path}{joint} {failure}; nothing was imported"),
            ..failure
        }
    })?;
    if existing.is_empty() {
        let names = layout.columns.iter().flatten();
        let list: Vec<String> = names.map(|name| format!("{} TEXT", quoted_identifier(name))).collect();
        session.execute_batch(&format!(
            "CREATE TABLE {}(\n{})",
            quoted_identifier(table),
            list.join(", ")
        ))?;
    }
    let (is_inside, dialect) = (session.in_transaction(), survey.dialect);
    let targets = column::describe(session, table, &layout, &survey.last_empty)?;
    let mut inserter = Inserter::new(session, path, table, &layout, targets);
    let widths = Widths::new(&survey, &layout);
    if widths.exceeds_header {
        warn(&format!(
            "{path}: all rows have more fields than the header. Check that no value contains the separator without quotes"
        ));
    }
    let outcome =
        Records::open(&input, dialect, layout.skip).and_then(|records| inserter.run(records, &widths, input.size));
    for column in &inserter.targets {
        column.report(path);
    }
    let Inserter {
        kept,
        refused,
        last_line,
        ..
    } = inserter;
    let fate = if is_inside { " in the transaction" } else { "" };
    match outcome {
        Ok(()) if refused == 0 => Ok(()),
        Ok(()) => Err(Failure::new(format!(
            "{path}: {refused} rows were refused, for the reasons above; the other {kept} were imported{fate}"
        ))),
        Err(failure) if is_inside && !session.in_transaction() => Err(Failure {
            message: format!("{path}: {failure}; the transaction was rolled back, so nothing was imported"),
            ..failure
        }),
        Err(failure) if is_inside => Err(Failure {
            message: format!("{path}: {failure}; {kept} rows were imported{fate}, up to line {last_line}"),
            ..failure
        }),
        Err(failure) => Err(Failure {
            message: format!(
                "{path}: {failure}; {kept} rows were imported and stay, up to line {last_line}. To continue after them: \
                 --skip {last_line}{}",
                options_to_continue(&request, dialect, &layout, &existing)
            ),
            ..failure
        }),
    }
}

/// Checks the file and reports what was detected. `existing` are the table's columns; none if there is no such table.
fn examine(input: &mut Input, request: &Request, existing: &[String]) -> Result<(Survey, Layout)> {
    let mut notes = Vec::new();
    input.choose_encoding(request.encoding, &mut notes)?;
    let columns = given_columns(request, existing, &mut notes)?;
    let survey = dialect::survey(input, request, columns.as_ref().map(Vec::len), &mut notes)?;
    let layout = match columns {
        Some(columns) => header::for_columns(&survey, request, columns, &mut notes)?,
        None => header::for_new_table(&survey, request, &mut notes)?,
    };
    if request.skip > 0 && request.columns.is_none() && !existing.is_empty() && layout.skip == request.skip {
        // The skipped lines need not be valid records.
        if let Ok(Some(skipped)) = Records::open(input, survey.dialect, request.skip - 1)?.next() {
            header::check_skipped(&skipped, &layout.columns, &mut notes);
        }
    }
    if survey.sample.records.is_empty() && request.skip == 0 {
        notes.push("the file is empty, so nothing was imported".to_owned());
    }
    if survey.empty_rows > 0 {
        notes.push(format!(
            "lines with only separators become rows of empty texts: {}",
            survey.empty_rows
        ));
    }
    for note in notes {
        warn(&format!("{}: {note}", request.path));
    }
    Ok((survey, layout))
}

/// The column of each field according to `--columns` and the table; None if the header has to name them.
fn given_columns(
    request: &Request,
    existing: &[String],
    notes: &mut Vec<String>,
) -> Result<Option<Vec<Option<String>>>> {
    let all = |names: &[String]| names.iter().cloned().map(Some).collect::<Vec<_>>();
    let in_table = all(existing);
    let Some(given) = &request.columns else {
        return Ok((!existing.is_empty()).then_some(in_table));
    };
    if existing.is_empty() {
        return Ok(Some(all(&names::distinct(given))));
    }
    let columns = names::columns_of(&names::distinct(given), &in_table);
    let unknown = given
        .iter()
        .zip(&columns)
        .find(|(name, it)| !name.is_empty() && it.is_none());
    match unknown {
        None if columns.iter().any(Option::is_some) => return Ok(Some(columns)),
        Some((name, _)) if !names::is_in_order(&columns, &in_table) => {
            return Err(Failure::new(format!(
                "--columns names \"{name}\", which is no column of {} or comes twice. Its columns are {}",
                request.table,
                names::option(&in_table)
            )));
        }
        _ => notes.push(format!(
            "{} has other columns than --columns names, so they are filled in their order",
            request.table
        )),
    }
    Ok(Some(in_table))
}

/// The options that replace what was detected in the lines that a second run skips.
fn options_to_continue(request: &Request, dialect: Dialect, layout: &Layout, existing: &[String]) -> String {
    let mut options = String::new();
    if dialect.separator != request.usual_separator {
        options.push_str(&format!(" --separator {}", dialect::name(dialect.separator)));
    }
    if !dialect.quotes {
        options.push_str(" --quote none");
    }
    let is_in_order = existing.is_empty() || layout.columns.iter().flatten().eq(existing);
    if layout.columns.contains(&None) || !is_in_order {
        options.push_str(&format!(" --columns {}", names::option(&layout.columns)));
    }
    if request.header {
        options.push_str(", without --header");
    }
    options
}

/// Returns true if the table refused a row, by a constraint (19) or a wrong type (20).
fn is_refusal(error: &dqlitepy::Error) -> bool {
    matches!(error.kind(), dqlitepy::ErrorKind::Sqlite(19 | 20))
}
