//! Reads the first words of a statement.

use dqlitepy_common::sql::{Class, Tokens, content, first};
use memchr::memchr2_iter;

const ROW_VERBS: [&str; 7] = ["SELECT", "INSERT", "UPDATE", "DELETE", "REPLACE", "WITH", "VALUES"];
pub(super) const TRANSACTION_VERBS: [&str; 6] = ["BEGIN", "COMMIT", "END", "ROLLBACK", "SAVEPOINT", "RELEASE"];

/// The maximum number of bytes that `works_on_rows` reads.
pub(crate) const LONGEST_ROW_VERB: usize = "REPLACE".len();

/// Returns true if the text begins with a keyword that reads or changes rows (`ROW_VERBS`). Leading whitespace is not skipped.
#[inline(always)]
pub(crate) fn works_on_rows(sql: &[u8]) -> bool {
    ROW_VERBS.iter().any(|verb| has_verb(sql, verb))
}

/// Returns true if the statement begins or ends a transaction or a savepoint.
pub(crate) fn controls_transaction(sql: &[u8]) -> bool {
    transaction_verb(from_verb(sql)).is_some()
}

/// Returns true for BEGIN IMMEDIATE in any spelling.
pub(crate) fn begins_immediate(sql: &[u8]) -> bool {
    let mut words = Tokens::new(from_verb(sql));
    ["BEGIN", "IMMEDIATE"]
        .into_iter()
        .all(|word| words.next().is_some_and(|it| it.is(word)))
}

/// Returns the index of the text's first word in `TRANSACTION_VERBS`. Leading whitespace is not skipped.
pub(super) fn transaction_verb(sql: &[u8]) -> Option<usize> {
    TRANSACTION_VERBS.iter().position(|verb| has_verb(sql, verb))
}

/// Returns true if the statement is a write that returns no value which was in the database before. An INSERT can reach such values
/// only through a SELECT, `IN table` or an upsert.
pub(crate) fn is_blind_write(sql: &[u8], has_columns: bool) -> bool {
    let sql = from_verb(sql);
    let inserts = has_verb(sql, "INSERT") || has_verb(sql, "REPLACE");
    match has_columns {
        true => inserts && !Tokens::new(sql).any(|it| it.is("SELECT") || it.is("IN") || it.is("CONFLICT")),
        false => inserts || has_verb(sql, "UPDATE") || has_verb(sql, "DELETE"),
    }
}

/// Returns true if the first word of `sql` is `word`, ignoring case.
pub(crate) fn begins_with(sql: &[u8], word: &[u8]) -> bool {
    verb(sql).eq_ignore_ascii_case(word)
}

/// Returns true if the statement is `PRAGMA name`, with or without a schema prefix.
#[inline(always)]
pub(crate) fn is_pragma(sql: &[u8], name: &[u8]) -> bool {
    matches!(from_verb(sql), [b'p' | b'P', ..])
        && pragma_name(sql).is_some_and(|it| {
            content(it)
                .map(|b| b.to_ascii_lowercase())
                .eq(name.iter().map(u8::to_ascii_lowercase))
        })
}

/// Like `is_pragma`, for several names.
pub(super) fn is_one_of_pragmas(sql: &[u8], names: &[&str]) -> bool {
    pragma_name(sql).is_some_and(|it| names.iter().any(|name| it.eq_ignore_ascii_case(name.as_bytes())))
}

#[cold]
fn pragma_name(sql: &[u8]) -> Option<&[u8]> {
    let mut tokens = Tokens::new(from_verb(sql));
    tokens.next().filter(|verb| verb.is("PRAGMA"))?;
    let name = tokens.next()?;
    let is_schema = tokens.next().is_some_and(|next| next.class == Class::Dot);
    Some(if is_schema { tokens.next()?.text } else { name.text })
}

/// Returns true if the statement may be an ALTER TABLE that adds a column using REGEXP.
pub(crate) fn alters_with_regexp(sql: &[u8]) -> bool {
    begins_with(sql, b"ALTER") && contains(sql, "regexp")
}

/// A faster `has_prefix` for a `verb` of capital letters.
#[inline]
fn has_verb(sql: &[u8], verb: &str) -> bool {
    sql.len() >= verb.len() && verb.bytes().zip(sql).all(|(letter, byte)| letter == byte & !0x20)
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

/// Skips the blanks and empty statements before the first keyword.
#[inline]
pub(crate) fn from_verb(mut sql: &[u8]) -> &[u8] {
    // Most callers need only the first letter, so the keyword is not scanned.
    while !sql.first().is_some_and(u8::is_ascii_alphabetic)
        && let Some((Class::Blank | Class::Semicolon, length)) = first(sql)
    {
        sql = &sql[length..];
    }
    sql
}

fn verb(sql: &[u8]) -> &[u8] {
    let sql = from_verb(sql);
    first(sql).map_or(sql, |(_, length)| &sql[..length])
}
