//! The fuzz target `btree`: any bytes must give rows or an error, and never a panic or an endless loop.

use std::io;

use crate::{Comparison, Database, Error, Matching, Result, ScratchFile, Tracker, WithWal};

/// Compares a state with a valid one in both directions. Returns whether that has succeeded.
pub fn run(data: &[u8]) -> bool {
    let (valid, state) = (
        include_bytes!("../../../fuzz/corpus/btree/tables").to_vec(),
        data.to_vec(),
    );
    let _ = WithWal::new(&valid, &state).map(|source| Database::open(&source).is_ok());
    let results =
        [(&valid, &state), (&state, &valid)].map(|(old, new)| [false, true].map(|tracks| compare(old, new, tracks)));
    results.iter().flatten().all(Result::is_ok)
}

pub(crate) fn in_memory() -> io::Result<Box<dyn ScratchFile>> {
    Ok(Box::new(io::Cursor::new(Vec::new())))
}

/// Returns the numbers of the new state's pages that the old one does not have.
pub(crate) fn changed_pages(old: &[u8], new: &[u8], page_size: usize) -> Vec<u32> {
    let mut old = old.chunks(page_size);
    let changed = new
        .chunks(page_size)
        .zip(1..)
        .filter(|(page, _)| old.next() != Some(page));
    changed.map(|(_, number)| number).collect()
}

fn compare(old: &Vec<u8>, new: &Vec<u8>, tracks: bool) -> Result<()> {
    let mut states = Comparison {
        old: Database::open(old)?,
        new: Database::open(new)?,
        shared: Default::default(),
        scratch: in_memory,
    };
    if tracks {
        let changed = changed_pages(old, new, states.new.image.page_size);
        states.shared = Tracker::new(&states.old)?.advance(&states.old, &states.new, changed)?;
    }
    for object in states.changed_objects().into_iter().flatten().flatten() {
        let _ = (object.trigger(), object.content());
    }
    for pair in states.tables() {
        let _ = pair.old.map(|old| pair.table.columns_added_to(old));
        states.changes(&pair, Matching::KeyOrValues, |change| {
            assert_ne!(change.before, change.after);
            Ok::<_, Error>(())
        })?;
    }
    Ok(())
}
