//! Simulates hosts that ask each other and obey the table. Each step is a second.
//!
//! Raft is left out: a cluster has one list of members, which all vote, and has a leader wherever most of them run. Hosts answer at
//! once or never.

use std::collections::BTreeSet;
use std::time::Duration;

use super::super::{
    Answer, Bootstrap, Cluster, Conflict, Content, Founding, Host, Id, Led, Lone, Member, Own, Seen, Stage, Stop,
    Suspicion, Verdict,
};

const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) type Table = fn(&Own, &[Host]) -> Verdict;

/// A cluster. A clone of a directory is another one with the same id.
#[derive(Clone, Debug)]
pub(super) struct Group {
    pub(super) id: usize,
    pub(super) members: BTreeSet<usize>,
    pub(super) is_lone: bool,
    pub(super) founded: u64,
    pub(super) has_data: bool,
    /// The ids of the clusters that it was recovered from, with their members.
    pub(super) replaces: Vec<(usize, BTreeSet<usize>)>,
}

#[derive(Clone, Debug)]
pub(super) struct Disk {
    pub(super) group: usize,
    pub(super) has_refusal: bool,
    has_had_turn: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Down,
    Starting,
    Founder,
    Joining,
    /// A lone node answers surveys, but takes neither clients nor members.
    Held,
    Serving,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Node {
    pub(super) list: Vec<usize>,
    pub(super) disk: Option<Disk>,
    /// Hosts reach each other only on the same side of the network.
    pub(super) side: u64,
    pub(super) run: Run,
}

/// What a crash forgets.
#[derive(Clone, Debug, Default)]
pub(super) struct Run {
    pub(super) phase: Phase,
    pub(super) bootstrap: Bootstrap,
    pub(super) has_founded: bool,
    suspicion: Option<Suspicion>,
    withdrawn: BTreeSet<usize>,
}

pub(super) struct World {
    pub(super) table: Table,
    pub(super) now: u64,
    pub(super) nodes: Vec<Node>,
    pub(super) groups: Vec<Group>,
}

pub(super) fn address(node: usize) -> String {
    node.to_string()
}

pub(super) fn number(address: &str) -> usize {
    address.parse().unwrap()
}

impl Disk {
    pub(super) fn of(group: usize) -> Self {
        Self {
            group,
            has_refusal: false,
            has_had_turn: false,
        }
    }
}

impl World {
    pub(super) fn group_of(&self, node: usize) -> Option<usize> {
        Some(self.nodes[node].disk.as_ref()?.group)
    }

    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        self.nodes[from].side == self.nodes[to].side
            && !matches!(self.nodes[to].run.phase, Phase::Down | Phase::Starting)
    }

    /// Returns the leader that `node` follows.
    pub(super) fn leader(&self, node: usize) -> Option<usize> {
        let group = self.group_of(node)?;
        let members = &self.groups[group].members;
        let present = Vec::from_iter(
            members
                .iter()
                .filter(|it| self.group_of(**it) == Some(group) && self.reaches(node, **it)),
        );
        (2 * present.len() > members.len()).then(|| *present[0])
    }

    pub(super) fn acknowledges(&self, node: usize) -> bool {
        self.nodes[node].run.phase == Phase::Serving && self.leader(node).is_some()
    }

    pub(super) fn add_group(&mut self, node: usize, group: Group) {
        self.nodes[node].disk = Some(Disk::of(self.groups.len()));
        self.groups.push(group);
    }

    pub(super) fn new_group(&self, node: usize) -> Group {
        Group {
            id: self.groups.len(),
            members: [node].into(),
            is_lone: true,
            founded: self.now,
            has_data: false,
            replaces: Vec::new(),
        }
    }

    /// Lets a node survey the others and obey the table. Returns the reason if it has to stop, which `stop` then does.
    pub(super) fn step(&mut self, node: usize) -> Option<Stop> {
        let phase = self.nodes[node].run.phase;
        if phase == Phase::Down {
            return None;
        }
        if let Some(suspicion) = &mut self.nodes[node].run.suspicion {
            suspicion.grow(Duration::from_secs(1));
        }
        let own = self.own(node);
        let verdict = (self.table)(&own, &self.survey(node, &own));
        let before = self.nodes[node].run.suspicion.take();
        let is_lone = self.group_of(node).is_some_and(|it| self.groups[it].is_lone);
        self.nodes[node].run.phase = match (verdict, phase) {
            (Verdict::Stop(reason), _) => return Some(reason),
            (Verdict::Found, _) => {
                self.add_group(node, self.new_group(node));
                self.note_turn(node);
                self.nodes[node].run.has_founded = true;
                Phase::Serving
            }
            (Verdict::Join, Phase::Joining) => self.join(node),
            (Verdict::Join, _) => Phase::Joining,
            (Verdict::Wait(_), Phase::Starting) => Phase::Founder,
            (Verdict::Wait(_), _) => phase,
            (Verdict::Serve(_), Phase::Starting) if is_lone && own.lists_others() => Phase::Held,
            (Verdict::Serve(conflict), _) => {
                if let Some(Conflict::Duplicate(overlap)) = conflict {
                    self.nodes[node].run.suspicion = Some(Suspicion::after(before, overlap, ELECTION_TIMEOUT));
                }
                self.note_turn(node);
                Phase::Serving
            }
        };
        None
    }

    pub(super) fn stop(&mut self, node: usize, reason: &Stop) {
        if matches!(reason, Stop::Yields(_)) {
            for other in self.nodes[node].list.clone() {
                if self.reaches(node, other) && self.nodes[other].run.phase == Phase::Held {
                    self.nodes[other].run.withdrawn.insert(node);
                }
            }
        }
        self.nodes[node].run = Run::default();
        self.nodes[node].disk.as_mut().unwrap().has_refusal = true;
    }

    fn note_turn(&mut self, node: usize) {
        self.nodes[node].disk.as_mut().unwrap().has_had_turn = true;
    }

    fn join(&mut self, node: usize) -> Phase {
        let is_open = |it: &&usize| self.reaches(node, **it) && self.acknowledges(**it);
        let Some(group) = self.nodes[node]
            .list
            .iter()
            .find(is_open)
            .and_then(|it| self.group_of(*it))
        else {
            return Phase::Joining;
        };
        self.groups[group].members.insert(node);
        self.groups[group].is_lone = false;
        self.nodes[node].disk = Some(Disk::of(group));
        Phase::Serving
    }

    fn members(&self, group: usize) -> Vec<Member> {
        self.groups[group].members.iter().copied().map(member).collect()
    }

    fn own(&self, node: usize) -> Own {
        let Node { list, disk, run, .. } = &self.nodes[node];
        Own {
            address: address(node),
            list: list.iter().copied().map(address).collect(),
            bootstrap: run.bootstrap,
            stage: match disk {
                None if run.phase == Phase::Joining => Stage::Joining,
                None => Stage::Empty,
                Some(disk) => Stage::Member(Box::new(self.cluster(node, disk))),
            },
        }
    }

    fn cluster(&self, node: usize, disk: &Disk) -> Cluster {
        let (Node { list, run, .. }, group) = (&self.nodes[node], &self.groups[disk.group]);
        let others = group
            .members
            .iter()
            .copied()
            .filter(|it| *it != node)
            .map(address)
            .collect();
        if run.phase == Phase::Starting {
            return Cluster {
                has_refusal: disk.has_refusal,
                is_before_start: true,
                others,
                ..Cluster::default()
            };
        }
        let calls = |it: &usize| {
            let theirs = self.group_of(*it).filter(|theirs| *theirs != disk.group);
            self.reaches(node, *it) && theirs.is_some_and(|theirs| self.groups[theirs].members.contains(&node))
        };
        // The node remembers only the last caller, so they take turns.
        let callers = Vec::from_iter((0..self.nodes.len()).filter(calls));
        Cluster {
            others,
            leads: self.leader(node) == Some(node),
            lone: group.is_lone.then(|| Lone {
                content: if group.has_data { Content::Data } else { Content::Blank },
                awaits_turn: run.phase == Phase::Held && !disk.has_had_turn,
                founding: Founding {
                    is_in_this_run: run.has_founded,
                    age: Some(Duration::from_secs(self.now - group.founded)),
                    is_restore: false,
                },
            }),
            led: self
                .leader(node)
                .filter(|_| run.phase == Phase::Serving)
                .map(|leader| Led {
                    leader: member(leader),
                    members: self.members(disk.group),
                    strangers: list
                        .iter()
                        .copied()
                        .filter(|it| !group.members.contains(it))
                        .map(address)
                        .collect(),
                    is_recovered: !group.replaces.is_empty(),
                }),
            suspicion: run.suspicion.clone(),
            caller: callers
                .get(self.now as usize % callers.len().max(1))
                .copied()
                .map(address),
            ..Cluster::default()
        }
    }

    fn survey(&self, node: usize, own: &Own) -> Vec<Host> {
        let mut hosts = Vec::new();
        for _ in 0..3 {
            let next = own.next_to_ask(&hosts);
            hosts.extend(next.iter().map(|it| self.see(node, own, number(it))));
        }
        assert_eq!(own.next_to_ask(&hosts), [""; 0], "a survey needs a fourth round");
        hosts
    }

    fn see(&self, node: usize, own: &Own, other: usize) -> Host {
        let (ours, theirs) = [node, other]
            .map(|it| self.group_of(it).map(|it| &self.groups[it]))
            .into();
        let is_reached = self.reaches(node, other);
        let seen = match (theirs, self.nodes[other].run.phase) {
            _ if !is_reached && self.nodes[node].run.withdrawn.contains(&other) => Seen::Withdrawn,
            _ if !is_reached => Seen::Silent,
            (None, Phase::Founder) => Seen::Founder,
            (None, _) => Seen::Answer(Answer {
                is_new: Some(true),
                is_empty: true,
                ..Answer::default()
            }),
            (Some(theirs), _) => {
                let mut answer = Answer {
                    is_new: Some(false),
                    is_empty: !theirs.has_data && theirs.members.len() == 1,
                    id: if ours.is_some_and(|it| it.id == theirs.id) {
                        Id::Ours
                    } else {
                        Id::Other
                    },
                    leader: self.leader(other).map(address),
                    members: theirs.members.iter().copied().map(member).collect(),
                    list: None,
                };
                let list = self.nodes[other].list.iter().copied().map(address);
                answer.list = own.needs_list_of(&answer).then(|| list.collect());
                Seen::Answer(answer)
            }
        };
        let replaces = |(ours, theirs): (&Group, &Group)| {
            theirs
                .replaces
                .iter()
                .any(|it| it.0 == ours.id && it.1.contains(&other))
        };
        Host {
            address: address(other),
            is_successor: is_reached && ours.zip(theirs).is_some_and(replaces),
            seen,
        }
    }
}

/// A node's default id follows from its address.
fn member(node: usize) -> Member {
    Member {
        id: node as u64,
        address: address(node),
        votes: true,
    }
}
