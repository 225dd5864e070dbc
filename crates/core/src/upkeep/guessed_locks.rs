//! Decides about write locks that transactions take on the guess that they will write. Until its client claims it, such a lock
//! must fail no writer, because the transaction may only read. Times are in milliseconds.

use crate::variation::keeps;

/// The time that a transaction gets between its first read and its first write.
const GRACE_MS: u64 = 250;
/// The grant and the claim travel for one round trip, and the client may have to fetch pages.
const ROUND_TRIPS: u64 = 3;

/// Returns whether an unclaimed lock that was granted `age` ago yields to a waiting writer.
pub fn is_overdue(age: u64, round_trip: u64) -> bool {
    keeps("guess_yields") && age >= GRACE_MS + ROUND_TRIPS * round_trip
}

/// Returns whether a request stays in the queue after its timeout. A refused guess causes no error, so it leaves.
pub fn prolongs_wait(holder_guesses: bool, waiter_guesses: bool) -> bool {
    keeps("guess_prolongs_wait") && holder_guesses && !waiter_guesses
}
