//! Stops any subset of the hosts in any order, while their programs write as they end.
//!
//! The decisions are the product's. The cluster is a record that works while a majority of the nodes runs. Each host makes one
//! request at a time, and pauses at random between them.

use dqlitepy_random::{Random, chosen_seeds};

use super::*;
use crate::{Candidate, Lease, Move};

const TICK: Duration = Duration::from_millis(100);
const RUNS: u64 = 1000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Phase {
    Waiting,
    Active,
    /// The program makes so many more writes.
    Saving(u64),
    Recording(Stage),
    Looking(Stage),
    Acting(Stage, Step),
    Uploading {
        is_needed: bool,
    },
    Gone,
}

struct Host {
    phase: Phase,
    recorded: Stage,
    candidate: Candidate,
    signal: Duration,
    ended: Duration,
    /// Its last writes must be stored. Without a lease, that holds only for programs that get their signals together.
    is_protected: bool,
}

struct World {
    hosts: Vec<Host>,
    /// Otherwise each host runs a program, and there is no lease.
    is_one_instance: bool,
    lease: Lease,
    random: Random,
    now: Duration,
    commits: u64,
    uploaded: u64,
}

type Decide = fn(&Outlook, Stage, Duration) -> Step;

impl World {
    fn below(&mut self, limit: u64) -> u64 {
        self.random.below(limit)
    }

    fn has_majority(&self) -> bool {
        2 * self.hosts.iter().filter(|it| it.phase != Phase::Gone).count() > self.hosts.len()
    }

    fn outlook(&self, own: usize) -> Outlook {
        let others = self
            .hosts
            .iter()
            .enumerate()
            .filter(|(at, it)| *at != own && it.phase != Phase::Gone);
        Outlook {
            voters: self.hosts.len(),
            others: others.map(|(_, it)| it.recorded).collect(),
            is_lease_held: !self.lease.token.is_empty(),
            is_lease_open: self.is_one_instance && !self.lease.is_accepted,
        }
    }

    fn step(&mut self, at: usize, decide: Decide) -> Result<Phase, &'static str> {
        let (works, now, writes, outlook) = (self.has_majority(), self.now, self.below(50), self.outlook(at));
        let (host, lease) = (&mut self.hosts[at], &mut self.lease);
        Ok(match host.phase {
            Phase::Active | Phase::Saving(_) if !works && host.is_protected => {
                return Err("the program has lost its majority");
            }
            Phase::Saving(_) if !works => Phase::Gone,
            Phase::Active if !self.is_one_instance && now >= host.signal => {
                host.recorded = Stage::Ending;
                Phase::Saving(writes)
            }
            Phase::Waiting if now >= host.signal => {
                host.ended = now;
                Phase::Recording(Stage::Ended)
            }
            Phase::Waiting if works && matches!(host.candidate.decide(lease, now), Move::Claim(_)) => {
                (lease.token, lease.is_accepted) = (format!("{at}-"), false);
                Phase::Active
            }
            Phase::Active if now >= host.signal || lease.is_accepted => Phase::Saving(writes),
            Phase::Saving(0) => {
                lease.token.clear();
                Phase::Waiting
            }
            Phase::Saving(left) => {
                // Another thread records this, at any time.
                if now >= host.signal && writes < 10 {
                    host.recorded = Stage::Ending;
                }
                self.commits += u64::from(host.is_protected);
                Phase::Saving(left - 1)
            }
            Phase::Recording(_) | Phase::Looking(_) | Phase::Uploading { .. } if !works => Phase::Gone,
            Phase::Recording(stage) => {
                host.recorded = stage;
                Phase::Looking(stage)
            }
            Phase::Looking(stage) => Phase::Acting(stage, decide(&outlook, stage, now.saturating_sub(host.ended))),
            Phase::Acting(stage, step @ (Step::Stay | Step::Reserve)) => {
                if step == Step::Reserve {
                    (lease.successor, lease.is_accepted) = (at.to_string(), true);
                }
                Phase::Looking(stage)
            }
            Phase::Acting(Stage::Ended, step) => Phase::Uploading {
                is_needed: step != Step::Leave,
            },
            Phase::Acting(..) => Phase::Gone,
            Phase::Uploading { is_needed } if writes < 10 => {
                self.uploaded = self.commits;
                if is_needed {
                    Phase::Recording(Stage::Done)
                } else {
                    Phase::Gone
                }
            }
            phase => phase,
        })
    }
}

fn run(seed: u64, is_one_instance: bool, decide: Decide) -> Result<(), &'static str> {
    let length = 100 * TICK;
    let lease = Lease {
        length,
        remaining: length,
        ..Lease::default()
    };
    let mut world = World {
        hosts: Vec::new(),
        is_one_instance,
        lease,
        random: Random::new(seed),
        now: Duration::ZERO,
        commits: 0,
        uploaded: 0,
    };
    let (count, spread) = (3 + 2 * world.below(2), [1, 10, 50, 200][world.below(4) as usize]);
    for at in 0..count {
        let signal = if world.below(4) == 0 {
            Duration::MAX
        } else {
            TICK * (2 + world.below(spread) as u32)
        };
        let candidate = Candidate::new(&at.to_string(), &format!("{at}-"), Duration::ZERO);
        world.hosts.push(Host {
            phase: if is_one_instance { Phase::Waiting } else { Phase::Active },
            recorded: Stage::Running,
            candidate,
            signal,
            ended: signal,
            is_protected: is_one_instance || signal <= SIGNALS / 2,
        });
    }
    while world
        .hosts
        .iter()
        .any(|it| it.signal < Duration::MAX && it.phase != Phase::Gone)
    {
        world.now += TICK / count as u32;
        let at = world.below(count) as usize;
        world.hosts[at].phase = world.step(at, decide)?;
        if world.now > LONGEST_STAY {
            return Err("a host stays without need");
        }
    }
    match world.has_majority() {
        true if world.lease.is_accepted => Err("the program was stopped without need"),
        false if !world.lease.token.is_empty() => Err("the program has lost its majority"),
        false if world.uploaded < world.commits => Err("the backup lacks commits"),
        _ => Ok(()),
    }
}

#[test]
fn no_order_of_stops_loses_a_write() {
    for seed in chosen_seeds(0..RUNS) {
        assert_eq!(run(seed, true, Outlook::decide), Ok(()), "seed {seed}");
        assert_eq!(run(seed, false, Outlook::decide), Ok(()), "seed {seed} without a lease");
    }
}

#[test]
fn planted_bugs_are_found() {
    let bugs: [Decide; 4] = [
        |_, _, _| Step::Leave,
        |it, own, waited| {
            Outlook {
                is_lease_open: false,
                ..it.clone()
            }
            .decide(own, waited)
        },
        |it, own, waited| {
            Outlook {
                is_lease_held: false,
                ..it.clone()
            }
            .decide(own, waited)
        },
        |it, own, waited| {
            Outlook {
                voters: 99,
                ..it.clone()
            }
            .decide(own, waited)
        },
    ];
    for (number, bug) in bugs.into_iter().enumerate() {
        assert!((0..RUNS).any(|seed| run(seed, true, bug).is_err()), "bug {number}");
    }
    let unannounced: Decide = |it, own, waited| {
        let mut it = it.clone();
        for stage in it.others.iter_mut().filter(|stage| **stage == Stage::Ending) {
            *stage = Stage::Running;
        }
        it.decide(own, waited)
    };
    assert!((0..RUNS).any(|seed| run(seed, false, unannounced).is_err()));
}
