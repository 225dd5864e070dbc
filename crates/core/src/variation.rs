//! Provides the values that tests and the simulator replace: limits, random numbers and safety rules.

#[cfg(feature = "simulated")]
// SAFETY: tests/simulation/simulation.h declares both functions so, and they accept any number.
unsafe extern "C" {
    safe fn simulated_limit(limit: usize) -> usize;
    safe fn below(bound: u64) -> u64;
}

#[cfg(test)]
thread_local! {
    /// The limits that the unit test on this thread has lowered, as (default value, lowered value) pairs. `tunable` applies them.
    pub(crate) static LOWERED: std::cell::RefCell<Vec<(usize, usize)>> = const { std::cell::RefCell::new(Vec::new()) };
    /// The safety rule that the unit test on this thread has left out.
    pub(crate) static LEFT_OUT: std::cell::Cell<&'static str> = const { std::cell::Cell::new("") };
}

/// Marks `limit` as a value that tests may lower, so that small test databases reach it. In normal builds this returns `limit`
/// unchanged. The simulator lowers such limits at random.
#[inline]
pub fn tunable(limit: usize) -> usize {
    #[cfg(test)]
    if let Some((_, lowered)) = LOWERED.with_borrow(|all| all.iter().copied().find(|(usual, _)| *usual == limit)) {
        return lowered;
    }
    #[cfg(feature = "simulated")]
    return simulated_limit(limit);
    #[cfg(not(feature = "simulated"))]
    limit
}

/// Returns a non-cryptographic random number. `RandomState` alone would give the same numbers in all children of a process.
#[cfg(not(feature = "simulated"))]
pub fn random() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one((std::process::id(), std::time::Instant::now()))
}

/// Returns the next number of the simulator's seed.
#[cfg(feature = "simulated")]
pub fn random() -> u64 {
    below(u64::MAX)
}

/// Marks a safety rule, and returns true. Builds for tests leave out the rule that DQLITEPY_TEST_WITHOUT_RULE names.
#[cfg(not(feature = "planted"))]
#[inline]
pub fn keeps(_rule: &str) -> bool {
    #[cfg(test)]
    return LEFT_OUT.get() != _rule;
    #[cfg(not(test))]
    true
}

/// Returns false for the rule that DQLITEPY_TEST_WITHOUT_RULE names.
#[cfg(feature = "planted")]
pub fn keeps(rule: &str) -> bool {
    static REMOVED: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    rule != REMOVED.get_or_init(|| std::env::var("DQLITEPY_TEST_WITHOUT_RULE").unwrap_or_default())
}
