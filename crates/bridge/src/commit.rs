//! Exposes the `commit` module to vendor/glue/leader/commit.c and early_release.c.

use dqlitepy_core::commit::early::{self, EarlyMode, EarlyOutcome, EarlyStatement, EarlyStep};
use dqlitepy_core::commit::{Facts, Verdict, admit};
use dqlitepy_core::store::BaseState;

use crate::boundary::or_fail_node;

// SAFETY: no other code defines these names.
#[unsafe(no_mangle)]
extern "C" fn glue_commit_admit(facts: &Facts) -> Verdict {
    or_fail_node(|| admit(facts))
}

#[unsafe(no_mangle)]
extern "C" fn glue_early_may_share(mode: EarlyMode) -> bool {
    or_fail_node(|| early::may_share(mode))
}

#[unsafe(no_mangle)]
extern "C" fn glue_early_next_step(
    mode: EarlyMode,
    base: BaseState,
    statement: EarlyStatement,
    outcome: EarlyOutcome,
) -> EarlyStep {
    or_fail_node(|| early::next_step(mode, base, statement, outcome))
}
