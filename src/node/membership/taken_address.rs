//! Tells a lone node of another cluster that it has the address of a member.
//!
//! The members cannot stop that node. They only tell it, with a CONNECT request, whom to ask (`standing::check_caller`).

use std::time::{Duration, Instant};

use crate::client::Report;
use crate::net::Address;
use crate::node::instance::Instance;
use crate::node::instance::address_check::signal;

/// No member has this id, so the receiver cannot take the message for a member's raft connection.
const WORD: u64 = u64::from_le_bytes(*b"occupied");
const ANSWER: Duration = Duration::from_secs(1);
const AGAIN: Duration = Duration::from_secs(2);

/// Tells the lone nodes of other clusters among `reports` that they have a member's address. Raft never connects to a spare or
/// to a foreign node. `told` is the time of the last message.
pub(super) fn tell(node: &Instance, reports: &[Report], told: &mut Option<Instant>) {
    let callbacks = node.callbacks();
    if callbacks.is_removed() || told.is_some_and(|at| at.elapsed() < AGAIN) {
        return;
    }
    let lone = reports
        .iter()
        .filter(|it| it.members.len() == 1 && callbacks.foreign.contains(&it.address));
    for address in lone.flat_map(|it| Address::parse_peer(&it.address, "address")) {
        signal(WORD, &node.me().address, &address, node.tls(), ANSWER);
        *told = Some(Instant::now());
    }
}
