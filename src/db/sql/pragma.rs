//! Classifies a PRAGMA by its effect on the connection.

use std::time::Duration;

use dqlitepy_common::sql::{Class, REPEATABLE_PRAGMAS, STATELESS_PRAGMAS, Token};

use crate::db::sql::Name;

/// Returns true if the PRAGMA changes a setting of its connection.
pub(super) fn sets_connection<'a>(rest: impl Iterator<Item = Token<&'a str>>) -> bool {
    let mut name = Name("");
    for token in rest {
        match token.class {
            Class::Word | Class::Quoted | Class::String => name = Name(token.text),
            Class::Open => return !STATELESS_PRAGMAS.contains(&name.key().as_str()),
            Class::Other if token.text == "=" => return !STATELESS_PRAGMAS.contains(&name.key().as_str()),
            _ => {}
        }
    }
    false
}

/// Returns true if the PRAGMA only reports on the database, so that each copy gives the same answer.
pub(super) fn only_reports<'a>(mut rest: impl Iterator<Item = Token<&'a str>>) -> bool {
    const WITH_ARGUMENT: &str = "foreign_key_check foreign_key_list index_info index_list index_xinfo integrity_check quick_check \
        table_info table_list table_xinfo";
    const WITHOUT_ARGUMENT: &str = "application_id auto_vacuum collation_list compile_options encoding freelist_count function_list \
        module_list page_count page_size pragma_list schema_version user_version";
    let names = rest
        .by_ref()
        .take_while(|token| !matches!(token.text, "(" | "=" | "=="));
    let name = Name(names.last().map_or("", |token| token.text)).key();
    let is_in = |names: &str| names.split(' ').any(|it| it == name);
    is_in(WITH_ARGUMENT) || (rest.next().is_none() && is_in(WITHOUT_ARGUMENT))
}

/// How long a statement affects its connection.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::db) enum Lifetime {
    /// The statement's effect, such as a PRAGMA setting, lasts until the open transaction ends.
    Transaction,
    /// The statement's effect, such as a PRAGMA setting, lasts until the connection closes. A reconnect does not restore it.
    Connection,
    /// The effect lasts until the session ends, because the PRAGMA is run again after each reconnect. The string is the PRAGMA's
    /// name.
    Session(String),
}

/// Returns how long the setting made by a PRAGMA lasts. `rest` holds the tokens after the PRAGMA keyword.
pub(super) fn lifetime<'a>(rest: impl Iterator<Item = Token<&'a str>>, in_transaction: bool) -> Lifetime {
    let words = rest.take_while(|token| token.class != Class::Open && token.text != "=");
    let words: Vec<String> = words.map(|token| Name(token.text).key()).collect();
    match words.last().map_or("", String::as_str) {
        // SQLite ignores the first inside a transaction, and resets the second at its end.
        "foreign_keys" | "defer_foreign_keys" if in_transaction => Lifetime::Transaction,
        name if REPEATABLE_PRAGMAS.split(' ').any(|known| known == name) => Lifetime::Session(words.concat()),
        _ => Lifetime::Connection,
    }
}

/// Returns the value that a PRAGMA gives to the switch `name`, if any. As in SQLite, a value that is not understood means OFF.
pub(super) fn switch<'a>(name: &str, mut rest: impl Iterator<Item = Token<&'a str>>) -> Option<bool> {
    let names = rest
        .by_ref()
        .take_while(|token| !matches!(token.text, "(" | "=" | "=="));
    names.last().filter(|last| Name(last.text) == Name(name))?;
    let value = Name(rest.find(|token| !matches!(token.text, "=" | "+"))?.text).key();
    let (digits, radix) = value.strip_prefix("0x").map_or((&*value, 10), |digits| (digits, 16));
    let digits = digits.split(|it: char| !it.is_digit(radix)).next()?;
    Some(matches!(&*value, "on" | "yes" | "true") || i32::from_str_radix(digits, radix).is_ok_and(|it| it != 0))
}

/// A PRAGMA that the session emulates, because the server refuses it or its value must outlast a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::db) enum Setting {
    SetJournalMode,
    GetSynchronous,
    GetReadUncommitted,
    /// A PRAGMA that has no effect here and returns no rows, such as `synchronous = OFF`.
    Nothing,
    GetDataVersion,
    Checkpoint,
    /// `PRAGMA wal_autocheckpoint`: None reads the number of pages, and Some sets it.
    Autocheckpoint(Option<i32>),
    /// `PRAGMA busy_timeout`: None reads the timeout, and Some sets it.
    BusyTimeout(Option<Duration>),
}

/// The number of tokens in the longest emulated PRAGMA: `main . busy_timeout ( - 1 )`.
const MOST_TOKENS: usize = 7;

/// Parses an emulated PRAGMA: `[main.]name`, optionally followed by `= value` or `(value)`. Returns None for any other text,
/// which is sent to the leader unchanged.
pub(super) fn setting<'a>(rest: impl Iterator<Item = Token<&'a str>>) -> Option<Setting> {
    let words: Vec<&str> = rest.take(MOST_TOKENS + 1).map(|token| token.text).collect();
    let (name, rest) = match words.as_slice() {
        [schema, ".", name, rest @ ..] if Name(schema) == Name("main") => (name, rest),
        [name, rest @ ..] => (name, rest),
        [] => return None,
    };
    let value = match rest {
        [] => None,
        ["=", value @ ..] | ["(", value @ .., ")"] => match value {
            [value] | ["+", value] => Some(Name(value).key()),
            ["-", value] => Some(format!("-{value}")),
            _ => return None,
        },
        _ => return None,
    };
    let is_one_of = |value: &str, known: &str| known.split(' ').any(|word| word == value);
    match (Name(name).key().as_str(), value) {
        ("journal_mode", Some(mode)) if is_one_of(&mode, "wal delete truncate persist memory off") => {
            Some(Setting::SetJournalMode)
        }
        ("synchronous", None) => Some(Setting::GetSynchronous),
        ("synchronous", Some(level)) if is_one_of(&level, "0 1 2 3 off normal full extra on no yes false true") => {
            Some(Setting::Nothing)
        }
        ("read_uncommitted", None) => Some(Setting::GetReadUncommitted),
        ("read_uncommitted", Some(value)) if is_one_of(&value, "0 off no false") => Some(Setting::Nothing),
        ("page_size", Some(bytes)) if bytes == "4096" => Some(Setting::Nothing),
        ("encoding", Some(name)) if is_one_of(&name, "utf-8 utf8") => Some(Setting::Nothing),
        ("wal_checkpoint", _) => Some(Setting::Checkpoint),
        // As in SQLite, anything but a positive number means 0.
        ("wal_autocheckpoint", pages) => Some(Setting::Autocheckpoint(pages.map(|it| it.parse().unwrap_or(0).max(0)))),
        ("data_version", None) => Some(Setting::GetDataVersion),
        ("busy_timeout", None) => Some(Setting::BusyTimeout(None)),
        ("busy_timeout", Some(ms)) => {
            let ms = ms.parse::<i64>().ok()?.clamp(0, i32::MAX.into());
            Some(Setting::BusyTimeout(Some(Duration::from_millis(ms.unsigned_abs()))))
        }
        _ => None,
    }
}
