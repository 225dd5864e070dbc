//! Removes the literals from SQL text, so that it can be logged without leaking data. Many programs write values into the SQL
//! instead of binding them.
//!
//! SQLite takes a word in double quotes for a string if no column has that name. ORMs quote every name in the same way.

use dqlitepy_common::sql::{Class, Token, Tokens, pieces};

/// Says whether SQLite's compiler took the text between two double quotes for a string.
pub(crate) type IsString<'a> = &'a dyn Fn(&[u8]) -> bool;

const ROW_VERBS: [&str; 7] = ["SELECT", "INSERT", "UPDATE", "DELETE", "REPLACE", "WITH", "VALUES"];
const SCHEMA_VERBS: [&str; 5] = ["CREATE", "ALTER", "DROP", "ANALYZE", "REINDEX"];
/// In a statement on the schema, these words begin a clause that may have values.
const VALUE_CLAUSES: [&str; 7] = ["AS", "WHERE", "CHECK", "DEFAULT", "BEGIN", "WHEN", "USING"];

/// Returns `sql` as `mask` writes it, for a statement whose compiled form is not at hand.
pub(super) fn without_literals(sql: &str) -> String {
    let mut out = String::new();
    mask(sql.as_bytes(), false, None, &mut out);
    out
}

/// Replaces `out` with `sql` on one line, without comments, and with `?` for each string, blob and number. Accepts truncated SQL too.
///
/// Where the compiler has not decided, a word in double quotes stays only in a place that must have a name.
pub(super) fn mask(sql: &[u8], is_cut: bool, is_string: Option<IsString<'_>>, out: &mut String) {
    out.clear();
    let verb = Tokens::new(sql).find(|token| token.class != Class::Semicolon);
    let has_verb = |verbs: &[&str]| verb.is_some_and(|verb| verbs.iter().any(|it| verb.is(it)));
    let (works_on_rows, works_on_schema) = (has_verb(&ROW_VERBS), has_verb(&SCHEMA_VERBS));
    let is_string =
        is_string.filter(|_| works_on_rows && sql.contains(&b'"') && !has_false_term(sql) && !has_unused_table(sql));
    // SQLite compiles DO UPDATE only if the conflict is possible.
    let mut is_in_upsert = false;
    let (mut at, mut before, mut definition) = (0, [&b""[..]; 2], Definition::default());
    for (class, text) in pieces(sql) {
        at += text.len();
        let is_name = || match text {
            // A truncated string can end with a quote too.
            _ if is_cut && at == sql.len() => false,
            [b'"', word @ .., b'"'] if works_on_rows => match is_string.filter(|_| !is_in_upsert) {
                Some(is_string) => !is_string(word),
                None => must_be_name(before, &sql[at..]),
            },
            [b'"', .., b'"'] => works_on_schema && definition.has_only_names(),
            _ => !text.starts_with(b"\""),
        };
        match class {
            Class::String | Class::Blob | Class::Number => out.push('?'),
            Class::Quoted if !is_name() => out.push('?'),
            Class::Blank => push(out, ' '),
            _ if text.iter().all(u8::is_ascii_graphic) => out.push_str(str::from_utf8(text).unwrap_or_default()),
            _ => {
                for chunk in text.utf8_chunks() {
                    chunk.valid().chars().for_each(|c| push(out, c));
                    out.extend(chunk.invalid().first().map(|_| char::REPLACEMENT_CHARACTER));
                }
            }
        }
        if class != Class::Blank {
            before = [before[1], text];
            if is_string.is_some() && is_one_of(text, &["DO", "RETURNING"]) {
                is_in_upsert = is_one_of(text, &["DO"]);
            }
            if works_on_schema {
                definition.pass(class, text);
            }
        }
    }
    out.truncate(out.trim_end_matches([' ', ';']).len());
    if is_cut {
        out.push_str("...");
    }
}

fn is_one_of(text: &[u8], words: &[&str]) -> bool {
    words.iter().any(|word| text.eq_ignore_ascii_case(word.as_bytes()))
}

/// Returns true if only a name can stand between these two tokens and the rest of a statement.
fn must_be_name([first, second]: [&[u8]; 2], rest: &[u8]) -> bool {
    let next = Tokens::new(rest).next().map_or(&b""[..], |token| token.text);
    next == b"."
        || (next == b"=" && second == b",")
        || (is_one_of(second, &[".", "FROM", "JOIN", "INTO", "UPDATE", "SET", "AS"])
            && !is_one_of(first, &["DISTINCT"]))
}

/// Returns true if WITH defines a table whose name occurs only once. SQLite does not compile its query.
fn has_unused_table(sql: &[u8]) -> bool {
    let (mut before, mut has_with) = ([&b""[..]; 2], false);
    Tokens::new(sql).any(|token| {
        let [first, second] = before;
        before = [second, token.text];
        has_with |= token.is("WITH");
        let name = match has_with {
            true if is_one_of(first, &["WITH", "RECURSIVE"]) && !is_one_of(second, &["RECURSIVE"]) => second,
            true if first == b"," && token.is("AS") && sql[token.end()..].trim_ascii_start().starts_with(b"(") => {
                second
            }
            _ => return false,
        };
        Tokens::new(sql).filter(|it| it.text.eq_ignore_ascii_case(name)).count() == 1
    })
}

/// Returns true for `IN ()` and for a term `0` or `FALSE`. The parser drops the terms around them before it looks up any name.
fn has_false_term(sql: &[u8]) -> bool {
    let mut before = [&b""[..]; 2];
    Tokens::new(sql).any(|Token { text, .. }| {
        let [first, second] = before;
        before = [second, text];
        (is_one_of(first, &["IN"]) && second == b"(" && text == b")")
            || (is_one_of(text, &["0", "FALSE"]) && is_one_of(second, &["WHERE", "ON", "HAVING", "AND", "OR"]))
    })
}

/// The position in a statement on the schema, whose expressions SQLite may store without compiling them.
#[derive(Default)]
struct Definition {
    depth: usize,
    /// An index may have expressions in its list of columns.
    is_index: bool,
    /// The depth at which a clause with values has begun. In a list of columns, the next comma ends the clause.
    values: Option<usize>,
}

impl Definition {
    fn has_only_names(&self) -> bool {
        self.values.is_none() && !(self.is_index && self.depth > 1)
    }

    fn pass(&mut self, class: Class, text: &[u8]) {
        match class {
            Class::Open => self.depth += 1,
            Class::Close => self.depth = self.depth.saturating_sub(1),
            _ if text == b"," && self.depth == 1 && self.values == Some(1) => self.values = None,
            // An operator belongs to an expression of an index.
            Class::Other if text != b"," => self.values = self.values.or(Some(self.depth.min(1))),
            Class::Word if is_one_of(text, &["INDEX"]) => self.is_index = true,
            Class::Word if is_one_of(text, &VALUE_CLAUSES) => self.values = self.values.or(Some(self.depth.min(1))),
            _ => {}
        }
    }
}

/// Appends a character, and turns each run of whitespace and control characters into one space.
fn push(out: &mut String, c: char) {
    if !(c.is_whitespace() || c.is_control()) {
        out.push(c);
    } else if !out.is_empty() && !out.ends_with(' ') {
        out.push(' ');
    }
}
