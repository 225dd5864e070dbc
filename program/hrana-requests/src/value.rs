//! The argument of a statement.

use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine};
use serde::Deserialize;
use serde_json::value::RawValue;

#[derive(Deserialize)]
#[serde(try_from = "Fields<'de>")]
pub enum Value {
    Null,
    Integer(i64),
    Float(f64),
    Text(String),
    Blob(Vec<u8>),
}

#[derive(Deserialize)]
#[serde(expecting = "an object with `type` and `value`")]
struct Fields<'a> {
    r#type: String,
    /// Rust's own parser reads numbers, because serde_json can be off in a float's last digit, and refuses 9e999.
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    base64: Option<String>,
}

impl TryFrom<Fields<'_>> for Value {
    type Error = &'static str;

    fn try_from(fields: Fields<'_>) -> Result<Self, Self::Error> {
        let json = fields.value.map_or("", RawValue::get);
        let (value, expected) = match fields.r#type.as_str() {
            "null" => return Ok(Self::Null),
            "integer" => (
                json.trim_matches('"').parse().ok().map(Self::Integer),
                "expected an integer of 64 bits as `value`",
            ),
            "float" => (json.parse().ok().map(Self::Float), "expected a number as `value`"),
            "text" => (
                serde_json::from_str(json).ok().map(Self::Text),
                "expected a string of valid Unicode as `value`",
            ),
            // Go's client leaves an empty field out.
            "blob" => (
                blob(&fields.base64.unwrap_or_default()).filter(|_| json.is_empty()),
                "expected a blob's bytes in the field `base64`",
            ),
            _ => (None, "expected the type null, integer, float, text or blob"),
        };
        value.ok_or(expected)
    }
}

fn blob(base64: &str) -> Option<Value> {
    let bytes = BASE64_STANDARD_NO_PAD.decode(base64.trim_end_matches('='));
    bytes.ok().map(Value::Blob)
}
