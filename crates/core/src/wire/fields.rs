//! Defines the field types used by the request definitions in `table.rs`.
//!
//! Each type has a wire layout and validates values from the network. Validation refuses every value that would make dqlite's C
//! code abort, hang or misbehave. To see all checks on a request, look at the types of its fields.

use super::cursor::{Cursor, put_blob, put_text, put_u32, put_u64};
use super::params::Params;
use super::refused::{ERROR, PARSE, PROTOCOL, Refused};
use super::response::Role;

/// A type of request field, with its encoding and validation.
pub(crate) trait Field<'a> {
    /// The field's type in [`super::Request`].
    type Value: Copy;

    /// Returns the lowest version of the request's layout (its *schema*) that can encode `value`.
    fn schema(_value: Self::Value) -> u8 {
        0
    }

    /// Appends the field in the layout of version `schema`.
    fn put(value: Self::Value, schema: u8, out: &mut Vec<u8>);

    /// Reads and validates the field.
    fn get(from: &mut Cursor<'a>, schema: u8) -> Result<Self::Value, Refused>;
}

/// A field type for any 64-bit integer.
pub(crate) struct Word;

impl<'a> Field<'a> for Word {
    type Value = u64;

    fn put(value: u64, _: u8, out: &mut Vec<u8>) {
        put_u64(value, out);
    }

    fn get(from: &mut Cursor<'a>, _: u8) -> Result<u64, Refused> {
        Ok(from.u64("word")?)
    }
}

/// A field type for a last word that is left out if it is 0. Nodes that do not know it ignore it.
pub(crate) struct OptionalWord;

impl<'a> Field<'a> for OptionalWord {
    type Value = u64;

    fn put(value: u64, _: u8, out: &mut Vec<u8>) {
        if value != 0 {
            put_u64(value, out);
        }
    }

    fn get(from: &mut Cursor<'a>, schema: u8) -> Result<u64, Refused> {
        if from.is_empty() {
            Ok(0)
        } else {
            Word::get(from, schema)
        }
    }
}

/// A field type for any 32-bit integer. These fields come in pairs, to keep the message aligned to 8 bytes.
pub(crate) struct Half;

impl<'a> Field<'a> for Half {
    type Value = u32;

    fn put(value: u32, _: u8, out: &mut Vec<u8>) {
        put_u32(value, out);
    }

    fn get(from: &mut Cursor<'a>, _: u8) -> Result<u32, Refused> {
        Ok(from.u32("half word")?)
    }
}

/// A field type for any NUL-terminated text.
pub(crate) struct Text;

impl<'a> Field<'a> for Text {
    type Value = &'a [u8];

    fn put(value: &'a [u8], _: u8, out: &mut Vec<u8>) {
        put_text(value, out);
    }

    fn get(from: &mut Cursor<'a>, _: u8) -> Result<&'a [u8], Refused> {
        Ok(from.text("text")?)
    }
}

/// A field type for any byte string.
pub(crate) struct Blob;

impl<'a> Field<'a> for Blob {
    type Value = &'a [u8];

    fn put(value: &'a [u8], _: u8, out: &mut Vec<u8>) {
        put_blob(value, out);
    }

    fn get(from: &mut Cursor<'a>, _: u8) -> Result<&'a [u8], Refused> {
        Ok(from.blob("blob")?)
    }
}

/// Defines a `Field` type with the same encoding as `$base`. The new type also runs `$check` on each decoded value.
macro_rules! stricter {
    ($(#[$doc:meta])* $kind:ident: $base:ident $(at schema $schema:literal)?, $value:ident => $check:block) => {
        $(#[$doc])*
        pub(crate) struct $kind;

        impl<'a> Field<'a> for $kind {
            type Value = <$base as Field<'a>>::Value;

            $(fn schema(_: Self::Value) -> u8 {
                $schema
            })?

            fn put(value: Self::Value, schema: u8, out: &mut Vec<u8>) {
                $base::put(value, schema, out);
            }

            fn get(from: &mut Cursor<'a>, schema: u8) -> Result<Self::Value, Refused> {
                let $value = $base::get(from, schema)?;
                $check
                Ok($value)
            }
        }
    };
}

stricter! {
    /// A field type for SQL text that may hold several statements. It is sent in layout version 1 of the PREPARE request. With
    /// that version, the node prepares the first statement and returns the byte offset of the remaining SQL. [protocol 5]
    Script: Text at schema 1, _sql => {}
}

stricter! {
    /// A node id. 0 is refused, because it would fail an assertion in the Raft code. [protocol 11]
    NodeId: Word, id => {
        if id == 0 {
            return Err(Refused::new(ERROR, "a node id cannot be 0"));
        }
    }
}

stricter! {
    /// The address of a node.
    Address: Text, address => {
        if address.is_empty() {
            return Err(Refused::new(ERROR, "a node needs an address"));
        }
    }
}

/// The maximum length of a database name in OPEN, in bytes.
const LONGEST_NAME: usize = 200;

/// Suffixes that a database name must not have. dqlite's C code would mistake such a database for another one's WAL or journal.
pub(super) const ENDINGS: [&str; 2] = ["-wal", "-journal"];

stricter! {
    /// The name of a database to open. `/`, `:` and `?` are refused because the name becomes part of file names and SQLite URIs.
    /// The length is limited because dqlite's C code closes the connection if a name is nearly 512 bytes long. [protocol 5.1]
    Database: Text, name => {
        if name.is_empty() || name.len() > LONGEST_NAME {
            return Err(Refused::new(ERROR, format!(
                "a database name has 1 to {LONGEST_NAME} bytes, not {}", name.len()
            )));
        }
        if let Some(bad) = name.iter().find(|byte| b"/:?".contains(byte)) {
            return Err(Refused::new(ERROR, format!(
                "a database name cannot hold '{}'", char::from(*bad)
            )));
        }
        if let Some(bad) = ENDINGS.iter().find(|ending| name.ends_with(ending.as_bytes())) {
            return Err(Refused::new(ERROR, format!("a database name cannot end with {bad}")));
        }
    }
}

stricter! {
    /// The response format that a CLUSTER request asks for. An unknown format is refused with code 1005, as in dqlite's C code.
    /// [protocol 5.1]
    ClusterFormat: Word, format => {
        if format > 1 {
            return Err(Refused::new(PARSE, "unrecognized cluster format"));
        }
    }
}

stricter! {
    /// The response format that a DESCRIBE request asks for. An unknown format is refused, because it would make dqlite's C code
    /// abort. [protocol 5.1]
    DescribeFormat: Word, format => {
        if format != 0 {
            return Err(Refused::new(PROTOCOL, "bad format version"));
        }
    }
}

/// The role in an ASSIGN request. Unknown numbers are refused, because dqlite's C code would treat them as the non-voting role
/// `StandBy`. That could demote the cluster's only voter. [protocol 5]
pub(crate) struct RoleNumber;

impl<'a> Field<'a> for RoleNumber {
    type Value = u64;

    fn put(value: u64, _: u8, out: &mut Vec<u8>) {
        put_u64(value, out);
    }

    fn get(from: &mut Cursor<'a>, _: u8) -> Result<u64, Refused> {
        // The request was once called PROMOTE, had no role and made a voter; it still may.
        if from.is_empty() {
            return Ok(Role::Voter.into());
        }
        let number = from.u64("role")?;
        match Role::try_from(number) {
            Ok(role) => Ok(role.into()),
            Err(unknown) => Err(Refused::new(ERROR, format!("{unknown} is not a role"))),
        }
    }
}

/// A field type for a statement's parameter values. It is always the last field of a request.
pub(crate) struct Tuple;

impl<'a> Field<'a> for Tuple {
    type Value = Params<'a>;

    fn schema(value: Params<'a>) -> u8 {
        value.schema()
    }

    fn put(value: Params<'a>, schema: u8, out: &mut Vec<u8>) {
        value.write(schema, out);
    }

    fn get(from: &mut Cursor<'a>, schema: u8) -> Result<Params<'a>, Refused> {
        Params::read(schema, from)
    }
}
