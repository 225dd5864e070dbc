//! Lets the model tests leave out a safety rule, to show that they notice its absence.

use std::sync::LazyLock;

/// Marks a safety rule, and returns true. Only the unit tests leave out the rule that `DQLITEPY_TEST_WITHOUT_RULE` names.
pub(crate) fn keeps(rule: &str) -> bool {
    static LEFT_OUT: LazyLock<String> =
        LazyLock::new(|| std::env::var("DQLITEPY_TEST_WITHOUT_RULE").unwrap_or_default());
    !cfg!(test) || rule != *LEFT_OUT
}
