//! Gives the values of a request to the parameters of its statements.

use crate::db::sql::order::{check_names, check_sequence};
use crate::db::sql::value::{Owned, check_no_parameters};
use crate::db::sql::{Statement, parameters};
use crate::error::{Error, Result};
use crate::memory;
use crate::wire::Value;

/// A value, and its name if it has one.
pub(super) type Given<'a> = (Option<&'a str>, Value<'a>);

pub(super) struct Supply<'a> {
    all: &'a [Given<'a>],
    /// The names in `all` with their positions, sorted.
    names: Vec<(&'a str, usize)>,
    /// The tail of `all` in which the search for the next unnamed value continues.
    rest: &'a [Given<'a>],
}

impl<'a> Supply<'a> {
    pub(super) fn new(all: &'a [Given<'a>]) -> Result<Self> {
        let named = all
            .iter()
            .enumerate()
            .filter_map(|(at, (name, _))| name.map(|it| Ok((it, at))));
        let mut names = memory::collect(named, "names")?;
        names.sort_unstable();
        Ok(Self { all, names, rest: all })
    }

    /// Each parameter gets the value with its name, or else the next one without a name. `is_only` says that the text has no
    /// other statement.
    pub(super) fn take(&mut self, statement: &Statement<'_>, is_only: bool) -> Result<Vec<Owned>> {
        if self.all.is_empty() {
            return check_no_parameters(statement.text).map(|()| Vec::new());
        }
        if is_only && !statement.controls_transaction() && self.names.is_empty() {
            check_sequence(statement.text)?;
            // The session compares the number of values with the prepared statement's parameters, which saves a pass over
            // the text here.
            let values = std::mem::take(&mut self.rest).iter().enumerate();
            return memory::collect(values.map(|(at, (_, value))| Owned::copy(*value, at + 1)), "values");
        }
        let names = parameters(statement.text);
        if self.rest.iter().any(|(name, _)| name.is_none()) {
            let names = names.iter().filter_map(Option::as_deref);
            check_names(names.filter(|name| self.named(name).is_none()))?;
        }
        let values = names.into_iter().enumerate().map(|(at, name)| {
            let value = name
                .as_deref()
                .and_then(|it| self.named(it))
                .or_else(|| self.next_unnamed());
            let missing = || {
                let name = name.unwrap_or_else(|| format!("?{}", at + 1));
                Error::invalid(format!("the parameter {name} has no value"))
            };
            Owned::copy(value.ok_or_else(missing)?, at + 1)
        });
        memory::collect(values, "values")
    }

    /// Fails if an unnamed value is left. Named ones may be left, because callers pass whole objects.
    pub(super) fn check_used(mut self) -> Result<()> {
        match self.next_unnamed() {
            Some(_) => Err(Error::invalid("more values were given than the text has parameters")),
            None => Ok(()),
        }
    }

    /// The value's name may lack the parameter's first character, such as the colon.
    fn named(&self, parameter: &str) -> Option<Value<'a>> {
        let find = |wanted: &str| {
            let (name, at) = self.names.get(self.names.partition_point(|(name, _)| *name < wanted))?;
            (*name == wanted).then(|| self.all[*at].1)
        };
        find(parameter).or_else(|| find(parameter.get(1..)?))
    }

    fn next_unnamed(&mut self) -> Option<Value<'a>> {
        let at = self.rest.iter().position(|(name, _)| name.is_none())?;
        let value = self.rest[at].1;
        self.rest = &self.rest[at + 1..];
        Some(value)
    }
}
