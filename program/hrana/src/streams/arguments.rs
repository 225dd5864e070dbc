//! Matches a request's arguments with a statement's parameters.

use std::collections::HashMap;

use dqlitepy::ValueRef;
use dqlitepy_common::sql::{Class, Tokens};
use dqlitepy_hrana_requests::{Statement, Value};

use crate::fault::{Fault, Result};

fn placeholders(sql: &str) -> impl Iterator<Item = &str> {
    Tokens::new(sql)
        .filter(|it| it.class == Class::Variable)
        .map(|it| it.text)
}

/// A script has no arguments, so SQLite would use NULL for each parameter.
pub(super) fn refuse_parameters(script: &str) -> Result<()> {
    match placeholders(script).next() {
        Some(name) => Err(invalid(format!(
            "the script did not run, because it has the parameter {name}"
        ))),
        None => Ok(()),
    }
}

/// Unlike the library, Hrana also gives a name to `?7`.
pub(super) fn described_names(prepared: &dqlitepy::Statement<'_>, sql: &str) -> Result<Vec<Option<String>>> {
    let mut names = parameter_names(prepared)?;
    for text in placeholders(sql) {
        let number = text.strip_prefix('?').and_then(|it| it.parse::<usize>().ok());
        if let Some(name) = number.and_then(|it| names.get_mut(it.checked_sub(1)?)) {
            name.get_or_insert_with(|| text.to_owned());
        }
    }
    Ok(names)
}

fn parameter_names(prepared: &dqlitepy::Statement<'_>) -> dqlitepy::Result<Vec<Option<String>>> {
    (1..=prepared.parameter_count()?)
        .map(|index| prepared.parameter_name(index))
        .collect()
}

/// Refuses a missing or unused argument, because SQLite would store NULL for a misspelled name.
pub(super) fn bind(prepared: &mut dqlitepy::Statement<'_>, statement: &Statement) -> Result<()> {
    let (count, given) = (prepared.parameter_count()?, statement.positional.len());
    if given > count || (given < count && statement.named.is_empty()) {
        return Err(invalid(format!(
            "the statement has {count} parameters, but got {given} arguments"
        )));
    }
    if given > 0 {
        prepared.check_order().map_err(|error| invalid(error.to_string()))?;
    }
    if statement.named.is_empty() {
        let values: Vec<_> = statement.positional.iter().map(borrow).collect();
        return Ok(prepared.bind_all(&values)?);
    }
    let mut values = (1_usize..).zip(by_name(&parameter_names(prepared)?, statement)?);
    Ok(values.try_for_each(|(index, value)| prepared.bind(index, value))?)
}

/// An argument's name may lack the parameter's first character. Names take precedence over positions.
fn by_name<'a>(parameters: &[Option<String>], statement: &'a Statement) -> Result<Vec<ValueRef<'a>>> {
    let places: HashMap<&str, usize> = statement.named.iter().map(|it| it.name.as_str()).zip(0..).collect();
    let mut is_used = vec![false; statement.named.len()];
    let mut values = Vec::with_capacity(parameters.len());
    for (index, name) in parameters.iter().enumerate() {
        let name = name.clone().unwrap_or_else(|| format!("?{}", index + 1));
        let value = match places.get(name.as_str()).or_else(|| places.get(name.get(1..)?)) {
            Some(&place) => {
                is_used[place] = true;
                Some(&statement.named[place].value)
            }
            None => statement.positional.get(index),
        };
        values.push(borrow(
            value.ok_or_else(|| invalid(format!("the parameter {name} got no argument")))?,
        ));
    }
    match statement.named.iter().zip(is_used).find(|(_, is_used)| !is_used) {
        Some((unused, _)) => Err(invalid(format!("no parameter takes the argument {}", unused.name))),
        None => Ok(values),
    }
}

fn borrow(value: &Value) -> ValueRef<'_> {
    match value {
        Value::Null => ValueRef::Null,
        Value::Integer(number) => ValueRef::Integer(*number),
        Value::Float(number) => ValueRef::Real(*number),
        Value::Text(text) => ValueRef::Text(text.as_bytes()),
        Value::Blob(bytes) => ValueRef::Blob(bytes),
    }
}

fn invalid(message: String) -> Fault {
    Fault::new("ARGS_INVALID", message)
}
