//! Exposes the `commit` module to vendor/glue/leader/commit.c.

use dqlitepy_core::commit::{Facts, Verdict, admit};

use crate::boundary::or_fail_node;

// SAFETY: no other code defines this name.
#[unsafe(no_mangle)]
extern "C" fn glue_commit_admit(facts: &Facts) -> Verdict {
    or_fail_node(|| admit(facts))
}
