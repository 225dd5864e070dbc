//! Sets flags in the header of the next request, which saves them a round trip of their own. [protocol 2.1]

use super::Conn;

/// The offset of the flags in a header.
const AT: usize = 7;

const RESET: u8 = 1;
const RESET_DESCRIBES: u8 = 2;
const COUNT_CHANGES: u8 = 4;
/// The lowest of the three bits that hold the level of `shorten_first_part`.
const FIRST_PART: u8 = 8;
const OF_WORKER: u8 = 64;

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

    /// Asks that the next query's first part end after `128 << level` bytes of rows, for a level of 1 to 7. Returns true if the node
    /// will then wait for `ask_for_more` or `stop_rows`. Continuing costs a further round trip, so results over TCP are never
    /// shortened.
    pub fn shorten_first_part(&mut self, level: u8) -> bool {
        let shortens = level != 0 && self.is_ours && !self.stream.is_tcp() && !self.has_request_ahead();
        if shortens {
            self.next_flags |= level * FIRST_PART;
        }
        shortens
    }

    /// Says that the next request, a VERSION or FETCH, serves a session's own SELECT and not the SQLite extension.
    pub fn mark_next_as_workers(&mut self) {
        self.next_flags |= OF_WORKER;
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
        self.next_flags = (self.next_flags | self.out.get(AT).unwrap_or(&0)) & (RESET | RESET_DESCRIBES);
    }
}
