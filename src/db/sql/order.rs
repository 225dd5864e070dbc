//! Refuses positional values for parameters such as `$2` and `$1`, if SQLite would bind them in another order than their numbers.
//!
//! SQLite takes `$2`, `:2` and `@2` for names, and gives them their indexes in the order of their first appearance. Callers who
//! know other databases expect the second value there.

use std::collections::HashSet;

use dqlitepy_common::sql::{Class, Tokens};
use memchr::memchr3_iter;

use crate::error::{Error, Result};

/// Call it before all parameters of a statement get their values by position.
#[inline]
pub(crate) fn check_sequence(sql: &str) -> Result<()> {
    // Look for such a parameter first, so that most texts need not be split into tokens.
    let is_before_digit = |at: &usize| sql.as_bytes().get(at + 1).is_some_and(u8::is_ascii_digit);
    let mut signs = memchr3_iter(b'$', b':', b'@', sql.as_bytes()).filter(is_before_digit);
    if signs.next().is_none() {
        return Ok(());
    }
    let placeholders = Tokens::new(sql).filter(|it| it.class == Class::Variable);
    check_names(placeholders.map(|it| it.text))
}

/// `names` are the placeholders that get their values by position, in the order of the text.
pub(crate) fn check_names<'a>(names: impl Iterator<Item = &'a str>) -> Result<()> {
    let (mut seen, mut last) = (HashSet::new(), None);
    let (mut has_plain, mut misplaced) = (false, None);
    for (name, place) in names.filter(|name| *name == "?" || seen.insert(*name)).zip(1..) {
        has_plain |= name == "?";
        let Some(number) = number(name) else { continue };
        misplaced = misplaced.or((number != place).then_some((name, place)));
        if let Some((earlier, higher)) = last.replace((name, number))
            && higher > number
        {
            return Err(Error::invalid(format!(
                "{earlier} comes before {name}, so it would get an earlier value: SQLite takes them for names, and ignores \
                 their numbers. Write ?{higher} and ?{number}, and likewise for the other parameters"
            )));
        }
    }
    match misplaced.filter(|_| has_plain) {
        Some((name, place)) => Err(Error::invalid(format!(
            "{name} would get value {place}: SQLite takes it for a name, and counts it like each plain ?. Write ?N for all parameters"
        ))),
        None => Ok(()),
    }
}

/// SQLite takes a cast such as `$2::int` for a part of the name.
fn number(name: &str) -> Option<u128> {
    name.strip_prefix(['$', ':', '@'])?
        .split([':', '('])
        .next()?
        .parse()
        .ok()
}
