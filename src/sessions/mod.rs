//! Interprets what a node records about its clients' sessions: their states, the metrics of the node's work, what is logged, and which
//! idle transactions are ended.
//!
//! The glue records times and calls these rules through `engine/sessions.rs`. It does so with the loop lock, so nothing here blocks.

mod facts;
mod literals;
mod monitor;
#[cfg(test)]
mod tests;

use std::fs;

pub(crate) use facts::{Facts, LONGEST_STATEMENT, Texts, Times};
pub(crate) use monitor::{Cause, Limits, Monitor, Verdict};

use crate::wire::Process;

/// Returns a client's process. `verified` is its id according to the kernel, which counts more than the client's own `announcement`.
pub(crate) fn client_process(verified: Option<u32>, announcement: &str) -> Option<Process> {
    match (verified, Process::announced(announcement)) {
        (Some(id), Some(announced)) => Some(Process { id, ..announced }),
        (Some(id), None) => Some(named(id, &id.to_string())),
        (None, announced) => announced,
    }
}

/// Returns this process, as a session announces it to the node.
pub(crate) fn own_process() -> Process {
    // In a container, /proc may number the processes differently.
    named(std::process::id(), "self")
}

fn named(id: u32, folder: &str) -> Process {
    let name = fs::read_to_string(format!("/proc/{folder}/comm"));
    Process::new(id, &name.unwrap_or_default())
}
