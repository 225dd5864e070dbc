//! Acts on the cluster for this host's program: moves the leadership, and examines members and sessions.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlitepy::{Client, LeaderPriority, Node, Role, Session, SessionState, Tls};
use dqlitepy_base::failure::Result;
use dqlitepy_cluster::leases::Leases;
use dqlitepy_connect::{CERTIFICATE, KEY};
use dqlitepy_folder::fence::LEASES;

pub(super) const PATIENCE: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub(super) struct Member {
    pub(super) node: Arc<Node>,
    pub(super) address: String,
    pub(super) directory: PathBuf,
    pub(super) is_preferred: bool,
}

/// Returns whether a session may belong to a program under `run`, or to `run` itself.
fn is_of_program(session: &Session) -> bool {
    session.is_extension
        || session
            .database
            .as_ref()
            .is_some_and(|name| name.starts_with("dqlitepy-") && name != LEASES)
}

impl Member {
    pub(super) fn leases(&self, timeout: Duration) -> Result<Leases> {
        Leases::new(self.node.open(LEASES)?, timeout)
    }

    /// Returns whether the leader lists this node. A stand-by does not notice its own removal.
    pub(super) fn is_listed(&self) -> Result<bool> {
        let members = self.client(PATIENCE)?.members()?;
        Ok(members.iter().any(|member| member.address == self.address))
    }

    /// Prefers the node's certificate, because the environment may name the program's, which lacks a member's rights.
    pub(super) fn client(&self, timeout: Duration) -> Result<Client> {
        let [certificate, key] = [CERTIFICATE, KEY].map(|name| self.directory.join(name));
        let members = dqlitepy::directory_cluster(&self.directory)?;
        let client = match certificate.exists() {
            true => Client::with_tls(
                &[&members],
                &Tls::new(&certificate.to_string_lossy(), &key.to_string_lossy(), None)?,
            ),
            false => Client::new(&[&members]),
        }?;
        client.set_timeout(timeout)?;
        Ok(client)
    }

    /// The active host's node leads if it can, also against a preferred leader.
    pub(super) fn want_leadership(&self, is_active: bool) {
        let priority = match (is_active, self.is_preferred) {
            (true, _) => LeaderPriority::Urgent,
            (_, true) => LeaderPriority::Preferred,
            _ => LeaderPriority::Normal,
        };
        // It fails only for a node that is gone.
        let _ = self.node.set_leader_priority(priority);
    }

    /// Returns whether this node is a healthy voter that does not lead.
    pub(super) fn could_take_leadership(&self) -> Result<bool> {
        let client = self.client(PATIENCE)?;
        let status = client.status(&self.address)?;
        if status["leader"] == status["id"] || !status["doubt"].is_null() || status["storage"]["disk"] != "ok" {
            return Ok(false);
        }
        let members = client.members()?;
        Ok(members
            .iter()
            .any(|it| it.address == self.address && it.role == Role::Voter))
    }

    /// Returns the address of a member that answers and does not know leases, such as a node of go-dqlite.
    pub(super) fn member_without_leases(&self) -> Result<Option<String>> {
        let client = self.client(PATIENCE)?;
        let mut addresses = client.members()?.into_iter().map(|member| member.address);
        Ok(addresses.find(|address| client.status(address).is_ok_and(|status| status["leases"] != true)))
    }

    /// Returns the leader's term if no backup has lately read the folder.
    pub(super) fn term_without_backups(&self, leader: &str) -> Option<u64> {
        let status = self.client(PATIENCE).ok()?.status(leader).ok()?;
        let has_none = status["leader"] == status["id"] && status["storage"]["folder_backups"] == "none";
        status["term"].as_u64().filter(|_| has_none)
    }

    /// Frees the write locks that a frozen former instance has kept since before the grant. Returns whether there were any.
    pub(super) fn end_former_writers(&self, granted: Instant) -> Result<bool> {
        let (client, age) = (self.client(2 * PATIENCE)?, granted.elapsed());
        let is_former = |it: &Session| {
            let is_here = it.member == self.address && it.peer == "in-process";
            is_of_program(it)
                && !is_here
                && it.write_lock.is_some()
                && it.connected > age
                && it.state != SessionState::Committing
        };
        let former: Vec<_> = client.sessions()?.sessions.into_iter().filter(is_former).collect();
        former.iter().try_for_each(|session| client.end_session(session.id))?;
        Ok(!former.is_empty())
    }

    /// Returns for how long the oldest commit has been under way. A leader that does not answer in time counts too, because the
    /// commit may fill the link to it.
    pub(super) fn longest_commit(&self) -> Duration {
        let age = |it: &Session| match it.state {
            // A large commit counts as running until its last part.
            SessionState::Running | SessionState::Committing => it.write_lock.max(Some(it.in_state)),
            // Its pages are still arriving.
            _ => it.write_lock.filter(|held| *held >= PATIENCE && it.in_state < PATIENCE),
        };
        match self.client(2 * PATIENCE).and_then(|client| Ok(client.sessions()?)) {
            Ok(all) if all.members.iter().any(|it| it.is_leader && it.error.is_some()) => Duration::MAX,
            Ok(all) => all
                .sessions
                .iter()
                .filter(|it| is_of_program(it))
                .filter_map(age)
                .max()
                .unwrap_or_default(),
            Err(failure) if failure.is_unanswered() => Duration::MAX,
            Err(_) => Duration::ZERO,
        }
    }
}
