//! Chooses the hosts that a survey asks.
//!
//! A node asks only addresses that its operator or its cluster has given it, a node that has connected to it, and the leaders and
//! members that those name. Any other address may belong to another cluster on purpose.

use super::facts::{Answer, Bootstrap, Cluster, Host, Own, Stage, host, leader_named_by, lists, own_leader};

impl Own {
    /// Returns the addresses to ask after `hosts` have been asked. The result is empty after three rounds at most.
    pub fn next_to_ask(&self, hosts: &[Host]) -> Vec<String> {
        let mut wanted: Vec<&String> = match &self.stage {
            _ if self.has_heard_enough(hosts) => Vec::new(),
            Stage::Empty | Stage::Joining => self.listed().collect(),
            Stage::Member(cluster) => {
                let rivals = self.listed().filter(|_| cluster.lone.is_some());
                let outsiders = cluster.witnesses().chain(&cluster.caller);
                let leaders = outsiders.clone().filter_map(|it| leader_named_by(hosts, it));
                let members = cluster.possible_members(hosts).chain(cluster.shared_members(hosts));
                rivals.chain(outsiders).chain(leaders).chain(members).collect()
            }
        };
        wanted.retain(|it| **it != self.address && host(hosts, it).is_none());
        wanted.sort();
        wanted.dedup();
        wanted.into_iter().cloned().collect()
    }

    /// Returns true if no further answer could change the verdict, so that a silent host need not delay a start.
    pub fn has_heard_enough(&self, hosts: &[Host]) -> bool {
        let mut answers = hosts.iter().filter_map(Host::answer);
        match &self.stage {
            Stage::Empty => !self.may_found() || answers.any(Answer::has_cluster),
            Stage::Joining => self.bootstrap == Bootstrap::Never || answers.any(|it| it.is_new != Some(true)),
            Stage::Member(cluster) => cluster.has_refusal || (cluster.is_before_start && own_leader(hosts).is_some()),
        }
    }

    /// Returns true if the verdict may depend on the setting `cluster` of the host that has given this answer.
    pub fn needs_list_of(&self, answer: &Answer) -> bool {
        let is_lone = matches!(&self.stage, Stage::Member(cluster) if cluster.lone.is_some());
        is_lone && self.lists_others() && answer.members.len() == 1 && !answer.lists(&self.address)
    }
}

impl Cluster {
    /// Returns the other members, and the leaders that they follow. Such a leader may have joined since this node's last list.
    pub(super) fn possible_members<'a>(&'a self, hosts: &'a [Host]) -> impl Iterator<Item = &'a String> {
        let leaders = self.others.iter().filter_map(|it| leader_named_by(hosts, it));
        self.others.iter().chain(leaders.filter(|_| !self.leads))
    }

    /// Returns the hosts that may follow the leader of an older cluster.
    fn witnesses(&self) -> impl Iterator<Item = &String> + Clone {
        let suspect = self.suspicion.iter().map(|it| &it.overlap.leader);
        self.led
            .iter()
            .flat_map(move |led| suspect.clone().chain(&led.strangers))
    }

    /// Returns the leaders that those hosts follow, if they confirm that and are no members of this cluster. A suspected leader
    /// comes first.
    pub(super) fn other_leaders<'a>(&'a self, hosts: &'a [Host]) -> impl Iterator<Item = (&'a String, &'a Answer)> {
        let named = self.witnesses().filter_map(|it| leader_named_by(hosts, it));
        named
            .filter(|it| !self.is_member(it))
            .filter_map(|it| Some((it, host(hosts, it)?.as_leader()?)))
    }

    /// Returns the members of this cluster that such a leader lists too.
    fn shared_members<'a>(&'a self, hosts: &'a [Host]) -> impl Iterator<Item = &'a String> {
        let theirs = self.other_leaders(hosts).flat_map(|(_, answer)| &answer.members);
        theirs.map(|it| &it.address).filter(|it| self.is_member(it))
    }

    fn is_member(&self, address: &str) -> bool {
        self.led.as_ref().is_some_and(|led| lists(&led.members, address))
    }
}
