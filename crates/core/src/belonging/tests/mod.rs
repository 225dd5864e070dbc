//! Runs two to five hosts that crash, lose their disks, or are cloned, forced, recovered or cut off, and checks three rules:
//!
//! 1. A node that has stopped never acknowledges a write again, unless it gets another directory.
//! 2. Of two clusters that know of each other's hosts and reach them, one stops within `BOUND`, or they meet an `Exception`.
//! 3. A node stops only for another cluster. An established cluster stops only for one that has a leader, or for its own recovery.
//!
//! With `--nocapture`, the test counts the histories in which two clusters have acknowledged writes side by side, by their exception.
#![allow(clippy::unwrap_used)]

mod world;

use std::collections::{BTreeMap, BTreeSet};

use dqlitepy_random::{Random, seeds_in};

use self::world::{Group, Node, Phase, Run, Table, World, number};
use super::rules::BOOT;
use super::{Bootstrap, Host, Own, Seen, Stage, Stop, Verdict, decide};

/// The seconds for which two clusters may both serve without an exception.
const BOUND: u64 = 20;

/// Why the table lets two clusters serve side by side. docs/internals/adr/0016 has the same list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Exception {
    /// A lone node without a list has restarted, and is older than `BOOT`.
    OldNodeWithoutList,
    /// The members that would have to stop list no host of the other cluster.
    Unlisted,
    /// Both have had several members, and neither lists a node that now belongs to the other.
    NoSharedNode,
    /// A recovered cluster stops for nobody.
    Recovered,
}

struct History {
    world: World,
    random: Random,
    /// The nodes that have stopped, with their clusters.
    stopped: BTreeSet<(usize, usize)>,
    /// For how many seconds each pair of leaders has served side by side without an exception.
    together: BTreeMap<(usize, usize), u64>,
    exceptions: BTreeSet<Exception>,
    reasons: BTreeSet<&'static str>,
    events: Vec<String>,
}

impl History {
    fn new(seed: u64, table: Table) -> Self {
        let mut random = Random::new(seed);
        let count = 2 + random.index(4);
        let node = |me: usize| {
            let mut list = Vec::from_iter(0..count);
            match random.below(20) {
                0 => list.swap(0, me),
                1 => list.clear(),
                2..6 if me == 0 => list.clear(),
                _ => {}
            }
            Node {
                list,
                ..Node::default()
            }
        };
        let world = World {
            table,
            now: 0,
            nodes: (0..count).map(node).collect(),
            groups: Vec::new(),
        };
        Self {
            world,
            random,
            stopped: BTreeSet::new(),
            together: BTreeMap::new(),
            exceptions: BTreeSet::new(),
            reasons: BTreeSet::new(),
            events: Vec::new(),
        }
    }

    fn play(&mut self) -> Result<(), String> {
        let count = self.world.nodes.len();
        for _ in 0..40 {
            self.disturb();
            for _ in 0..[0, 0, 1, 3, 12][self.random.index(5)] {
                self.second()?;
            }
        }
        self.events.push("all hosts run and are connected".to_owned());
        for node in 0..count {
            self.world.nodes[node].side = 0;
            self.start(node, Bootstrap::Unanimous);
        }
        (0..2 * BOUND).try_for_each(|_| self.second())
    }

    fn start(&mut self, node: usize, bootstrap: Bootstrap) {
        let run = &mut self.world.nodes[node].run;
        if run.phase == Phase::Down {
            (run.phase, run.bootstrap) = (Phase::Starting, bootstrap);
        }
    }

    fn disturb(&mut self) {
        let count = self.world.nodes.len();
        let (node, other) = (self.random.index(count), self.random.index(count));
        let (kind, source) = (self.random.below(40), self.world.group_of(other));
        let crash = |world: &mut World| world.nodes[node].run = Run::default();
        let event = match kind {
            0..18 => {
                self.start(node, Bootstrap::Unanimous);
                "starts"
            }
            18..25 => {
                crash(&mut self.world);
                "crashes"
            }
            25..28 => {
                crash(&mut self.world);
                self.world.nodes[node].disk = None;
                self.stopped.retain(|it| it.0 != node);
                "loses its disk"
            }
            28..32 => {
                self.start(node, Bootstrap::Force);
                "is forced"
            }
            32..37 => {
                self.world.nodes[node].side = self.random.below(2);
                "moves to a side of the network"
            }
            37 if node != other && source.is_some_and(|it| self.world.groups[it].is_lone) => {
                crash(&mut self.world);
                let original = self.world.groups[source.unwrap()].clone();
                self.world.add_group(
                    node,
                    Group {
                        members: [node].into(),
                        ..original
                    },
                );
                "gets a clone of a lone directory"
            }
            38 if self.may_recover(node) => {
                crash(&mut self.world);
                let former = self.world.groups[self.world.group_of(node).unwrap()].clone();
                let mut group = self.world.new_group(node);
                (group.is_lone, group.has_data, group.replaces) = (false, former.has_data, former.replaces);
                group.replaces.push((former.id, former.members));
                self.world.add_group(node, group);
                "is recovered"
            }
            _ => {
                self.world.now += BOOT.as_secs();
                "and all others get ten minutes older"
            }
        };
        self.events.push(format!("{}: {node} {event}", self.world.now));
    }

    /// The command refuses while a listed host or a member answers with a leader.
    fn may_recover(&self, node: usize) -> bool {
        let world = &self.world;
        let is_led = |it: usize| it != node && world.reaches(node, it) && world.leader(it).is_some();
        world.nodes[node].disk.as_ref().is_some_and(|it| !it.has_refusal) && !(0..world.nodes.len()).any(is_led)
    }

    fn second(&mut self) -> Result<(), String> {
        let count = self.world.nodes.len();
        self.world.now += 1;
        let first = self.random.index(count);
        for node in (0..count).map(|it| (it + first) % count) {
            if let Some(reason) = self.world.step(node) {
                self.events
                    .push(format!("{}: {node} stops: {reason:?}", self.world.now));
                self.check_stop(node, &reason)?;
                self.stopped.insert((node, self.world.group_of(node).unwrap()));
                self.world.stop(node, &reason);
            }
        }
        let serving = Vec::from_iter((0..count).filter(|it| self.world.acknowledges(*it)));
        for &node in &serving {
            let group = self.world.group_of(node).unwrap();
            if self.stopped.contains(&(node, group)) {
                return Err(format!("rule 1: {node} has stopped, and serves again"));
            }
            self.world.groups[group].has_data |= self.random.chance(200);
        }
        self.check_pairs(&serving)
    }

    fn check_stop(&mut self, node: usize, reason: &Stop) -> Result<(), String> {
        let world = &self.world;
        let (name, other) = match reason {
            Stop::Stored => return Ok(()),
            Stop::Recovered(other) => ("recovered", other),
            Stop::Yields(other) => ("yields", other),
            Stop::TakenAddress(other) => ("taken address", other),
            // The proof is some seconds old, so that leader may be gone.
            Stop::Duplicate(overlap) => ("duplicate", &overlap.leader),
        };
        self.reasons.insert(name);
        let (ours, other) = (world.group_of(node).unwrap(), number(other));
        let group = &world.groups[ours];
        let is_old = group.has_data && world.now - group.founded > BOOT.as_secs();
        let is_established = !group.is_lone || (is_old && !self.lists_others(node));
        if matches!(reason, Stop::Duplicate(_)) {
            let has_shared = |it: &Group| it.id != group.id && !it.members.is_disjoint(&group.members);
            let is_cloned = world.groups.iter().filter(|it| it.id == group.id).count() > 1;
            let is_justified = is_cloned || world.groups.iter().any(has_shared);
            is_justified.then_some(()).ok_or(format!(
                "rule 3: {node} stops, but no other cluster has had its members"
            ))
        } else if world.group_of(other).is_none_or(|theirs| theirs == ours) {
            Err(format!("rule 3: {node} stops for {other}, which has no other cluster"))
        } else if is_established && world.leader(other).is_none() && !matches!(reason, Stop::Recovered(_)) {
            Err(format!(
                "rule 3: {node} is established, and stops for {other}, which has no leader"
            ))
        } else {
            Ok(())
        }
    }

    fn check_pairs(&mut self, serving: &[usize]) -> Result<(), String> {
        let leaders = Vec::from_iter(serving.iter().copied().filter(|it| self.world.leader(*it) == Some(*it)));
        let before = std::mem::take(&mut self.together);
        for (&one, &other) in leaders
            .iter()
            .flat_map(|one| leaders.iter().map(move |other| (one, other)))
        {
            if one >= other || !self.world.reaches(one, other) || !(self.knows(one, other) || self.knows(other, one)) {
                continue;
            }
            let seconds = before.get(&(one, other)).map_or(1, |it| it + 1);
            if seconds <= BOUND {
                self.together.insert((one, other), seconds);
            } else if let Some(exception) = self.exception(one, other) {
                self.exceptions.insert(exception);
            } else {
                return Err(format!("rule 2: {one} and {other} both lead"));
            }
        }
        Ok(())
    }

    /// Returns the running members of a leader's cluster.
    fn present(&self, leader: usize) -> Vec<usize> {
        (0..self.world.nodes.len())
            .filter(|it| self.world.reaches(leader, *it) && self.world.leader(*it) == Some(leader))
            .collect()
    }

    fn group(&self, node: usize) -> &Group {
        &self.world.groups[self.world.group_of(node).unwrap()]
    }

    fn lists_others(&self, node: usize) -> bool {
        self.world.nodes[node].list.iter().any(|it| *it != node)
    }

    /// Returns true if the cluster of the leader `one` has a host of the other's cluster as a member or in a list.
    fn knows(&self, one: usize, other: usize) -> bool {
        let listed = self
            .present(one)
            .into_iter()
            .flat_map(|it| self.world.nodes[it].list.clone());
        let theirs = self.present(other);
        listed
            .chain(self.group(one).members.iter().copied())
            .any(|it| theirs.contains(&it))
    }

    fn exception(&self, one: usize, other: usize) -> Option<Exception> {
        let pairs = [(one, other), (other, one)];
        let is_claimed = |ours: usize, theirs: usize| {
            self.present(ours)
                .iter()
                .any(|it| self.group(theirs).members.contains(it))
        };
        let is_old = |it: usize| {
            !self.world.nodes[it].run.has_founded && self.world.now - self.group(it).founded > BOOT.as_secs()
        };
        let lacks_lists = |it: usize| self.present(it).iter().any(|it| !self.lists_others(*it));
        let any = |test: &dyn Fn(usize, usize) -> bool| pairs.iter().any(|(ours, theirs)| test(*ours, *theirs));
        if any(&|ours, theirs| self.group(ours).is_lone && is_claimed(ours, theirs)) {
            let is_spared = |ours, theirs| {
                self.group(ours).is_lone && is_claimed(ours, theirs) && lacks_lists(ours) && is_old(ours)
            };
            any(&is_spared).then_some(Exception::OldNodeWithoutList)
        } else if any(&|ours, _| lacks_lists(ours)) {
            Some(Exception::Unlisted)
        } else if any(&|ours, _| self.group(ours).is_lone) {
            any(&|ours, _| !self.group(ours).replaces.is_empty()).then_some(Exception::Recovered)
        } else if !any(&is_claimed) {
            Some(Exception::NoSharedNode)
        } else {
            let is_spared = |ours, theirs| is_claimed(ours, theirs) && !self.group(ours).replaces.is_empty();
            any(&is_spared).then_some(Exception::Recovered)
        }
    }
}

/// Returns the first broken rule, with the seed and the events.
fn search(table: Table, seeds: std::ops::Range<u64>) -> Result<Vec<History>, String> {
    let play = |seed| {
        let mut history = History::new(seed, table);
        match history.play() {
            Ok(()) => Ok(history),
            Err(broken) => {
                let World { nodes, groups, .. } = &history.world;
                Err(format!(
                    "{broken}\nseed {seed}\n{}\n{nodes:?}\n{groups:?}",
                    history.events.join("\n")
                ))
            }
        }
    };
    seeds.map(play).collect()
}

#[test]
fn the_table_keeps_its_rules() {
    let histories =
        search(decide, seeds_in("DQLITEPY_TEST_BELONGING_SEEDS", 0..300)).unwrap_or_else(|broken| panic!("{broken}"));
    let reasons = BTreeSet::from_iter(histories.iter().flat_map(|it| it.reasons.iter().copied()));
    assert_eq!(reasons, ["duplicate", "recovered", "taken address", "yields"].into());
    let mut counts = BTreeMap::<_, usize>::new();
    for exception in histories.iter().flat_map(|it| &it.exceptions) {
        *counts.entry(exception).or_default() += 1;
    }
    println!(
        "of {} histories, these have had two clusters with writes: {counts:?}",
        histories.len()
    );
}

#[test]
fn the_model_finds_planted_bugs() {
    fn with_cluster(own: &Own, hosts: &[Host], change: fn(&mut super::Cluster)) -> Verdict {
        let mut own = own.clone();
        if let Stage::Member(cluster) = &mut own.stage {
            change(cluster);
        }
        decide(&own, hosts)
    }
    let forgets_refusal: Table = |own, hosts| with_cluster(own, hosts, |it| it.has_refusal = false);
    let never_proves_duplicate: Table = |own, hosts| with_cluster(own, hosts, |it| it.suspicion = None);
    let forgets_founding: Table = |own, hosts| {
        with_cluster(own, hosts, |it| {
            it.lone.iter_mut().for_each(|it| it.founding.age = None);
        })
    };
    let stays_young: Table = |own, hosts| {
        with_cluster(own, hosts, |it| {
            it.lone.iter_mut().for_each(|it| it.founding.age = Some(BOOT));
        })
    };
    let takes_silence_for_recovery: Table = |own, hosts| {
        let guess = |it: &Host| Host {
            is_successor: matches!(it.seen, Seen::Silent),
            ..it.clone()
        };
        decide(own, &Vec::from_iter(hosts.iter().map(guess)))
    };
    for (rule, table) in [
        ("rule 1", forgets_refusal),
        ("rule 2", never_proves_duplicate),
        ("rule 2", forgets_founding),
        ("rule 3", stays_young),
        ("rule 3", takes_silence_for_recovery),
    ] {
        let broken = search(table, 0..2000).err().unwrap_or_default();
        assert!(broken.starts_with(rule), "{rule} holds despite its bug. {broken}");
    }
}
