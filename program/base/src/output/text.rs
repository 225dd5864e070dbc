//! Escapes untrusted text, so that it stays text on a terminal and one literal in SQL.

use std::borrow::Cow;

use dqlitepy_common::sql::{quoted_identifier, quoted_text};
use unicode_width::UnicodeWidthChar;

/// Returns true for characters that could mislead a terminal or a reader: control characters and those that change the
/// direction of writing.
fn is_unsafe(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}')
}

/// Appends a visible form of such a character: `^[` for escape, `<U+009B>` for what has no letter.
fn push_visible(c: char, into: &mut String) {
    match u32::from(c) {
        code @ 0..=0x1f => {
            into.push('^');
            into.push(char::from(b'@' + code as u8));
        }
        0x7f => into.push_str("^?"),
        code => into.push_str(&format!("<U+{code:04X}>")),
    }
}

/// Makes unsafe characters visible. Line ends and tabs stay.
pub fn for_terminal(text: &str) -> Cow<'_, str> {
    let keep = |c: char| !is_unsafe(c) || c == '\n' || c == '\t';
    if text.chars().all(keep) {
        return Cow::Borrowed(text);
    }
    let mut safe = String::with_capacity(text.len() + 8);
    let mut rest = text.chars().peekable();
    while let Some(c) = rest.next() {
        match c {
            '\r' if rest.peek() == Some(&'\n') => {}
            c if keep(c) => safe.push(c),
            c => push_visible(c, &mut safe),
        }
    }
    Cow::Owned(safe)
}

/// Columns that a text takes on a terminal.
pub(super) fn width(text: &str) -> usize {
    text.chars().map(|c| c.width().unwrap_or(0)).sum()
}

/// The lines of a cell, none wider than `most` (0: any width), with tabs as blanks.
pub(super) fn lines(text: &str, most: usize) -> Vec<String> {
    let mut lines = Vec::new();
    for line in for_terminal(text).split('\n') {
        let (mut current, mut columns) = (String::new(), 0);
        for c in line.chars() {
            let wide = if c == '\t' {
                8 - columns % 8
            } else {
                c.width().unwrap_or(0)
            };
            if most > 0 && columns > 0 && columns + wide > most {
                lines.push(std::mem::take(&mut current));
                columns = 0;
            }
            if c == '\t' {
                let blanks = if most > 0 { wide.min(most - columns) } else { wide };
                current.push_str(&" ".repeat(blanks));
                columns += blanks;
            } else {
                current.push(c);
                columns += wide;
            }
        }
        lines.push(current);
    }
    if lines.len() > 1 && lines.last().is_some_and(String::is_empty) {
        lines.pop();
    }
    lines
}

/// Returns an SQL expression for exactly this text.
pub(super) fn literal(text: &[u8]) -> Vec<u8> {
    literal_without(text, &[NUL])
}

/// Like `literal`, on one line, as sqlite3 writes it in INSERT statements.
pub(super) fn one_line_literal(text: &[u8]) -> Vec<u8> {
    literal_without(text, &[('\n', ["\\n", "\\012"]), ('\r', ["\\r", "\\015"]), NUL])
}

/// A character, and the names that can stand for it in a literal.
type Escape = (char, [&'static str; 2]);
const NUL: Escape = ('\0', ["\\000", "\\x00"]);

/// The escaped characters are put in by replace(). Text that is not UTF-8 is written in hex, so that editors do not damage it.
fn literal_without(bytes: &[u8], escapes: &[Escape]) -> Vec<u8> {
    let Ok(text) = str::from_utf8(bytes) else {
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        return format!("CAST(X'{hex}' AS TEXT)").into_bytes();
    };
    let mut quoted = quoted_text(text);
    let used = escapes.iter().filter(|(c, _)| text.contains(*c));
    let calls: Vec<(char, String)> = used.map(|(c, names)| (*c, unused(bytes, *names))).collect();
    for (c, name) in calls {
        quoted = format!("replace({},'{name}',char({}))", quoted.replace(c, &name), u32::from(c));
    }
    quoted.into_bytes()
}

/// A name that does not occur in the text.
fn unused(text: &[u8], names: [&str; 2]) -> String {
    let occurs = |name: &str| text.windows(name.len()).any(|part| part == name.as_bytes());
    if let Some(free) = names.into_iter().find(|name| !occurs(name)) {
        return free.to_owned();
    }
    let mut numbered = (0_u64..).map(|n| format!("({}{n})", names[0]));
    numbered.find(|name| !occurs(name)).unwrap_or_default()
}

/// An identifier, in quotes where SQL needs them.
pub fn identifier(name: &str) -> String {
    let plain = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        && !KEYWORDS.contains(&name.to_ascii_uppercase().as_str());
    if plain {
        return name.to_owned();
    }
    quoted_identifier(name)
}

/// The keywords of SQLite (https://sqlite.org/lang_keywords.html).
const KEYWORDS: [&str; 147] = [
    "ABORT",
    "ACTION",
    "ADD",
    "AFTER",
    "ALL",
    "ALTER",
    "ALWAYS",
    "ANALYZE",
    "AND",
    "AS",
    "ASC",
    "ATTACH",
    "AUTOINCREMENT",
    "BEFORE",
    "BEGIN",
    "BETWEEN",
    "BY",
    "CASCADE",
    "CASE",
    "CAST",
    "CHECK",
    "COLLATE",
    "COLUMN",
    "COMMIT",
    "CONFLICT",
    "CONSTRAINT",
    "CREATE",
    "CROSS",
    "CURRENT",
    "CURRENT_DATE",
    "CURRENT_TIME",
    "CURRENT_TIMESTAMP",
    "DATABASE",
    "DEFAULT",
    "DEFERRABLE",
    "DEFERRED",
    "DELETE",
    "DESC",
    "DETACH",
    "DISTINCT",
    "DO",
    "DROP",
    "EACH",
    "ELSE",
    "END",
    "ESCAPE",
    "EXCEPT",
    "EXCLUDE",
    "EXCLUSIVE",
    "EXISTS",
    "EXPLAIN",
    "FAIL",
    "FILTER",
    "FIRST",
    "FOLLOWING",
    "FOR",
    "FOREIGN",
    "FROM",
    "FULL",
    "GENERATED",
    "GLOB",
    "GROUP",
    "GROUPS",
    "HAVING",
    "IF",
    "IGNORE",
    "IMMEDIATE",
    "IN",
    "INDEX",
    "INDEXED",
    "INITIALLY",
    "INNER",
    "INSERT",
    "INSTEAD",
    "INTERSECT",
    "INTO",
    "IS",
    "ISNULL",
    "JOIN",
    "KEY",
    "LAST",
    "LEFT",
    "LIKE",
    "LIMIT",
    "MATCH",
    "MATERIALIZED",
    "NATURAL",
    "NO",
    "NOT",
    "NOTHING",
    "NOTNULL",
    "NULL",
    "NULLS",
    "OF",
    "OFFSET",
    "ON",
    "OR",
    "ORDER",
    "OTHERS",
    "OUTER",
    "OVER",
    "PARTITION",
    "PLAN",
    "PRAGMA",
    "PRECEDING",
    "PRIMARY",
    "QUERY",
    "RAISE",
    "RANGE",
    "RECURSIVE",
    "REFERENCES",
    "REGEXP",
    "REINDEX",
    "RELEASE",
    "RENAME",
    "REPLACE",
    "RESTRICT",
    "RETURNING",
    "RIGHT",
    "ROLLBACK",
    "ROW",
    "ROWS",
    "SAVEPOINT",
    "SELECT",
    "SET",
    "TABLE",
    "TEMP",
    "TEMPORARY",
    "THEN",
    "TIES",
    "TO",
    "TRANSACTION",
    "TRIGGER",
    "UNBOUNDED",
    "UNION",
    "UNIQUE",
    "UPDATE",
    "USING",
    "VACUUM",
    "VALUES",
    "VIEW",
    "VIRTUAL",
    "WHEN",
    "WHERE",
    "WINDOW",
    "WITH",
    "WITHOUT",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_become_text() {
        assert_eq!(
            for_terminal("a\x1b[31mb\u{9b}c\u{202e}d\x7f\re"),
            "a^[[31mb<U+009B>c<U+202E>d^?^Me"
        );
        assert_eq!(for_terminal("two\r\nlines\tü"), "two\nlines\tü");
    }

    #[test]
    fn cells_are_cut_where_a_wide_character_no_longer_fits() {
        assert_eq!(width("日本x"), 5);
        assert_eq!(lines("日本x", 3), ["日", "本x"]);
        assert_eq!(lines("a\tb\nc", 0), ["a       b", "c"]);
        assert_eq!(lines("", 0), [""]);
    }

    #[test]
    fn a_literal_reads_back_as_the_text() {
        assert_eq!(one_line_literal(b"it's"), b"'it''s'");
        assert_eq!(one_line_literal(b"a\nb"), br"replace('a\nb','\n',char(10))");
        assert_eq!(one_line_literal(b"\\n\n"), br"replace('\n\012','\012',char(10))");
        assert_eq!(literal(b"a\0\n"), b"replace('a\\000\n','\\000',char(0))");
        assert_eq!(literal(b"f\xfc"), b"CAST(X'66fc' AS TEXT)");
        assert_eq!(identifier("odd name"), "\"odd name\"");
        assert_eq!(identifier("order"), "\"order\"");
        assert_eq!(identifier("orders"), "orders");
    }
}
