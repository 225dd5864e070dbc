//! Finds what the columns of a table expect: where an empty field means NULL, and where a text is no number.

use dqlitepy::Connection as Session;
use dqlitepy_base::failure::Result;
use dqlitepy_base::terminal::warn;
use dqlitepy_common::sql::{quoted_identifier, quoted_text};
use dqlitepy_connect::text_rows;

use super::header::Layout;

/// The meaning of an empty field that may stand for NULL.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Empty {
    #[default]
    Text,
    /// The column is a nullable reference that may accept an empty text.
    NullIfRefused,
    /// The column is a nullable reference, and no parent has an empty key.
    Null,
}

#[derive(Default)]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) empty: Empty,
    pub(super) refers_to_own_table: bool,
    /// The column refers to its own table, and the file has a row with an empty key. An empty field may then refer to that row.
    pub(super) has_empty_parent: bool,
    /// The first line and the number of the empty fields that were stored as NULL.
    nulls: Option<(u64, u64)>,
    holds_numbers: bool,
    /// The stored values that are no numbers. Empty ones are counted apart, so that they hide no others.
    texts: [Option<Texts>; 2],
}

struct Texts {
    first: String,
    line: u64,
    count: u64,
}

/// Describes the columns of `table` that the layout fills, in the layout's order. `last_empty` comes from the `Survey`.
pub(super) fn describe(session: &Session, table: &str, layout: &Layout, last_empty: &[u64]) -> Result<Vec<Column>> {
    let names = &layout.columns;
    let is_empty_in_file = |key: &String| {
        let mut fields = names.iter().zip(last_empty);
        fields.any(|(name, line)| name.as_ref() == Some(key) && *line > layout.skip)
    };
    let new = |name: &String| Column {
        name: name.clone(),
        ..Column::default()
    };
    let mut columns: Vec<Column> = names.iter().flatten().map(new).collect();
    // A NULL in a primary key could become a new rowid, and so refer to an arbitrary parent.
    let sql = format!(
        "SELECT c.name, upper(c.type), k.id NOT NULL AND NOT c.[notnull] AND NOT c.pk, \
            (SELECT foreign_keys FROM pragma_foreign_keys), ifnull(k.[table], ''), \
            ifnull((SELECT name FROM pragma_table_info(k.[table]) \
                WHERE ifnull(name = k.[to] COLLATE NOCASE, pk = k.seq + 1)), '') \
         FROM pragma_table_info({0}) AS c LEFT JOIN pragma_foreign_key_list({0}) AS k ON k.[from] = c.name",
        quoted_text(table)
    );
    for row in text_rows(session, &sql)? {
        let [name, declared, is_optional, is_enforced, parent, key] = row.as_slice() else {
            continue;
        };
        let Some(column) = columns.iter_mut().find(|it| it.name == *name) else {
            continue;
        };
        column.holds_numbers = is_numeric(declared);
        let is_own = is_enforced == "1" && parent.eq_ignore_ascii_case(table);
        column.refers_to_own_table |= is_own;
        if is_optional == "1" {
            let is_in_file = is_own && is_empty_in_file(key);
            column.has_empty_parent |= is_in_file;
            let is_refused =
                is_enforced == "1" && !key.is_empty() && !is_in_file && !has_empty_key(session, parent, key)?;
            column.empty = column
                .empty
                .max(if is_refused { Empty::Null } else { Empty::NullIfRefused });
        }
    }
    Ok(columns)
}

fn has_empty_key(session: &Session, parent: &str, key: &str) -> Result<bool> {
    let [parent, key] = [parent, key].map(quoted_identifier);
    Ok(!text_rows(session, &format!("SELECT 1 FROM {parent} WHERE {key} = '' LIMIT 1"))?.is_empty())
}

/// SQLite's affinity would not do: it is also numeric for DATE, UUID or POINT, whose values are texts.
fn is_numeric(declared: &str) -> bool {
    let has = |parts: &[&str]| parts.iter().any(|part| declared.contains(part));
    has(&["INT", "REAL", "FLOA", "DOUB", "NUM", "DEC", "MONEY"]) && !has(&["POINT", "INTERVAL", "ENUM", "CHAR", "TEXT"])
}

/// Returns true if SQLite converts the text to a number. Unlike Rust, it does not know "inf" and "nan".
fn is_number(value: &str) -> bool {
    let value = value.trim_matches([' ', '\t', '\n', '\x0b', '\x0c', '\r']);
    value.parse::<f64>().is_ok() && value.bytes().any(|byte| byte.is_ascii_digit())
}

impl Column {
    /// Records a value that the table has accepted.
    pub(super) fn note(&mut self, line: u64, value: &str) {
        if self.holds_numbers && !is_number(value) {
            let first = || Texts {
                first: value.chars().take(40).collect(),
                line,
                count: 0,
            };
            self.texts[usize::from(value.is_empty())]
                .get_or_insert_with(first)
                .count += 1;
        }
    }

    /// Records an empty field that was stored as NULL.
    pub(super) fn note_null(&mut self, line: u64) {
        let (first, count) = self.nulls.get_or_insert((line, 0));
        (*first, *count) = (line.min(*first), *count + 1);
    }

    /// Warns of the values that were stored as NULL or as text.
    pub(super) fn report(&self, path: &str) {
        let name = quoted_identifier(&self.name);
        if let Some((line, count)) = self.nulls {
            warn(&format!(
                "{path}:{line}: the empty reference in column {name} was stored as NULL; such values: {count}"
            ));
        }
        for Texts { first, line, count } in self.texts.iter().flatten() {
            let (wrong, remedy) = match first.is_empty() {
                true => ("averages", format!("SET {name} = NULL WHERE {name} = ''")),
                false => ("sums", format!("WHERE typeof({name}) = 'text'")),
            };
            warn(&format!(
                "{path}:{line}: \"{first}\" in column {name} is not a number and was stored as text, so {wrong} will be wrong; \
                 such values: {count}. What to do: correct them with UPDATE ... {remedy}"
            ));
        }
    }
}
