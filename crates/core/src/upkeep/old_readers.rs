//! Decides which readers end before the memory limit is reached. A reader keeps the former content of each page that has changed
//! since it began, so time is counted here in pages that the node has applied.
//!
//! An ended transaction stays open without its snapshot, and its statements fail until the client rolls it back. Otherwise they
//! would run outside of any transaction.

const PAGES_BETWEEN_CHECKS: u64 = 256;
/// Ending readers is not worth fewer bytes.
const LEAST_KEPT: u64 = 4 << 20;

pub fn is_check_due(before: u64, now: u64) -> bool {
    now / PAGES_BETWEEN_CHECKS != before / PAGES_BETWEEN_CHECKS
}

/// Returns true if readers keep so many bytes that the memory budget has to admit them.
pub fn keep_much(kept: u64) -> bool {
    kept > LEAST_KEPT
}

/// All readers of at least half the age of the oldest one end, so that a few checks end any number of them.
pub fn must_end(began: u64, oldest: u64, now: u64) -> bool {
    began <= oldest.midpoint(now)
}

/// The treatment of a statement in an ended transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
pub enum AfterEnd {
    #[default]
    Fails,
    FailsAndRollsBack,
    Runs,
}

/// `begins_with` compares the statement's first word.
pub fn after_end(begins_with: impl Fn(&str) -> bool) -> AfterEnd {
    // Sessions send BEGIN to find out whether a transaction is open.
    if begins_with("ROLLBACK") || begins_with("BEGIN") {
        AfterEnd::Runs
    } else if begins_with("COMMIT") || begins_with("END") {
        // Drivers return a connection to their pool after a failed COMMIT.
        AfterEnd::FailsAndRollsBack
    } else {
        AfterEnd::Fails
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_follow_the_pages_whatever_the_size_of_commits() {
        let checks = |pages: u64| {
            (0..1024 / pages)
                .filter(|n| is_check_due(n * pages, (n + 1) * pages))
                .count()
        };
        assert_eq!([1, 64, 512].map(checks), [4, 4, 2]);
        assert!(!keep_much(1 << 20) && keep_much(5 << 20));
    }

    #[test]
    fn each_check_ends_the_older_half() {
        let (mut readers, mut left): (Vec<u64>, _) = ((1..128).collect(), Vec::new());
        while let Some(&oldest) = readers.first().filter(|_| left.len() < 10) {
            readers.retain(|began| !must_end(*began, oldest, 128));
            left.push(readers.len());
        }
        assert_eq!(left, [63, 31, 15, 7, 3, 1, 0]);
    }

    #[test]
    fn an_ended_transaction_can_only_be_left() {
        let judge = |verb: &str| after_end(|word| word == verb);
        assert_eq!(["SELECT", "INSERT", "RELEASE"].map(judge), [AfterEnd::Fails; 3]);
        assert_eq!(["COMMIT", "END"].map(judge), [AfterEnd::FailsAndRollsBack; 2]);
        assert_eq!(["ROLLBACK", "BEGIN"].map(judge), [AfterEnd::Runs; 2]);
    }
}
