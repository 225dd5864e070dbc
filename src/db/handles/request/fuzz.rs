//! Checks with arbitrary bytes that a request is refused or read without loss, and that no value is dropped or made up.

use super::check_shared;
use super::format::{Entry, entries};
use super::parameters::Supply;
use crate::db::sql::statements;
use crate::wire::Value;

pub(crate) fn request(data: &[u8]) {
    let Ok(all) = entries(data) else { return };
    assert!(all.iter().flat_map(written).eq(data.iter().copied()));
    for entry in &all {
        let is_only = statements(entry.sql).count() == 1;
        let Ok(mut supply) = Supply::new(&entry.values) else {
            return;
        };
        let mut taken = 0;
        for statement in statements(entry.sql) {
            let _ = check_shared(&statement, is_only, true);
            let Ok(values) = supply.take(&statement, is_only) else {
                return;
            };
            taken += values.len();
        }
        let unnamed = entry.values.iter().filter(|(name, _)| name.is_none()).count();
        let is_used = supply.check_used().is_ok();
        assert!(!is_used || taken >= unnamed, "a value was dropped");
        if unnamed == entry.values.len() {
            assert!(taken <= unnamed && is_used == (taken == unnamed));
        }
    }
}

/// Writes an entry as docs/reference/requests.md describes it.
fn written(entry: &Entry<'_>) -> Vec<u8> {
    let size = |size: usize| (size as u32).to_le_bytes();
    let string = |bytes: &[u8]| [&size(bytes.len())[..], bytes].concat();
    let mut bytes = string(entry.sql.as_bytes());
    bytes.extend(size(entry.values.len()));
    for (name, value) in &entry.values {
        if let Some(name) = name {
            bytes.push(0);
            bytes.extend(string(name.as_bytes()));
        }
        bytes.push(value.code());
        match *value {
            Value::Integer(number) => bytes.extend(number.to_le_bytes()),
            Value::Real(number) => bytes.extend(number.to_le_bytes()),
            Value::Text(content) | Value::Blob(content) => bytes.extend(string(content)),
            _ => {}
        }
    }
    bytes
}
