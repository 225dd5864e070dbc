//! Binds parameters and runs changes. `libdqlitepy/_steps.py` describes the functions.

use std::ffi::c_int;

use crate::library::{BLOB, FLOAT, INTEGER, NULL, OK, TEXT, Value, library};
use crate::python::{Content, Failure, Gil, Object, Owned, Result};

const UNCONVERTED: Failure = Failure::Bug(c"the native module got parameters that were not converted");

pub(crate) fn in_transaction(gil: &Gil, [session]: [Object<'_>; 1]) -> Result<Owned> {
    let mut inside = 0;
    let code = (library()?.in_transaction)(session.unsigned()?, &mut inside);
    gil.integer(if code == OK { inside } else { -code })
}

/// Leaves every conversion and every error to Python, by returning None.
pub(crate) fn plain_values(gil: &Gil, [parameters, count, adapters]: [Object<'_>; 3]) -> Result<Owned> {
    match are_plain(parameters, count.unsigned()?, adapters)? {
        true => parameters.to_tuple(),
        false => gil.none(),
    }
}

pub(crate) fn bind_plain(gil: &Gil, [statement, parameters, count, adapters]: [Object<'_>; 4]) -> Result<Owned> {
    let count = count.unsigned()?;
    match are_plain(parameters, count, adapters)? {
        true if count == 0 => gil.integer(OK),
        true => gil.integer(bind_set(statement.unsigned()?, parameters, &mut Vec::new())?),
        false => gil.none(),
    }
}

fn are_plain(parameters: Object<'_>, count: u64, adapters: Object<'_>) -> Result<bool> {
    let Some(items) = parameters.items().filter(|items| items.len() as u64 == count) else {
        return Ok(false);
    };
    for item in items {
        let is_storable = match item.content() {
            Content::Text(text) => !text.contains(&0),
            Content::EscapedText | Content::Other => false,
            Content::None | Content::Integer(_) | Content::Float(_) | Content::Bytes(_) => true,
        };
        if !is_storable || !item.has_builtin_class_outside(adapters)? {
            return Ok(false);
        }
    }
    Ok(true)
}

pub(crate) fn bind(gil: &Gil, [statement, values]: [Object<'_>; 2]) -> Result<Owned> {
    gil.integer(bind_set(statement.unsigned()?, values, &mut Vec::new())?)
}

pub(crate) fn add_batch(gil: &Gil, [statement, sets]: [Object<'_>; 2]) -> Result<Owned> {
    let (statement, mut buffer) = (statement.unsigned()?, Vec::new());
    for set in sets.items().ok_or(UNCONVERTED)? {
        let code = match bind_set(statement, set, &mut buffer)? {
            OK => (library()?.add_batch)(statement),
            failure => failure,
        };
        if code != OK {
            return gil.integer(code);
        }
    }
    gil.integer(OK)
}

fn bind_set(statement: u64, set: Object<'_>, values: &mut Vec<Value>) -> Result<c_int> {
    let (items, mut copies) = (set.items().ok_or(UNCONVERTED)?, Vec::new());
    values.clear();
    values.try_reserve(items.len())?;
    for item in items {
        values.push(value_of(item, &mut copies)?);
    }
    // SAFETY: the values point into the items of `set` and `copies`, and the library copies them.
    Ok(unsafe { (library()?.bind_values)(statement, values.as_ptr(), values.len() as u64) })
}

/// The result points into `item`, or into an object that this function adds to `copies`.
fn value_of(item: Object<'_>, copies: &mut Vec<Owned>) -> Result<Value> {
    let mut value = Value::default();
    match item.content() {
        Content::None => value.kind = NULL,
        Content::Integer(number) => (value.kind, value.integer) = (INTEGER, number),
        Content::Float(number) => (value.kind, value.real) = (FLOAT, number),
        Content::Text(text) => (value.kind, value.data, value.size) = (TEXT, text.as_ptr(), text.len() as u64),
        Content::Bytes(blob) => (value.kind, value.data, value.size) = (BLOB, blob.as_ptr(), blob.len() as u64),
        Content::EscapedText => {
            let bytes = item.encoded()?;
            value = value_of(bytes.object(), copies)?;
            value.kind = TEXT;
            copies.try_reserve(1)?;
            copies.push(bytes);
        }
        Content::Other => return Err(UNCONVERTED),
    }
    Ok(value)
}

pub(crate) fn commit(gil: &Gil, [guard]: [Object<'_>; 1]) -> Result<Owned> {
    let (commit, session) = (library()?.commit, guard.value()?);
    // SAFETY: the closure only calls the library, and no list is borrowed.
    gil.integer(unsafe { gil.released(|| commit(session)) })
}

pub(crate) fn change(gil: &Gil, [guard, last_id, count]: [Object<'_>; 3]) -> Result<Owned> {
    let (exec, statement, mut numbers) = (library()?.exec, guard.value()?, (0, 0));
    // SAFETY: the closure only calls the library, and no list is borrowed.
    let code = unsafe { gil.released(|| exec(statement, &mut numbers.0, &mut numbers.1)) };
    last_id.set_value(gil, numbers.0)?;
    count.set_value(gil, numbers.1)?;
    gil.integer(code)
}
