//! Finds the leader of a cluster, and asks it how much of the log is committed.

mod ancestry;
mod binding;
pub(super) mod cluster_choice;
pub(super) mod connector;
mod contacts;
mod copy;
pub(super) mod dialer;
pub(super) mod expected;
pub(super) mod host_node;
pub(super) mod inquirer;
pub(super) mod introduction;
mod probes;
pub(super) mod read_index;
pub(super) mod search;
pub(super) mod survey;
