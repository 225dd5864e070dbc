//! Gives a new or recovered cluster its identity, and records the addresses at which other clusters answer.

use std::time::{Duration, Instant};

use super::EngineCallbacks;
use crate::client::{Connector, Identity};
use crate::error::{Kind, Result};
use crate::log;
use crate::node::config::{Config, Goal};
use crate::node::directory::cluster_identity::ClusterIdentity;
use crate::node::directory::files::{self, Entry};
use crate::node::directory::{rehearsal, tls_settings};
use crate::node::start::Plan;

/// How long the listener waits for a peer that has not named its cluster. `MemberChecks` asks a slower one again.
const ASK_PEER: Duration = Duration::from_millis(200);
/// Members tell a node at a member's address every few seconds. After this silence they count as stopped.
const LISTED_FOR: Duration = Duration::from_secs(30);

impl EngineCallbacks {
    /// Returns a connector for `dial_member`, which needs no running node.
    pub(super) fn member_connector(&self) -> Connector {
        let connector = Connector::new(None, Vec::new()).secured(self.tls.clone());
        connector.of_cluster(self.identity.id())
    }

    /// Returns true if the node at `address`, which opens a raft or heartbeat connection, belongs to another cluster or runs an
    /// incompatible release. `cluster` is the short id in its request.
    pub(crate) fn is_foreign_peer(&self, address: &str, cluster: Option<u64>) -> bool {
        match cluster {
            Some(its) => its != 0 && self.identity.id().is_some_and(|own| own.short() != its),
            // go-dqlite sends no id, and neither does a release that is too old, so the node is asked. They never ask in return, so
            // two listeners cannot wait for each other.
            None => self
                .member_connector()
                .dial_member(address, Instant::now() + ASK_PEER)
                .is_err_and(|error| error.kind() == Kind::Misuse),
        }
    }

    pub(crate) fn note_other_cluster(&self, members: Vec<String>) {
        *self.other_clusters.lock() = members;
    }

    /// Nodes that share a configured address list can form two separate clusters by mistake. Returns true if this has happened
    /// and the node at `address` was seen in the other cluster. Returns false if that node is also a member of this node's
    /// cluster.
    pub(crate) fn is_other_cluster(&self, address: &str) -> bool {
        self.other_clusters.lock().iter().any(|other| other == address)
            && !self.others.lock().iter().any(|other| other.to_string() == address)
    }

    /// Records that a running cluster lists this lone node's address. Returns true if that was known.
    pub(crate) fn note_listed_elsewhere(&self) -> bool {
        let was_known = self.is_listed_elsewhere();
        *self.listed_elsewhere.lock() = Some(Instant::now());
        was_known
    }

    pub(super) fn is_listed_elsewhere(&self) -> bool {
        self.listed_elsewhere.lock().is_some_and(|it| it.elapsed() < LISTED_FOR)
    }

    pub(crate) fn identity(&self) -> &ClusterIdentity {
        &self.identity
    }

    /// Records that this lone node may serve as the last one of `hosts`. The lock keeps a joining member's record from being undone.
    pub(crate) fn note_turn(&self, hosts: &[String]) -> Result<()> {
        let _writing = self.moves.lock();
        self.identity.note_turn(hosts)
    }

    /// An idle node has not looked at its files, and its stop would drop the last copy of the cluster's id.
    pub(crate) fn restore_identity_before_stop(&self) {
        if self.identity.is_lost() && rehearsal::has_intact_log(&self.dir) {
            // The stop must continue, and the next start reports the loss.
            let _ = self.restore_identity();
        }
    }

    /// Writes `info.yaml` and `cluster-id` again if the next start would take the directory for another node's or cluster's. Call
    /// it only after finding the node's log there.
    pub(crate) fn restore_identity(&self) -> Result<()> {
        let is_me = |it: Entry| (it.id, &it.address) == (self.me.id, &self.me.address);
        let lacks_info = || !files::load_info(&self.dir).is_ok_and(|it| it.is_some_and(is_me));
        if !(lacks_info() || self.identity.is_lost()) || self.is_dir_gone() {
            return Ok(());
        }
        let _writing = self.moves.lock();
        let tell = |name| {
            let dir = self.dir.display();
            log::warn(format_args!(
                "{dir}: {name} was missing or damaged, and is written again"
            ));
        };
        if lacks_info() {
            files::store_info(&self.dir, &self.me).map(|()| tell(files::INFO))?;
        }
        if self.identity.is_lost() {
            self.identity.store_again().map(|()| tell("cluster-id"))?;
        }
        Ok(())
    }

    pub(crate) fn has_founded(&self) -> bool {
        *self.plan.lock() == Plan::Bootstrap
    }

    /// Creates the cluster identity if the node is being started to create or recover a cluster. In a recovery, call it only
    /// after the recovery has succeeded, because the members of the old cluster stop serving as soon as they see the new
    /// identity.
    pub(crate) fn name_cluster(&self, config: &Config) -> Result<()> {
        let plan = *self.plan.lock();
        match plan {
            Plan::Bootstrap if self.identity.id().is_none() => self.identity.found(config.hold.has_begun()),
            Plan::Recover if config.goal == Goal::Recover => {
                let members = files::load_cluster(&self.dir).into_iter().chain(self.known.clone());
                let mut former: Vec<String> = members.map(|member| member.address).collect();
                former.sort();
                former.dedup();
                let mut identity = Identity::recovered(self.identity.get(), former);
                if let Some(id) = self.identity.id() {
                    identity.inherit(id, *self.recovered_at.lock());
                }
                // The lost members may have missed the last change of the certificates.
                for tls in tls_settings::former(&self.dir).iter().chain(&self.tls) {
                    identity.sign_recovery(&self.me.address, tls);
                }
                self.identity.set(identity)?;
                self.keep(std::slice::from_ref(&self.me), self.moves(), self.lists())
                    .map(drop)
            }
            // The node has moved, and its former address must not count as another member.
            Plan::Recover => self
                .keep(std::slice::from_ref(&self.me), self.moves(), self.lists())
                .map(drop),
            _ => Ok(()),
        }
    }
}
