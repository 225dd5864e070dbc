//! Refuses the queries whose rows can change without a commit, by their text and that of the views which they name.
//!
//! The node also reports a run that has read the clock. That check alone would accept `due < unixepoch()` as long as the table is
//! empty.

use std::collections::{HashMap, HashSet};

use dqlitepy_common::sql::{Class, Token, Tokens, content};

use crate::db::sql::value::Owned;
use crate::error::{Error, Result};

/// The CREATE VIEW statements, by the views' names in lower case.
pub(super) type Views = HashMap<String, String>;

const CLOCK_WORDS: [&str; 3] = ["current_date", "current_time", "current_timestamp"];
const RANDOM: [&str; 2] = ["random", "randomblob"];
const COUNTERS: [&str; 3] = ["changes", "last_insert_rowid", "total_changes"];
/// These read the clock if their time is missing, or is one of `NOW`. The number is the time's position.
const TIME_FUNCTIONS: [(&str, usize); 7] = [
    ("date", 0),
    ("datetime", 0),
    ("julianday", 0),
    ("strftime", 1),
    ("time", 0),
    ("timediff", 0),
    ("unixepoch", 0),
];
const NOW: [&str; 3] = ["now", "subsec", "subsecond"];

/// What decides a query's rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Basis {
    /// The content of the pages that it reads.
    Pages,
    /// Also the header of the database, such as its size.
    Database,
}

/// Fails if the query uses the clock, random numbers or the state of its connection.
pub(super) fn check(sql: &str, values: &[Owned], views: &Views) -> Result<Basis> {
    let (mut texts, mut seen, mut basis) = (vec![(None, sql)], HashSet::new(), Basis::Pages);
    while let Some((view, text)) = texts.pop() {
        let tokens: Vec<_> = Tokens::new(text).collect();
        // Skip a view's text up to AS, because its name and column list look like a function call.
        let first = view.and_then(|_| tokens.iter().position(|it| it.is("AS")));
        for at in first.unwrap_or(0)..tokens.len() {
            let name = name_of(&tokens[at]);
            if let Some(what) = unsteady(&name, &tokens, at, values) {
                let through = view.map(|it| format!(" through the view {it:?}")).unwrap_or_default();
                return Err(refusal(&format!("{what}{through}")));
            }
            if !may_name_table(&tokens[..at]) {
                continue;
            }
            if name.starts_with("pragma_") || name == "dbstat" {
                basis = Basis::Database;
            }
            if let Some((name, text)) = views.get_key_value(&name).filter(|(name, _)| seen.insert(*name)) {
                texts.push((Some(name), text));
            }
        }
    }
    Ok(basis)
}

pub(super) fn refusal(what: &str) -> Error {
    Error::invalid(format!(
        "the query cannot be watched: it uses {what}, so its rows would change without a commit. Pass the value as a parameter, \
         or apply that condition to the rows in your program"
    ))
}

fn name_of(token: &Token<&str>) -> String {
    match token.class {
        Class::Word | Class::Quoted | Class::String => {
            String::from_utf8_lossy(&content(token.text.as_bytes()).collect::<Vec<_>>()).to_ascii_lowercase()
        }
        _ => String::new(),
    }
}

/// Returns true if a table's name may follow these tokens. Commas and parentheses count only behind FROM or JOIN.
fn may_name_table(before: &[Token<&str>]) -> bool {
    let opens_list = |token: &Token<&str>| token.is("FROM") || token.is("JOIN");
    match before {
        [.., last] if opens_list(last) || last.is("IN") => true,
        [.., schema, dot] if dot.class == Class::Dot => name_of(schema) == "main",
        [.., last] if matches!(last.text, "," | "(") => {
            let mut depth = 0_usize;
            let mut outer = before.iter().enumerate().rev().filter(|(_, token)| {
                match token.class {
                    Class::Close => depth += 1,
                    Class::Open => depth = depth.saturating_sub(1),
                    _ => {}
                }
                depth == 0
            });
            // Only reserved words prove a clause. BY also follows INDEXED, and may be a name, like WITH.
            let is_clause = |&(at, token): &(usize, &Token<&str>)| {
                let defines_table =
                    || matches!(&before[at..], [_, _, word, open, ..] if word.is("AS") && open.class == Class::Open);
                opens_list(token)
                    || ["SELECT", "WHERE", "GROUP", "ORDER", "VALUES"]
                        .iter()
                        .any(|it| token.is(it))
                    || (token.is("WITH") && (at == 0 || defines_table()))
            };
            // Bound the search, so that long lists take linear time. If it finds no clause, assume that the name may be a table's.
            outer
                .by_ref()
                .take(1000)
                .find(is_clause)
                .is_none_or(|it| opens_list(it.1))
        }
        _ => false,
    }
}

/// Returns what the token at `at`, which has this `name`, uses beyond the database.
fn unsteady(name: &str, tokens: &[Token<&str>], at: usize, values: &[Owned]) -> Option<String> {
    let follows_dot = at > 0 && tokens[at - 1].class == Class::Dot;
    if tokens[at].class == Class::Word && CLOCK_WORDS.contains(&name) && !follows_dot {
        return Some(format!("the clock, in {}", name.to_ascii_uppercase()));
    }
    if matches!(name, "pragma_data_version" | "sqlite_stmt") && may_name_table(&tokens[..at]) {
        return Some(name.to_owned());
    }
    let time = TIME_FUNCTIONS.iter().find(|it| it.0 == name).map(|it| it.1);
    let is_unsteady = RANDOM.contains(&name)
        || COUNTERS.contains(&name)
        || CLOCK_WORDS.contains(&name)
        || name.starts_with("dqlitepy_");
    if (time.is_none() && !is_unsteady) || tokens.get(at + 1)?.class != Class::Open {
        return None;
    }
    let (arguments, end) = arguments(tokens, at + 2);
    // `WITH changes(a) AS (...)` defines a table, unlike `random() AS name`.
    if let [_, word, next, ..] = &tokens[end..]
        && word.is("AS")
        && (next.class == Class::Open || next.is("NOT") || next.is("MATERIALIZED"))
    {
        return None;
    }
    let Some(time) = time else {
        return Some(format!("{name}()"));
    };
    let is_now = |at: usize| match tokens[at].class {
        Class::String => NOW.contains(&name_of(&tokens[at]).as_str()),
        // SQLite takes this for a text unless a column has the name.
        Class::Quoted => tokens[at].text.eq_ignore_ascii_case("\"now\""),
        Class::Variable => matches!(
            values.get(parameter_index(&tokens[..=at])),
            Some(Owned::Text(text) | Owned::Blob(text)) if NOW.iter().any(|now| text.eq_ignore_ascii_case(now.as_bytes()))
        ),
        _ => false,
    };
    let mut times = arguments.iter().skip(time).take(if name == "timediff" { 2 } else { 1 });
    (arguments.len() <= time || times.any(|range| range.clone().any(is_now))).then(|| format!("the clock, in {name}()"))
}

/// Returns the positions of the arguments that begin at `start`, and of the parenthesis behind them or the end.
fn arguments(tokens: &[Token<&str>], mut start: usize) -> (Vec<std::ops::Range<usize>>, usize) {
    let (mut all, mut depth, mut end) = (Vec::new(), 0_usize, tokens.len());
    for (at, token) in tokens.iter().enumerate().skip(start) {
        match token.class {
            Class::Open => depth += 1,
            Class::Close if depth > 0 => depth -= 1,
            Class::Close => {
                end = at;
                break;
            }
            _ if depth == 0 && token.text == "," => all.push(std::mem::replace(&mut start, at + 1)..at),
            _ => {}
        }
    }
    let is_empty = tokens[start..end]
        .iter()
        .all(|it| it.text == "*" || it.is("ALL") || it.is("DISTINCT"));
    all.extend((!is_empty).then_some(start..end));
    (all, end)
}

/// Returns the index, from 0, that SQLite gives to the parameter with which `tokens` end.
fn parameter_index(tokens: &[Token<&str>]) -> usize {
    let (mut numbers, mut highest, mut number) = (HashMap::new(), 0_usize, 0);
    for token in tokens.iter().filter(|it| it.class == Class::Variable) {
        number = match token.text.strip_prefix('?') {
            Some(digits) => digits.parse().unwrap_or(highest.saturating_add(1)),
            None => *numbers.entry(token.text).or_insert(highest.saturating_add(1)),
        };
        highest = highest.max(number);
    }
    number.wrapping_sub(1)
}
