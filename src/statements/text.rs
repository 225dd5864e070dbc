//! Reads the first words of a statement.
//!
//! These functions run several times for each statement, on bytes that need not be UTF-8. So they do not use the `db` module's
//! tokenizer, which needs a `str` and scans all of it.

use memchr::{memchr, memchr2_iter, memmem};

const ROW_VERBS: [&str; 7] = ["SELECT", "INSERT", "UPDATE", "DELETE", "REPLACE", "WITH", "VALUES"];
const TRANSACTION_VERBS: [&str; 6] = ["BEGIN", "COMMIT", "END", "ROLLBACK", "SAVEPOINT", "RELEASE"];

/// The maximum number of bytes that `works_on_rows` reads.
pub(crate) const LONGEST_ROW_VERB: usize = "REPLACE".len();

/// Returns true if the text begins with a keyword that reads or changes rows (`ROW_VERBS`). Leading whitespace is not skipped.
pub(crate) fn works_on_rows(sql: &[u8]) -> bool {
    ROW_VERBS.iter().any(|verb| has_prefix(sql, verb))
}

/// Returns true if the statement may change how other statements compile. That is assumed for all statements except those that
/// read or change rows and those that control transactions.
pub(super) fn may_change_programs(sql: &[u8]) -> bool {
    let sql = skip_spaces(sql);
    !works_on_rows(sql) && !TRANSACTION_VERBS.iter().any(|verb| has_prefix(sql, verb))
}

/// Returns true if the statement may create a temporary object or attach a database: it contains "temp" or "attach" and is not a
/// PRAGMA.
pub(super) fn may_create_own_objects(sql: &[u8]) -> bool {
    !has_prefix(skip_spaces(sql), "PRAGMA") && (contains(sql, "temp") || contains(sql, "attach"))
}

/// Returns true if the first word of `sql` is `word`, ignoring case.
pub(crate) fn begins_with(sql: &[u8], word: &[u8]) -> bool {
    split_name(sql).0.eq_ignore_ascii_case(word)
}

/// Returns true if the statement is `PRAGMA name`, with or without a schema prefix.
pub(crate) fn is_pragma(sql: &[u8], name: &[u8]) -> bool {
    let sql = skip_blanks(sql);
    if !matches!(sql, [b'p' | b'P', ..]) {
        return false;
    }
    let (verb, rest) = split_name(sql);
    let (first, rest) = split_name(rest);
    let pragma = skip_blanks(rest)
        .strip_prefix(b".")
        .map_or(first, |rest| split_name(rest).0);
    verb.eq_ignore_ascii_case(b"PRAGMA") && pragma.eq_ignore_ascii_case(name)
}

/// Returns true if the statement may be uninterruptible, because it may do all its work in one SQLite VM instruction. That is
/// assumed for a DELETE without WHERE, and for anything other than a query or a row change, such as a PRAGMA or a schema change.
pub(crate) fn is_one_step(sql: &[u8]) -> bool {
    let verb = split_name(sql).0;
    if verb.eq_ignore_ascii_case(b"DELETE") {
        return !contains(sql, "WHERE");
    }
    !ROW_VERBS
        .iter()
        .any(|known| verb.eq_ignore_ascii_case(known.as_bytes()))
}

/// Returns true if the statement may be an ALTER TABLE that adds a column using REGEXP.
pub(crate) fn alters_with_regexp(sql: &[u8]) -> bool {
    begins_with(sql, b"ALTER") && contains(sql, "regexp")
}

pub(super) fn has_prefix(text: &[u8], word: &str) -> bool {
    text.get(..word.len())
        .is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
}

fn contains(text: &[u8], word: &str) -> bool {
    word.bytes().next().is_none_or(|first| {
        memchr2_iter(first.to_ascii_lowercase(), first.to_ascii_uppercase(), text)
            .any(|at| has_prefix(&text[at..], word))
    })
}

/// Splits `text` after the longest prefix whose bytes all satisfy `passes`.
pub(super) fn split_while(text: &[u8], passes: impl Fn(u8) -> bool) -> (&[u8], &[u8]) {
    text.split_at(text.iter().position(|&byte| !passes(byte)).unwrap_or(text.len()))
}

pub(super) fn skip_spaces(sql: &[u8]) -> &[u8] {
    split_while(sql, |byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n')).1
}

/// Skips what SQLite allows between words and before a statement, including comments and byte order marks.
fn skip_blanks(mut sql: &[u8]) -> &[u8] {
    loop {
        let after = match sql {
            [b' ' | b'\t'..=b'\r' | b';', rest @ ..] | [0xef, 0xbb, 0xbf, rest @ ..] => Some(rest),
            [b'-', b'-', rest @ ..] => memchr(b'\n', rest).map(|end| &rest[end + 1..]),
            [b'/', b'*', rest @ ..] => memmem::find(rest, b"*/").map(|end| &rest[end + 2..]),
            _ => None,
        };
        let Some(after) = after else { return sql };
        sql = after;
    }
}

/// Returns the first keyword or identifier without its quotes, and the text after it. Escaped quotes are not handled, because no
/// name that callers look for contains one.
fn split_name(sql: &[u8]) -> (&[u8], &[u8]) {
    let (closing, rest) = match skip_blanks(sql) {
        [quote @ (b'"' | b'\'' | b'`'), rest @ ..] => (*quote, rest),
        [b'[', rest @ ..] => (b']', rest),
        bare => return split_while(bare, |byte| is_word(byte) || byte == b'$'),
    };
    let (name, rest) = split_while(rest, |byte| byte != closing);
    (name, rest.get(1..).unwrap_or_default())
}

pub(super) fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte >= 0x80
}
