//! Transfers the leadership at a user's request, and finds the cause if that fails.

use std::time::Instant;

use crate::client::connection::queries::Member;
use crate::client::membership::client::{Client, find};
use crate::client::membership::probe::probe;
use crate::client::membership::status::{More, more};
use crate::client::membership::{change, roles};
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::wire::Role;

/// A third member may win a transfer's election. Without a limit, two callers with different aims would keep deposing leaders.
const ATTEMPTS: u32 = 3;

impl Client {
    /// Transfers the leadership to node `id`, or to any other voter if `id` is 0.
    pub fn transfer(&self, id: u64) -> Result<()> {
        let deadline = self.deadline();
        let (present, leader) = self.cluster_and_leader(deadline)?;
        let (moved, candidates) = if id == 0 {
            let leads = present.iter().find(|member| member.address == leader);
            let peers = probe(&self.connector, &present, deadline);
            let heirs = roles::next_leaders(&peers, leads.map_or(0, |member| member.id));
            let is_candidate = |member: &&Member| member.role == Role::Voter && member.address != leader;
            let moved = change::offer_lead(&self.connector, &leader, &heirs, Instant::now(), deadline);
            (moved, present.iter().filter(is_candidate).collect())
        } else {
            let doing = format!("node {id} cannot lead");
            let member = find(&present, id).map_err(|error| error.at(&doing))?;
            if member.role != Role::Voter {
                let what = change::name(member.role);
                return Err(Error::misuse(format!("{doing}: it is a {what}; make it a voter first")));
            }
            (self.transfer_to(member, leader.clone(), deadline), vec![member])
        };
        moved.map_err(|error| match error.kind() {
            Kind::Interrupted | Kind::Shutdown => error,
            _ => {
                let causes = candidates.iter().filter_map(|it| self.cause(it, &leader, deadline));
                causes.fold(error, Error::with)
            }
        })
    }

    fn transfer_to(&self, member: &Member, mut leader: String, deadline: Instant) -> Result<()> {
        let mut attempts = 0..ATTEMPTS;
        while leader != member.address {
            if attempts.next().is_none() {
                let text =
                    format!("{leader} has taken the leadership instead: it is preferred, or another transfer runs");
                return Err(Error::new(Kind::Retry, text));
            }
            change::offer_lead(&self.connector, &leader, &[member.id], Instant::now(), deadline)?;
            leader = self.connector.leader(deadline)?.1;
        }
        Ok(())
    }

    fn state_of(&self, address: &str, deadline: Instant) -> Result<Option<More>> {
        let limit = deadline.min(Instant::now() + limits::PROBE);
        more(&mut self.connector.dial_member(address, limit)?.0, limit)
    }

    /// Diagnoses why the leadership transfer to `member` failed, for the error message. Returns None if the deadline has passed.
    fn cause(&self, member: &Member, leader: &str, deadline: Instant) -> Option<String> {
        let ask = |address: &str| self.state_of(address, deadline);
        if Instant::now() >= deadline {
            return None;
        }
        // The leader is asked first, so that entries written meanwhile do not count as a lag.
        let newest = ask(leader).ok().flatten().map(|state| state.last_index);
        let cause = match ask(&member.address) {
            Ok(state) => obstacle(state.as_ref(), newest),
            Err(error) => format!("does not answer ({error}). What to do: start it, or choose another voter"),
        };
        Some(format!("node {} at {} {cause}", member.id, member.address))
    }
}

/// Returns a message that explains why a reachable node has not become the leader. `state` is that node's status, and `newest` is
/// the leader's last log index.
fn obstacle(state: Option<&More>, newest: Option<u64>) -> String {
    let lag = state
        .zip(newest)
        .map(|(it, newest)| newest.saturating_sub(it.last_index));
    match (state, lag) {
        (Some(More { doubt: Some(doubt), .. }), _) => format!(
            "is in doubt ({}). What to do: wait until it has caught up",
            doubt.reason
        ),
        (Some(More { leader: 0, .. }), _) => {
            "hears no leader. What to do: check that the members can reach each other".to_owned()
        }
        (_, Some(lag @ 1..)) => {
            format!("lacks {lag} entries of the leader's log. What to do: try again when it has caught up")
        }
        _ => "answers, but has not won an election in time. What to do: check its disk, and that it reaches the other voters"
            .to_owned(),
    }
}
