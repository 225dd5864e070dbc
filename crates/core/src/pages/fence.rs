//! Defines fences. A fence names a row in another database, and allows a commit only while that row has certain values.
//! [protocol 5.13]

use super::Page;
use super::records::{record, text_in};

/// SQLITE_READONLY_DBMOVED, the code of a commit that a fence has refused.
pub const FENCED_OFF: i32 = 8 | 4 << 8;
/// The code of a commit that the fence of a session's lease has refused: a variant of SQLITE_READONLY that SQLite does not use.
pub const LEASE_LOST: i32 = 8 | 64 << 8;

/// The start of a lease's token whose claim also renews it. If a leader does not know such a token, an earlier leader has granted it.
/// Any other token comes from a client before 0.6 and may have been granted a moment ago, so it counts as renewed when first seen.
pub const ANNOUNCED: &str = "v2-";

/// The database in which `dqlitepy run --one-instance` records its active host.
const LEASES: &str = "dqlitepy-instance";
/// The limit for the text of a commit's fences, in bytes. It bounds the leader's work.
const LONGEST_TEXT: usize = 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    pub database: String,
    /// The root page of the row's table.
    root: u32,
    rowid: i64,
    /// The positions of columns, each with the text that it must hold.
    values: Vec<(usize, String)>,
}

impl Fence {
    /// Parses fences of the form `DATABASE/ROOTPAGE/ROWID/COLUMN=TEXT/...`, with commas between them.
    pub fn parse_list(text: &str) -> Option<Vec<Self>> {
        let value = |part: &str| {
            let (column, text) = part.split_once('=')?;
            Some((column.parse().ok()?, text.to_owned()))
        };
        let fence = |text: &str| {
            let mut parts = text.split('/');
            Some(Self {
                database: parts.next()?.to_owned(),
                root: parts.next()?.parse().ok()?,
                rowid: parts.next()?.parse().ok()?,
                values: parts.map(value).collect::<Option<_>>()?,
            })
        };
        (text.len() <= LONGEST_TEXT).then(|| text.split_terminator(',').map(fence).collect())?
    }

    /// Returns the fences of a list that belong to named leases. The rows 1 and 2 are the leases of `dqlitepy run`.
    pub fn of_named_leases(list: &str) -> Option<String> {
        let is_named = |fence: &Self| fence.database == LEASES && fence.rowid > 2;
        let fences = list.split(',').zip(Self::parse_list(list)?);
        let named: Vec<_> = fences.filter(|(_, it)| is_named(it)).map(|(text, _)| text).collect();
        (!named.is_empty()).then(|| named.join(","))
    }

    /// Returns true if the row has the required values in a database of `size` pages. Malformed pages give false.
    pub fn holds<E>(&self, size: u32, mut read: impl FnMut(u32, &mut Page) -> Result<(), E>) -> Result<bool, E> {
        let mut outcome = Ok(());
        let record = record(self.root, self.rowid, &mut |number, page| {
            outcome = (1..=size).contains(&number).then(|| read(number, page))?;
            outcome.is_ok().then_some(())
        });
        let matches = |record: Vec<u8>| {
            let mut values = self.values.iter();
            values.all(|(column, text)| text_in(&record, *column) == Some(text.as_bytes()))
        };
        outcome.map(|()| record.is_some_and(matches))
    }

    /// Returns the message for a commit that this fence has refused.
    pub fn refusal(&self) -> String {
        if self.database == LEASES {
            return "this instance of the program has lost its lease; nothing was changed".to_owned();
        }
        format!(
            "the database was deleted or replaced after this connection had opened it, according to {}; nothing was changed. \
             Open it again",
            self.database
        )
    }
}

#[cfg(test)]
mod tests {
    use dqlitepy_random::{Random, chosen_seed};

    use super::*;
    use crate::pages::records::{INTERIOR, LEAF};

    #[test]
    fn malformed_fences_are_refused() {
        assert_eq!(Fence::parse_list("a/2/-1/0=x/2=,b/3/4").unwrap().len(), 2);
        for text in ["a", "a/2", "a/x/1", "a/2/1/x", "a/2/1/-1=x", ",", &"a/2/1,".repeat(200)] {
            assert_eq!(Fence::parse_list(text), None, "{text}");
        }
    }

    /// tests/extension/test_fences.py compares the results on real pages with SELECT.
    #[test]
    fn malformed_pages_end_the_search() {
        let fence = &Fence::parse_list("a/2/1/3=text").unwrap()[0];
        let mut random = Random::new(chosen_seed(1));
        for _ in 0..3000 {
            let held = fence.holds(u32::MAX, |_, page| {
                page.fill_with(|| [0, 0, 1, 1, INTERIOR, LEAF, 0x81, 0xff][random.index(8)]);
                Ok::<(), ()>(())
            });
            assert_eq!(held, Ok(false));
        }
    }
}
