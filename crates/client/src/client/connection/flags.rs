//! Sets flags in the header of the next request, which saves them a round trip of their own. [protocol 2.1]

use super::Conn;

/// The offset of the flags in a header.
const AT: usize = 7;

const RESET: u8 = 1;
const RESET_DESCRIBES: u8 = 2;
const COUNT_CHANGES: u8 = 4;

impl Conn {
    /// Makes the node reset the connection before the next request. If that is not possible, the node closes the database, and the
    /// request does not run. Returns false for go-dqlite, which can do neither.
    pub fn reset_before_next(&mut self, describes_columns: bool) -> bool {
        if self.is_ours {
            self.next_flags = RESET | if describes_columns { RESET_DESCRIBES } else { 0 };
        }
        self.is_ours
    }

    /// Asks for the rowid and the number of changed rows in the answer to the next request, which must be a query.
    pub fn count_changes_of_next(&mut self) {
        if self.is_ours {
            self.next_flags |= COUNT_CHANGES;
        }
    }

    /// Call it after encoding a request. Flags are only set while the queue is empty, so that request is the first in `out`.
    #[inline]
    pub(super) fn put_flags(&mut self) {
        if self.next_flags != 0 {
            self.out[AT] = std::mem::take(&mut self.next_flags);
        }
    }

    /// Keeps a reset for the next request, because the queued ones will not be sent.
    pub(super) fn keep_unsent_reset(&mut self) {
        self.next_flags = (self.next_flags | self.out.get(AT).unwrap_or(&0)) & !COUNT_CHANGES;
    }
}
