//! Monitors a node's client sessions: derives their states, collects metrics and totals, logs warnings, and decides which idle
//! transactions to end.
//!
//! The C code in vendor/glue records timestamps and calls this module through `engine/sessions.rs`. It holds the event loop's
//! lock during these calls, so nothing here blocks.

pub(crate) mod attempts;
mod facts;
mod ledger;
mod literals;
mod monitor;
#[cfg(test)]
mod tests;

use std::fs;

pub(crate) use facts::{Facts, LONGEST_STATEMENT, Texts, Times};
pub(crate) use ledger::{LONGEST_SUMMED, Masked};
pub(crate) use literals::Meaning;
pub(crate) use monitor::{Cause, Limits, Monitor, Verdict};

use crate::wire::Process;
pub(crate) use crate::wire::{Subject, Totals};

/// Returns the id and name of a client's process, if known. `announcement` is the client's own report of both. `verified` is the
/// process id according to the kernel, which overrides the reported id.
pub(crate) fn client_process(verified: Option<u32>, announcement: &str) -> Option<Process> {
    match (verified, Process::announced(announcement)) {
        (Some(id), Some(announced)) => Some(Process { id, ..announced }),
        (Some(id), None) => Some(named(id, &id.to_string())),
        (None, announced) => announced,
    }
}

/// Returns the id and name of this process, which a client session reports to the node.
pub(crate) fn own_process() -> Process {
    // In a container, /proc may number the processes differently.
    named(std::process::id(), "self")
}

fn named(id: u32, folder: &str) -> Process {
    let name = fs::read_to_string(format!("/proc/{folder}/comm"));
    Process::new(id, &name.unwrap_or_default())
}
