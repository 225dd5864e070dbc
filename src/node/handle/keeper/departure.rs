//! Hands a node's vote over when the last process of its host leaves a cluster of two, so that the other host keeps a majority.
//!
//! Workers often end together, and the last one need not run the node. It then waits until it has taken the node over.

use std::fs::File;
use std::sync::Weak;
use std::thread;
use std::time::{Duration, Instant};

use crate::client::{Role, assign, members_of};
use crate::error::Kind;
use crate::net::Address;
use crate::node::directory::claims::Claims;
use crate::node::directory::files::{self, entry};
use crate::node::handle::Node;
use crate::node::handle::keeper::{Keeper, Place};
use crate::node::handle::shared_node::greet;
use crate::node::instance::end_of_drain;
use crate::{limits, log};

/// The interval at which the last process checks whether it has the node.
const POLL: Duration = Duration::from_millis(5);

impl Keeper {
    /// Shows the host's other processes that this one uses the extension. `dir` is a new descriptor of the data directory.
    pub(crate) fn announce_extension(&self, dir: File) {
        self.extension.get_or_init(|| Claims(dir)).announce_extension();
    }

    /// Like `announce_departure`, for a keeper of the extension that can have the node.
    pub(super) fn withdraw_extension(&self) -> Option<Address> {
        self.extension.get()?.withdraw();
        let can_run = self.has_node() || matches!(self.place(), Place::Undecided | Place::Elsewhere);
        can_run.then(|| self.announce_departure())?
    }

    /// In a cluster of two, tells the host's other processes that this one leaves, and returns the other member.
    pub(crate) fn announce_departure(&self) -> Option<Address> {
        self.node.forgo_vote_if_joining();
        let partner = self.node.partner()?;
        self.state.lock().is_departing = true;
        // In this order: a process that sees a serving node without handles concludes that the extension keeps it.
        self.claims.withdraw_serving();
        if let Some(handle) = self.handle.get().and_then(Weak::upgrade) {
            handle.withdraw();
        }
        Some(partner)
    }

    /// Follows `announce_departure`.
    pub(crate) fn hand_over_if_last(&self, partner: &Address, deadline: Instant) {
        let is_last = || !self.claims.sees_handles() && !self.claims.is_serving();
        if !is_last() || !self.node.reaches(partner, deadline) {
            return;
        }
        while is_last() && Instant::now() < deadline {
            match self.place() {
                // A handle without a keeper would keep the node running without its vote.
                Place::Here(_) if self.node.instance().is_some_and(|it| it.has_one_handle()) => {
                    return self.node.try_handover(deadline);
                }
                // A node that is starting would take the vote back.
                Place::Undecided | Place::Elsewhere if self.has_node() || !files::has_handed_over(&self.dir) => {
                    thread::sleep(POLL);
                }
                // A process that exits while it starts the node can release the directory before the node's files.
                Place::Unshared if !self.finds_other_node() => thread::sleep(POLL),
                _ => return,
            }
        }
    }

    fn finds_other_node(&self) -> bool {
        let config = self.node.config.lock().clone();
        greet(&config).is_ok() && !self.has_node()
    }
}

impl Node {
    /// Hands over if this unshared node is one of two. Only `stop` may follow, which does the same for a shared node.
    pub(crate) fn hand_over_to_partner(&self) {
        let deadline = end_of_drain(Instant::now() + self.config.lock().options.stop_timeout.get());
        let is_own = self.running().is_ok_and(|it| it.backend.own().is_some());
        if is_own {
            self.forgo_vote_if_joining();
        }
        if is_own && self.partner().is_some_and(|it| self.reaches(&it, deadline)) {
            self.try_handover(deadline);
        }
    }

    /// Makes a joining node give up its vote. Otherwise the join could make the node one of two voters after `partner` has found
    /// no partner.
    fn forgo_vote_if_joining(&self) {
        if let Some(node) = self.instance().filter(|it| it.background().waits()) {
            let deadline = end_of_drain(Instant::now() + limits::STOP.get());
            drop(node.background().give_vote_away(&node, deadline));
        }
    }

    /// Returns the other member of a cluster of two.
    fn partner(&self) -> Option<Address> {
        let (me, members) = match self.instance() {
            Some(it) => (it.me().id, it.members().ok()?.iter().map(entry).collect()),
            None => {
                let dir = self.config.lock().dir.clone();
                let read = move || Some((files::load_info(&dir).ok()??.id, files::load_cluster(&dir)));
                self.look.within(limits::DIRECTORY_LOOK, read)??
            }
        };
        match members.as_slice() {
            [own, other] | [other, own] if own.id == me => Address::parse_peer(&other.address, "address").ok(),
            _ => None,
        }
    }

    fn reaches(&self, partner: &Address, deadline: Instant) -> bool {
        let tls = self
            .instance()
            .map_or_else(|| self.config.lock().tls.clone(), |it| it.config().tls.clone());
        // A frozen partner must leave time for the stop.
        let limit = deadline.saturating_duration_since(Instant::now()) / 4;
        members_of(partner, tls.as_deref(), limit).len() == 2
    }

    fn try_handover(&self, deadline: Instant) {
        let done = self
            .handover_until(Some(deadline))
            .or_else(|error| match self.instance() {
                // A partner that has just started may not vote yet, and can miss the transfer. As the only voter it elects itself.
                Some(node) if error.kind() == Kind::Internal && node.status()?.leads => {
                    assign(&*self.connector()?, node.me().id, Role::Spare, deadline)
                }
                _ => Err(error),
            });
        if let Err(error) = done {
            // It is no fault if both hosts stop together. Otherwise the other one warns that it has no leader.
            log::info(format_args!("the node stops without handing its vote over: {error}"));
        }
    }
}
