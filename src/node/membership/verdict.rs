//! Carries out the verdicts of `belonging` for a node with a cluster, and words them. No other code stops a node because of another
//! cluster.

use std::path::Path;

use crate::belonging::{Conflict, Content, Lone, Overlap, Own, Stage, Stop};
use crate::client::ClusterId;
use crate::error::{Detail, Error, Kind};
use crate::log;
use crate::node::directory::cluster_identity::{self, ClusterIdentity, REPLACED_ADVICE};
use crate::node::directory::files::{self, REPLACED};
use crate::node::instance::{Instance, withdrawals};
use crate::node::survey::Findings;

/// The facts from which a verdict has followed.
pub(super) struct Case<'a> {
    pub(super) own: Own,
    pub(super) found: Findings,
    pub(super) id: Option<ClusterId>,
    pub(super) dir: &'a Path,
}

impl Case<'_> {
    pub(super) fn lone(&self) -> Option<Lone> {
        match &self.own.stage {
            Stage::Member(cluster) => cluster.lone,
            Stage::Empty | Stage::Joining => None,
        }
    }

    /// Stores the reason, ends the service of `node` if that runs, and returns the error for its callers.
    ///
    /// Without the record, a supervisor's restart or the next worker would serve again whenever the other cluster is down.
    pub(super) fn stop(&self, reason: &Stop, node: Option<&Instance>) -> Error {
        let text = match reason {
            Stop::Stored => return self.stored_refusal(),
            Stop::Recovered(address) => self.recovered(address),
            Stop::Yields(address) => self.yields(address),
            Stop::TakenAddress(address) => self.taken_address(address),
            Stop::Duplicate(overlap) => self.duplicate(overlap),
        };
        let id = self.id.ok_or_else(|| Error::misuse("its cluster has no id"));
        let stored = id.and_then(|id| cluster_identity::note_replacement(self.dir, id, &text));
        let error = match &stored {
            // A shared node keeps trying to start, so that it joins the recovered cluster once its directory is empty.
            Ok(()) if matches!(reason, Stop::Recovered(_)) => Error::misuse(text),
            Ok(()) => Error::misuse(text).with_detail(Detail::Yielded),
            Err(why) => {
                let error = Error::misuse(text).with(format!("a restart will forget this refusal: {why}"));
                error.with_detail(Detail::Yielded)
            }
        };
        if let Some(node) = node {
            // The listener closes at once, because the engine would still acknowledge the writes of other processes.
            node.close_listener();
            node.callbacks().lose(error.clone());
            if matches!(reason, Stop::Yields(_)) && stored.is_ok() {
                self.withdraw(node);
            }
        }
        error
    }

    /// Tells the lone nodes that wait for this one that they may serve. If this node has yielded because it was empty, and has got
    /// data since, it removes its stored refusal instead.
    fn withdraw(&self, node: &Instance) {
        let me = &self.own.address;
        if self.is_empty() && node.callbacks().has_data() {
            // If the file cannot be removed, the other hosts still wait, and the write can be extracted from the directory.
            let _ = files::remove(self.dir, REPLACED);
            return log::error(format_args!(
                "the node at {me} has got its first write just before its refusal. What to do: keep its directory, and restart it"
            ));
        }
        let reports = self.found.survey.reports.iter();
        let waiting = reports.filter(|it| it.node.profile.as_ref().is_some_and(|profile| profile.is_unchecked));
        withdrawals::send(me, &Vec::from_iter(waiting.map(|it| it.address.clone())), node.config());
    }

    /// Logs that the node serves beside another cluster.
    pub(super) fn warn(&self, node: &Instance, conflict: &Conflict) {
        let (id, me) = (node.me().id, &self.own.address);
        match conflict {
            Conflict::Rival(other) => log::warn(format_args!(
                "node {id} at {me} is alone in its cluster, and the listed node {other} in one of its own: clusters \
                 cannot be merged, so stop the node whose data you do not need, rename its data directory, and start it with \
                 an empty one that has only its *.crt and *.key files, if any"
            )),
            Conflict::ListedElsewhere(other) => log::warn(format_args!(
                "{other} belongs to another cluster ({}), which lists this node's address {me}; this node continues with its own \
                 data. What to do: if that cluster is obsolete, stop its members for good. If this host should be its member, \
                 see docs/operating/clusters.md",
                self.members_of(other)
            )),
            Conflict::Predecessor(old) => log::warn(format_args!(
                "node {id} at {me} belongs to a recovered cluster, while {} still leads the old one ({}). Stop the old members, \
                 and start them with empty data directories",
                old.leader,
                old.members.join(", ")
            )),
            // It may be a leader that has just been replaced. Otherwise the stop follows within seconds.
            Conflict::Duplicate(_) => {}
        }
    }

    /// Returns the reason for which a lone node waits for the hosts `earlier`.
    pub(super) fn awaits(&self, earlier: &[String]) -> Error {
        let why = |it: &String| {
            self.found
                .why_silent(it)
                .map_or("it has another cluster", Error::message)
        };
        let (me, awaited) = (
            &self.own.address,
            earlier.iter().map(|it| format!("{it} ({})", why(it))),
        );
        let message = format!(
            "the node at {me} has run alone, and does not serve while a host before it in the list may have other data; it waits \
             for {}. What to do: start those hosts, with empty data directories if this host's data is to continue. Or put {me} \
             first in the list of all hosts",
            Vec::from_iter(awaited).join(", ")
        );
        Error::new(Kind::NoLeader, message).with_detail(Detail::NeedsOperator)
    }

    fn stored_refusal(&self) -> Error {
        let (reason, advice) = cluster_identity::replacement(self.dir).unwrap_or_default();
        let error = Error::misuse(format!("{reason}; {advice}"));
        match ClusterIdentity::load(self.dir).is_alone() {
            true => error.with_detail(Detail::Yielded),
            false => error,
        }
    }

    fn recovered(&self, address: &str) -> String {
        let name = |id: Option<ClusterId>| id.map(|it| it.to_string()).unwrap_or_default();
        let successor = self.found.successors.iter().find(|it| it.0 == address).map(|it| it.1);
        let tls = match self.found.why_silent(address) {
            Some(_) => ", whose new secret or certificates this host lacks",
            None => "",
        };
        format!(
            "this node's cluster {} was replaced by a recovery: its member's address {address} now belongs to the recovered \
             cluster {}{tls}. This node does not serve, because its data in {} is outdated. What to do: {REPLACED_ADVICE}",
            name(self.id),
            name(successor),
            self.dir.display()
        )
    }

    fn yields(&self, other: &str) -> String {
        let (me, survey) = (&self.own.address, &self.found.survey);
        let content =
            |address: &String, is_empty| format!("{address} {}", if is_empty { "is empty" } else { "has data" });
        let answered = survey
            .reports
            .iter()
            .map(|it| content(&it.address, it.node.is_empty() || it.members.is_empty()));
        let silent = survey
            .silent
            .iter()
            .map(|(address, _)| format!("{address} does not answer"));
        let hosts = Vec::from_iter([content(me, self.is_empty())].into_iter().chain(answered).chain(silent));
        format!(
            "this node founded a cluster of its own ({me}) while {other} belongs to another one ({}); it serves no more, because \
             clusters cannot be merged: {}. What to do: stop this host's program, rename {}, and start it with an empty data \
             directory, into which you copy only the *.crt and *.key files, if any. It then joins the other cluster. \
             `dqlitepy extract RENAMED FOLDER` saves what was written here as SQLite files. To keep this host's data instead, \
             stop all hosts, and empty the others in that way. Then, or if the list was wrong, delete {}",
            self.members_of(other),
            hosts.join(", "),
            self.dir.display(),
            self.dir.join(REPLACED).display()
        )
    }

    fn taken_address(&self, other: &str) -> String {
        format!(
            "this node has founded a cluster of its own at {}, but that is the address of a member of another cluster ({}); it \
             serves no more. What to do: if this host is that member, rename {}, and start it with the setting `cluster` and an empty \
             data directory that has only its *.crt and *.key files, if any. `dqlitepy extract RENAMED FOLDER` saves what was written \
             here. If it belongs to another project, give it another port; if that cluster is obsolete, stop its members for \
             good. In these two cases, delete {}",
            self.own.address,
            self.members_of(other),
            self.dir.display(),
            self.dir.join(REPLACED).display()
        )
    }

    fn duplicate(&self, other: &Overlap) -> String {
        format!(
            "there are two clusters of the listed nodes: the one of this node ({}), and the one that {} leads ({}). {} belongs to \
             this one, while the other one lists it too: it has lost its data, and was started as if for the first time. This \
             node serves no more, because clusters cannot be merged. What to do: to join the other cluster, stop this host's \
             program, rename {}, and start it with an empty data directory that has only its *.crt and *.key files, if any. \
             `dqlitepy extract RENAMED FOLDER` saves what was written here. If the other cluster is obsolete instead, stop its \
             members for good. Then delete {}, and the same file on this cluster's other members, and restart them",
            other.own_members.join(", "),
            other.leader,
            other.members.join(", "),
            other.shared,
            self.dir.display(),
            self.dir.join(REPLACED).display()
        )
    }

    fn is_empty(&self) -> bool {
        self.lone().is_some_and(|it| it.content != Content::Data)
    }

    /// Lists the members that the host at `address` has reported.
    fn members_of(&self, address: &str) -> String {
        let members = self.found.report(address).into_iter().flat_map(|it| &it.members);
        Vec::from_iter(members.map(|it| it.address.as_str())).join(", ")
    }
}
