//! Rewrites statements that contain a NUL or bytes that are not UTF-8, which SQLite accepts and the library does not send.

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::sql::{Class, pieces, unquoted};
use encoding_rs::WINDOWS_1252;

/// After these words SQLite takes '...' for a name, and an expression is a syntax error.
const BEFORE_NAME: [&str; 8] = ["AS", "EXISTS", "INDEX", "INTO", "JOIN", "TABLE", "UPDATE", "VIEW"];

/// Returns the statement in UTF-8. String literals keep their bytes; names and comments are read as Windows-1252.
pub(crate) fn to_utf8(sql: Vec<u8>) -> Result<String> {
    let sql = match String::from_utf8(sql) {
        Ok(text) if !text.contains('\0') => return Ok(text),
        Ok(text) => text.into_bytes(),
        Err(error) => error.into_bytes(),
    };
    let mut text = String::with_capacity(sql.len());
    let mut is_name = sql.starts_with(b".");
    for (class, bytes) in pieces(&sql) {
        let valid = str::from_utf8(bytes).ok().filter(|valid| !valid.contains('\0'));
        if let Some(valid) = valid {
            text.push_str(valid);
        } else if let Some(content) = (class == Class::String && !is_name).then(|| unquoted(bytes)).flatten() {
            let hex: String = content.iter().map(|byte| format!("{byte:02x}")).collect();
            // The plus removes the affinity, which a literal does not have either.
            text.push_str(&format!("(+CAST(X'{hex}' AS TEXT))"));
        } else if bytes.contains(&0) {
            return Err(Failure::new(
                "a NUL byte outside a string. What to do: check that this is a text file; .restore loads a SQLite file",
            ));
        } else {
            text.push_str(&WINDOWS_1252.decode_without_bom_handling(bytes).0);
        }
        if class != Class::Blank && !sql.starts_with(b".") {
            is_name = BEFORE_NAME
                .iter()
                .any(|word| word.as_bytes().eq_ignore_ascii_case(bytes));
        }
    }
    Ok(text)
}
