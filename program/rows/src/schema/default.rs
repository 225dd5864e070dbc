//! Computes the value of a column for records that were written before ALTER TABLE added it.
//!
//! SQLite allows only literals there, with signs, parentheses and casts.

use dqlitepy_common::sql::Class;

use super::syntax::{after, grouped, span};
use crate::schema_text;
use crate::value::{Encoding, Value};

const MOST_NESTING: usize = 32;
const LONGEST_NUMBER: usize = 400;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Affinity {
    Blob,
    Text,
    Numeric,
    Integer,
    Real,
}

impl Affinity {
    pub(super) fn of(declared_type: &str) -> Self {
        let declared = declared_type.to_ascii_uppercase();
        let rules: [(&[&str], Self); 4] = [
            (&["INT"], Self::Integer),
            (&["CHAR", "CLOB", "TEXT"], Self::Text),
            (&["BLOB"], Self::Blob),
            (&["REAL", "FLOA", "DOUB"], Self::Real),
        ];
        match rules
            .iter()
            .find(|(parts, _)| parts.iter().any(|part| declared.contains(part)))
        {
            Some((_, affinity)) => *affinity,
            None if declared.is_empty() => Self::Blob,
            None => Self::Numeric,
        }
    }

    /// Returns None for a real as text if its digits depend on SQLite's version.
    pub(super) fn apply(self, value: Value) -> Option<Value> {
        let is_whole = |real: f64| real.fract() == 0.0 && real.abs() < i64::MAX as f64;
        Some(match (self, value) {
            (Self::Text, Value::Integer(integer)) => Value::Text(integer.to_string()),
            (Self::Text, Value::Real(real)) => Value::Text(short_real(real)?),
            (Self::Text | Self::Blob, value) => value,
            (_, Value::Text(text)) => number(&text)
                .and_then(|number| self.apply(number))
                .unwrap_or(Value::Text(text)),
            (_, Value::Real(real)) if is_whole(real) => self.apply(Value::Integer(real as i64))?,
            (Self::Real, Value::Integer(integer)) => Value::Real(integer as f64),
            (_, value) => value,
        })
    }
}

fn number(text: &str) -> Option<Value> {
    // Rust would also read "inf" and "NaN".
    let text = Some(text.trim_ascii()).filter(|text| text.contains(|c: char| c.is_ascii_digit()))?;
    text.parse()
        .map(Value::Integer)
        .or_else(|_| text.parse().map(Value::Real))
        .ok()
}

/// Returns the number with which a text begins, or zero.
fn leading_number(text: &str, target: Affinity) -> Option<Value> {
    let signs = if target == Affinity::Integer { "+-" } else { "+-.eE" };
    let start = text
        .trim_ascii_start()
        .split(|c: char| !c.is_ascii_digit() && !signs.contains(c))
        .next();
    let start = start.filter(|start| start.len() <= LONGEST_NUMBER)?;
    let longest = (1..=start.len()).rev().find_map(|end| number(&start[..end]));
    target.apply(longest.unwrap_or(Value::Integer(0)))
}

/// Writes a real of at most 15 digits that needs no exponent.
fn short_real(real: f64) -> Option<String> {
    let text = format!("{:?}", real + 0.0);
    (real.is_finite() && text.len() <= 16 && !text.contains('e')).then_some(text)
}

/// Returns the value of a DEFAULT clause, or None if it is not known to be constant.
pub(super) fn evaluate(sql: &str, affinity: Affinity, encoding: Encoding, depth: usize) -> Option<Value> {
    if depth > MOST_NESTING {
        return None;
    }
    let inner = |sql, affinity| evaluate(sql, affinity, encoding, depth + 1);
    let terms = grouped(sql);
    let value = match &terms[..] {
        [group] if group.inside().is_some() => inner(group.inside()?, affinity)?,
        [sign, rest @ ..] if sign.is("+") => inner(span(sql, rest), affinity)?,
        [digits] if digits.class == Class::Number => numeral("", digits.text, affinity)?,
        [sign, digits] if sign.is("-") && digits.class == Class::Number => numeral("-", digits.text, affinity)?,
        [sign, rest @ ..] if sign.is("-") => {
            match cast(inner(span(sql, rest), Affinity::Numeric)?, Affinity::Numeric, encoding)? {
                Value::Integer(integer) => integer
                    .checked_neg()
                    .map_or(Value::Real(-(integer as f64)), Value::Integer),
                Value::Real(real) => Value::Real(-real),
                Value::Null => Value::Null,
                _ => return None,
            }
        }
        [blob] if blob.class == Class::Blob => {
            let digits = blob.text.get(2..)?.strip_suffix('\'')?;
            let byte = |pair| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok();
            Value::Blob(digits.as_bytes().chunks(2).map(byte).collect::<Option<_>>()?)
        }
        [word, group] if word.is("CAST") => {
            let sql = group.inside()?;
            let terms = grouped(sql);
            let target = Affinity::of(span(sql, after(&terms, "AS")?));
            cast(
                inner(span(sql, terms.split(|term| term.is("AS")).next()?), target)?,
                target,
                encoding,
            )?
        }
        [word] if word.is("NULL") => Value::Null,
        [word] if word.is_any(&["TRUE", "FALSE"]) => Value::Integer(word.is("TRUE").into()),
        [word] if !word.is_any(&["CURRENT_TIME", "CURRENT_DATE", "CURRENT_TIMESTAMP"]) => {
            schema_text::to_value(&word.name()?)
        }
        _ => return None,
    };
    affinity.apply(value)
}

fn numeral(sign: &str, digits: &str, affinity: Affinity) -> Option<Value> {
    let digits = digits.replace('_', "");
    if let Some(hex) = digits.to_ascii_lowercase().strip_prefix("0x") {
        let integer = u64::from_str_radix(hex, 16).ok()?.cast_signed();
        return Some(Value::Integer(if sign.is_empty() {
            integer
        } else {
            integer.checked_neg()?
        }));
    }
    let text = format!("{sign}{digits}");
    match number(&text)? {
        // A text column gets the spelling of the statement.
        Value::Real(_) if affinity == Affinity::Text => Some(Value::Text(text)),
        number => Some(number),
    }
}

/// Converts a value that already has the target's affinity.
fn cast(value: Value, target: Affinity, encoding: Encoding) -> Option<Value> {
    Some(match (target, value) {
        (_, Value::Null) => Value::Null,
        (Affinity::Text, Value::Blob(bytes)) => encoding.decode(&bytes),
        (Affinity::Text, value) | (Affinity::Blob, value @ Value::Blob(_)) => value,
        (Affinity::Blob, Value::InvalidText(bytes)) => Value::Blob(bytes),
        (Affinity::Blob, value) => Value::Blob(encoding.encode(Affinity::Text.apply(value)?.as_str()?)),
        (Affinity::Integer, Value::Real(real)) => Value::Integer(real as i64),
        (_, value @ (Value::Integer(_) | Value::Real(_))) => value,
        (_, Value::Text(text)) => cast(leading_number(&text, target)?, target, encoding)?,
        (_, Value::Blob(bytes) | Value::InvalidText(bytes)) if encoding == Encoding::Utf8 => cast(
            Value::Text(String::from_utf8_lossy(&bytes).into_owned()),
            target,
            encoding,
        )?,
        _ => return None,
    })
}
