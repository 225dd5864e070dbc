//! Decodes the response to a STORE request, which reports the state of a node's page store. [protocol 5.12]

use super::cursor::{Cursor, Malformed};
use crate::pages::{Room, StoreFigures};

/// The state of a node's page store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreReport {
    pub figures: StoreFigures,
    pub room: Room,
    /// The log index of the last change to any database. `checksum` below covers all databases as of that index.
    pub changed: u64,
    pub checksum: u64,
    /// The name and the checksum of each database.
    pub databases: Vec<(Vec<u8>, u64)>,
}

pub(super) fn report(from: &mut Cursor<'_>) -> Result<StoreReport, Malformed> {
    let mut words = [0; StoreFigures::WORDS];
    for word in &mut words {
        *word = from.u64("a figure")?;
    }
    let room = Room {
        growth: from.u64("the room to grow")?,
        transaction: from.u64("the room for a transaction")?,
        takes_large: from.u64("whether transactions may be large")? != 0,
    };
    let (changed, checksum) = (from.u64("the last change")?, from.u64("the checksum")?);
    let mut databases = Vec::new();
    for _ in 0..from.u64("the number of databases")? {
        databases.push((from.text("a database's name")?.to_vec(), from.u64("a checksum")?));
    }
    Ok(StoreReport {
        figures: StoreFigures::from_words(words),
        room,
        changed,
        checksum,
        databases,
    })
}
