//! Recognizes the few statements that libSQL's clients need treated specially. No right depends on this module.

use std::borrow::Cow;
use std::collections::HashSet;

use dqlitepy_common::sql::{Class, Tokens, content};
use dqlitepy_hrana_requests::{Request, Sql};

use super::texts::Texts;

/// Replaces libSQL's `BEGIN [TRANSACTION] READONLY`. SQLite would take the last word for a name, and allow writes.
pub(super) fn translate(sql: &str) -> Cow<'_, str> {
    let (mut translated, mut copied) = (String::new(), 0);
    let (mut is_first, mut after_begin) = (true, None);
    for token in Tokens::new(sql) {
        if let Some(end) = after_begin.filter(|_| token.is("READONLY")) {
            translated.extend([&sql[copied..end], " READ ONLY"]);
            copied = token.end();
        }
        if !token.is("TRANSACTION") {
            after_begin = (is_first && token.is("BEGIN")).then(|| token.end());
        }
        is_first = token.class == Class::Semicolon;
    }
    match copied {
        0 => sql.into(),
        _ => (translated + &sql[copied..]).into(),
    }
}

/// Returns true if none of the requests can take the write lock. `texts` has the texts that earlier ones have stored.
pub(super) fn only_read(requests: &[Request], texts: Option<&Texts>) -> bool {
    all_texts(requests, texts, only_reads)
}

/// Returns true if one of the requests has a query, whose rows may be large.
pub(super) fn have_query(requests: &[Request], texts: Option<&Texts>) -> bool {
    let lacks_query = |sql: &str| !Tokens::new(sql).any(|it| it.is("SELECT") || it.is("VALUES"));
    !all_texts(requests, texts, lacks_query)
}

/// Returns true if `test` holds for all SQL that the requests run or store.
fn all_texts(requests: &[Request], texts: Option<&Texts>, test: fn(&str) -> bool) -> bool {
    // Thousands of steps may name one long text.
    let mut seen = HashSet::new();
    let mut passes = |sql: &Sql| match sql {
        Sql::Text(text) => test(text),
        Sql::Stored(id) => !seen.insert(*id) || texts.and_then(|it| it.get(sql)).is_none_or(test),
    };
    requests.iter().all(|request| match request {
        Request::Execute(statement) => passes(&statement.sql),
        Request::Batch(steps) => steps.iter().all(|it| passes(&it.stmt.sql)),
        Request::Sequence(sql) => passes(sql),
        Request::StoreSql(_, text) => test(text),
        Request::Describe(_) | Request::CloseSql(_) | Request::GetAutocommit | Request::Close => true,
    })
}

/// As in SQLite, statements that only control a transaction count as reads.
pub(super) fn only_reads(sql: &str) -> bool {
    const VERBS: [&str; 8] = [
        "SELECT",
        "WITH",
        "VALUES",
        "COMMIT",
        "END",
        "ROLLBACK",
        "SAVEPOINT",
        "RELEASE",
    ];
    let mut forbidden: Option<&[&str]> = None;
    Tokens::new(sql).all(|token| {
        let is_in = |words: &[&str]| words.iter().any(|it| token.is(it));
        forbidden = match forbidden {
            _ if token.class == Class::Semicolon => None,
            Some(words) => return !is_in(words),
            None if token.is("BEGIN") => Some(&["IMMEDIATE", "EXCLUSIVE"]),
            None if is_in(&VERBS) => Some(&["INTO", "UPDATE", "DELETE"]),
            None => return false,
        };
        true
    })
}

pub(super) fn is_explain(sql: &str) -> bool {
    Tokens::new(sql).next().is_some_and(|token| token.is("EXPLAIN"))
}

pub(super) fn is_deferred_begin(sql: &str) -> bool {
    let mut tokens = Tokens::new(sql);
    tokens.next().is_some_and(|token| token.is("BEGIN"))
        && tokens.all(|token| token.class == Class::Semicolon || token.is("DEFERRED") || token.is("TRANSACTION"))
}

/// Ignores long texts, because each step of a batch may name the same one after the request's time has ended.
pub(super) fn is_rollback(sql: &str) -> bool {
    let mut words = Tokens::new(sql).filter(|token| token.class != Class::Semicolon && !token.is("TRANSACTION"));
    sql.len() < 1000 && words.next().is_some_and(|token| token.is("ROLLBACK")) && words.next().is_none()
}

/// Returns true for a BEGIN that allows writes.
pub(super) fn is_begin(sql: &str) -> bool {
    let modes = [
        &["BEGIN"][..],
        &["BEGIN", "DEFERRED"],
        &["BEGIN", "IMMEDIATE"],
        &["BEGIN", "EXCLUSIVE"],
    ];
    modes.iter().any(|words| is_control(sql, words))
}

pub(super) fn is_commit(sql: &str) -> bool {
    is_control(sql, &["COMMIT"]) || is_control(sql, &["END"])
}

/// Returns true if `sql` has only these words, and perhaps TRANSACTION behind them.
fn is_control(sql: &str, words: &[&str]) -> bool {
    let mut tokens = Tokens::new(sql).peekable();
    let has_words = words.iter().all(|word| tokens.next().is_some_and(|it| it.is(word)));
    tokens.next_if(|it| it.is("TRANSACTION"));
    has_words && tokens.all(|it| it.class == Class::Semicolon)
}

pub(super) fn is_about_rows(sql: &str) -> bool {
    const VERBS: [&str; 7] = ["SELECT", "WITH", "VALUES", "INSERT", "REPLACE", "UPDATE", "DELETE"];
    Tokens::new(sql)
        .next()
        .is_some_and(|token| VERBS.iter().any(|it| token.is(it)))
}

pub(super) fn may_end_transaction(sql: &str) -> bool {
    let mut is_first = true;
    Tokens::new(sql).any(|token| {
        std::mem::replace(&mut is_first, token.class == Class::Semicolon)
            && ["COMMIT", "END", "RELEASE", "ROLLBACK"].iter().any(|it| token.is(it))
    })
}

/// Returns true if `PRAGMA foreign_keys` gets a value, and only PRAGMAs follow. `before` is the result for the preceding SQL.
pub(super) fn ends_with_foreign_keys(sql: &str, before: bool) -> bool {
    let (mut is_first, mut is_pragma, mut is_named, mut has_value) = (true, false, false, before);
    for token in Tokens::new(sql) {
        if token.class == Class::Semicolon {
            is_first = true;
        } else if is_first {
            (is_first, is_pragma, is_named) = (false, token.is("PRAGMA"), false);
            has_value &= is_pragma;
        } else if is_pragma {
            has_value |= is_named;
            is_named |= content(token.text.as_bytes())
                .map(|it| it.to_ascii_lowercase())
                .eq(*b"foreign_keys");
        }
    }
    has_value
}
