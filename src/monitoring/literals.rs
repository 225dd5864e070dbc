//! Removes the literals from SQL text, so that it can be logged without leaking data. Many programs write values into the SQL
//! instead of binding them.
//!
//! SQLite takes a word in double quotes for a string if no column has that name. ORMs quote every name in the same way. SQLite
//! never looks at some clauses, such as the terms beside `AND 0`, so such a word stays only with a proof that it is a name.
//! In a few places, SQLite takes any name for a string, even without quotes.

use dqlitepy_common::sql::{Class, Tokens, pieces};

/// What SQLite knows about a word in double quotes, after it has compiled the statement.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Meaning {
    String,
    /// The word is not among the statement's strings, and a table or a column has this name.
    InSchema,
    Unknown,
}

/// Returns the meaning of a token, which is passed with both its quotes.
pub(crate) type LookUp<'a> = &'a dyn Fn(&[u8]) -> Meaning;

const ROW_VERBS: [&str; 7] = ["SELECT", "INSERT", "UPDATE", "DELETE", "REPLACE", "WITH", "VALUES"];
const SCHEMA_VERBS: [&str; 5] = ["CREATE", "ALTER", "DROP", "ANALYZE", "REINDEX"];
/// In a statement on the schema, these words begin a clause that may have values.
const VALUE_CLAUSES: [&str; 7] = ["AS", "WHERE", "CHECK", "DEFAULT", "BEGIN", "WHEN", "USING"];
/// The words that are no strings after DEFAULT.
const DEFAULT_KEYWORDS: [&str; 7] = [
    "NULL",
    "TRUE",
    "FALSE",
    "CURRENT_TIME",
    "CURRENT_DATE",
    "CURRENT_TIMESTAMP",
    "VALUES",
];

/// Returns `sql` as `mask` writes it, for a statement whose compiled form is not at hand.
pub(super) fn without_literals(sql: &str) -> String {
    let mut out = String::new();
    mask(sql.as_bytes(), false, None, &mut out);
    out
}

/// Replaces `out` with `sql` on one line, without comments, and with `?` for each string, blob and number. Accepts truncated SQL too.
pub(super) fn mask(sql: &[u8], is_cut: bool, look_up: Option<LookUp<'_>>, out: &mut String) {
    out.clear();
    let verb = Tokens::new(sql).find(|token| token.class != Class::Semicolon);
    let has_verb = |verbs: &[&str]| verb.is_some_and(|verb| verbs.iter().any(|it| verb.is(it)));
    let (works_on_rows, works_on_schema) = (has_verb(&ROW_VERBS), has_verb(&SCHEMA_VERBS));
    let (mut at, mut before, mut definition) = (0, [&b""[..]; 2], Definition::default());
    let mut arguments = Arguments::Undecided;
    for (class, text) in pieces(sql) {
        at += text.len();
        let is_name = || match text {
            // A truncated string can end with a quote too.
            _ if is_cut && at == sql.len() => false,
            [b'"', .., b'"'] if works_on_rows => {
                must_be_name(before, &sql[at..])
                    || look_up.is_some_and(|look_up| match look_up(text) {
                        Meaning::Unknown => is_name_elsewhere(sql, text),
                        meaning => meaning == Meaning::InSchema,
                    })
            }
            [b'"', .., b'"'] if works_on_schema => {
                definition.values.is_none()
                    || (definition.is_index && look_up.is_some_and(|look_up| look_up(text) == Meaning::InSchema))
            }
            _ => !text.starts_with(b"\""),
        };
        match class {
            Class::String | Class::Blob | Class::Number => out.push('?'),
            Class::Word | Class::Quoted if is_default(before, text) || arguments.has_string(before[1], text) => {
                out.push('?');
            }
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
            arguments.pass(class, text);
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

/// Returns true if the name is a column's default. A foreign key's SET DEFAULT has no value.
fn is_default([first, second]: [&[u8]; 2], name: &[u8]) -> bool {
    is_one_of(second, &["DEFAULT"]) && !is_one_of(first, &["SET"]) && !is_one_of(name, &DEFAULT_KEYWORDS)
}

/// The position in a statement whose arguments are strings, with or without quotes.
#[derive(Clone, Copy)]
enum Arguments {
    Undecided,
    None,
    PragmaName,
    PragmaValue,
    Attach,
    /// A virtual table's module gets its options as text.
    Module {
        is_in_value: bool,
    },
}

impl Arguments {
    fn pass(&mut self, class: Class, text: &[u8]) {
        *self = match *self {
            Self::Undecided
                if class == Class::Semicolon || is_one_of(text, &["EXPLAIN", "QUERY", "PLAN", "CREATE"]) =>
            {
                return;
            }
            Self::Undecided if is_one_of(text, &["PRAGMA"]) => Self::PragmaName,
            Self::Undecided if is_one_of(text, &["ATTACH"]) => Self::Attach,
            Self::Undecided if is_one_of(text, &["VIRTUAL"]) => Self::Module { is_in_value: false },
            Self::Undecided => Self::None,
            Self::PragmaName if matches!(text, b"=" | b"(") => Self::PragmaValue,
            Self::Module { .. } if matches!(text, b"=" | b",") => Self::Module {
                is_in_value: text == b"=",
            },
            _ => return,
        };
    }

    fn has_string(self, before: &[u8], name: &[u8]) -> bool {
        match self {
            Self::PragmaValue | Self::Module { is_in_value: true } => true,
            Self::Attach => !is_one_of(name, &["DATABASE", "AS", "KEY"]) && !is_one_of(before, &["AS"]),
            _ => false,
        }
    }
}

/// Returns true if only a name can stand between these two tokens and the rest of a statement.
fn must_be_name([first, second]: [&[u8]; 2], rest: &[u8]) -> bool {
    let next = Tokens::new(rest).next().map_or(&b""[..], |token| token.text);
    matches!(next, b"." | b"(")
        || (is_one_of(second, &[".", "FROM", "JOIN", "INTO", "UPDATE", "SET", "AS", "COLLATE"])
            && !is_one_of(first, &["DISTINCT"]))
}

/// Returns true if the word also stands in a place that must have a name, as an alias does.
fn is_name_elsewhere(sql: &[u8], word: &[u8]) -> bool {
    let mut before = [&b""[..]; 2];
    Tokens::new(sql).any(|token| {
        let is_name = token.text == word && must_be_name(before, &sql[token.end()..]);
        before = [before[1], token.text];
        is_name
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
    fn pass(&mut self, class: Class, text: &[u8]) {
        match class {
            Class::Open if self.is_index => self.values = Some(0),
            Class::Open => self.depth += 1,
            Class::Close => self.depth = self.depth.saturating_sub(1),
            _ if text == b"," && self.depth == 1 && self.values == Some(1) => self.values = None,
            Class::Word if is_one_of(text, &["INDEX"]) => self.is_index = true,
            Class::Word if is_one_of(text, &VALUE_CLAUSES) => {
                self.values = Some(self.depth.min(self.values.unwrap_or(1)));
            }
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
