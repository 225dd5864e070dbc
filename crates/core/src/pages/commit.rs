//! Validates the pages that a client sends for one commit, so that every cluster member can apply them.

use std::ffi::CStr;

use super::header::{Field, is_usable};
use super::{LOCK_PAGE, PAGE_SIZE, Page};

/// The maximum number of pages in one commit (480 MiB). With their page numbers they fit into go-dqlite's message limit of 500
/// MiB.
pub const LARGEST_COMMIT: u32 = (480 << 20) / PAGE_SIZE as u32;

/// The source of a page that a client is about to commit: either memory or a temporary file.
pub trait PageSource {
    fn in_memory(&self) -> Option<&Page>;
    fn copy_to(&self, into: &mut Page) -> crate::error::Result<()>;
}

impl PageSource for Page {
    fn in_memory(&self) -> Option<&Page> {
        Some(self)
    }

    fn copy_to(&self, into: &mut Page) -> crate::error::Result<()> {
        *into = *self;
        Ok(())
    }
}

/// The validation state of a commit whose pages arrive in several parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The database's size in pages before the commit. `size` is the size after the commit.
    pub old_size: u32,
    pub size: u32,
    /// The highest page number received so far, or 0 if none.
    pub last: u32,
    pub count: u32,
}

type Checked = Result<(), &'static CStr>;

const MISSING: &CStr = c"the commit enlarges the database but lacks one of the new pages";

impl Commit {
    /// Validates and counts the next pages of a commit. `bytes` holds consecutive pages, numbered from `first`. `may_be_large`
    /// returns whether the commit may have more than `LARGEST_COMMIT` pages.
    ///
    /// If the commit grows the database, it must include every new page, up to the database size that page 1 states. Members
    /// expect all of those pages when they apply the commit. So this function fails if a new page was skipped.
    pub fn add(&mut self, first: u64, bytes: &[u8], may_be_large: impl FnOnce() -> bool) -> Checked {
        let (pages, rest) = bytes.as_chunks::<PAGE_SIZE>();
        if pages.is_empty() || !rest.is_empty() {
            return Err(c"a page has 4096 bytes");
        }
        if first <= u64::from(self.last) {
            return Err(c"page numbers begin at 1 and rise");
        }
        if first == 1 {
            if !is_usable(&pages[0]) {
                return Err(c"page 1 is not the header of a SQLite database in WAL mode with pages of 4096 bytes");
            }
            self.size = Field::Size.get(&pages[0]);
        }
        let last = u32::try_from(first.saturating_add(pages.len() as u64 - 1));
        let last = last.ok().filter(|last| *last <= self.size);
        let last = last.ok_or(c"a page lies beyond the size that page 1 states")?;
        if (first..=u64::from(last)).contains(&u64::from(LOCK_PAGE)) {
            return Err(c"the page at 1 GiB holds no data and must be left out");
        }
        if first > self.next_new_page() {
            return Err(MISSING);
        }
        if pages.len() > LARGEST_COMMIT.saturating_sub(self.count) as usize && !may_be_large() {
            return Err(
                c"a commit holds at most 480 MiB of pages, unless every member uses file mode (--storage file)",
            );
        }
        self.last = last;
        self.count += pages.len() as u32;
        Ok(())
    }

    /// Checks that the commit is complete: it has at least one page, and every page by which the database grows.
    pub fn finish(&self) -> Checked {
        match self.count {
            0 => Err(c"the commit has no pages"),
            _ if self.next_new_page() <= u64::from(self.size) => Err(MISSING),
            _ => Ok(()),
        }
    }

    /// Returns the number of the next page that would extend the database. That page follows the database's old last page or the
    /// last page received, whichever is higher. `LOCK_PAGE` is skipped.
    fn next_new_page(&self) -> u64 {
        let next = u64::from(self.last.max(self.old_size)) + 1;
        next + u64::from(next == u64::from(LOCK_PAGE))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::EmptyDatabase;

    fn header(size: u32) -> Vec<u8> {
        let mut page = EmptyDatabase::new(1).first_page(7);
        Field::Size.set(&mut page, size);
        page.to_vec()
    }

    /// Builds a commit to a database of `old_size` pages, and returns the result of validating it. If `size` is given, the commit
    /// writes page 1 with that new page count. It then writes zeroed pages for each (first page, count) in `runs`.
    fn commit(old_size: u32, size: Option<u32>, runs: &[(u64, usize)]) -> Checked {
        let mut commit = Commit {
            old_size,
            size: old_size,
            last: 0,
            count: 0,
        };
        if let Some(size) = size {
            commit.add(1, &header(size), || false)?;
        }
        for (first, count) in runs {
            commit.add(*first, &vec![0; count * PAGE_SIZE], || false)?;
        }
        commit.finish()
    }

    #[test]
    fn changes_growth_and_shrinking_are_accepted() {
        assert_eq!(commit(10, None, &[(3, 1), (9, 2)]), Ok(()));
        assert_eq!(commit(10, Some(13), &[(4, 1), (10, 2), (12, 2)]), Ok(()));
        assert_eq!(commit(10, Some(1), &[]), Ok(()));
        let lock = u64::from(LOCK_PAGE);
        assert_eq!(
            commit(LOCK_PAGE - 2, Some(LOCK_PAGE + 1), &[(lock - 1, 1), (lock + 1, 1)]),
            Ok(())
        );
    }

    #[test]
    fn commits_that_members_could_not_apply_are_refused() {
        let lock = u64::from(LOCK_PAGE);
        for (old_size, size, runs) in [
            (10, None, &[][..]),
            (10, None, &[(0, 1)]),
            (10, None, &[(1, 1)]),
            (10, None, &[(2, 0)]),
            (10, None, &[(11, 1)]),
            (10, None, &[(u64::MAX, 2)]),
            (10, None, &[(5, 2), (6, 1)]),
            (10, Some(0), &[]),
            (10, Some(5), &[(6, 1)]),
            (10, Some(12), &[(11, 1)]),
            (10, Some(12), &[(12, 1)]),
            (LOCK_PAGE - 1, Some(LOCK_PAGE), &[]),
            (LOCK_PAGE + 5, None, &[(lock - 1, 2)]),
        ] {
            assert!(commit(old_size, size, runs).is_err(), "{old_size} {size:?} {runs:?}");
        }
    }

    #[test]
    fn a_commit_is_limited() {
        let mut commit = Commit {
            old_size: 200_000,
            size: 200_000,
            last: 130_000,
            count: LARGEST_COMMIT - 1,
        };
        assert!(commit.add(130_001, &[0; 2 * PAGE_SIZE], || false).is_err());
        assert_eq!(commit.add(130_001, &[0; PAGE_SIZE], || false), Ok(()));
        assert_eq!(commit.add(130_002, &[0; PAGE_SIZE], || true), Ok(()));
    }
}
