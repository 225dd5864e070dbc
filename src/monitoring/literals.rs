//! Removes the literals from SQL text, so that it can be logged without leaking data. Many programs write values into the SQL
//! instead of binding them.

use dqlitepy_common::sql::{Class, pieces};

/// Returns `sql` on one line, without comments, and with `?` for each string, blob and number. Accepts truncated SQL too.
pub(super) fn without_literals(sql: &str) -> String {
    let mut out = String::new();
    for (class, text) in pieces(sql.as_bytes()) {
        match class {
            Class::String | Class::Blob | Class::Number => out.push('?'),
            Class::Blank => push(&mut out, ' '),
            _ => String::from_utf8_lossy(text).chars().for_each(|c| push(&mut out, c)),
        }
    }
    out.trim().to_owned()
}

/// Appends a character, and turns each run of whitespace and control characters into one space.
fn push(out: &mut String, c: char) {
    if !(c.is_whitespace() || c.is_control()) {
        out.push(c);
    } else if !out.ends_with(' ') {
        out.push(' ');
    }
}
