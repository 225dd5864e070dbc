//! Decides when a node stands for election without waiting for Raft's timers, which take seconds.
//!
//! Every such election begins with a pre-vote, which no member grants that still hears its leader. Reads are safe even if these
//! decisions are wrong, because a member that gives up a living leader still keeps its promise.

use super::cluster::Cluster;

/// Members that stand at the same time split the votes, so they take turns. All wait for a first pause, in which they notice the
/// end of the connection, and then for one turn for each voter with a lower id.
const FIRST_PAUSE_MS: u64 = 10;
const TURN_MS: u64 = 30;
/// The least pause before another attempt, its least random addition, and for how long attempts are made.
const NEXT_PAUSE_MS: u64 = 80;
const NEXT_SPREAD_MS: u64 = 120;
const TRIES_MS: u64 = 15_000;
/// For so long a message that the old leader sent before its end may still arrive and make this node follow it.
const LATE_MESSAGE_MS: u64 = 300;
/// The time that a deposed leader has for its own election before its followers stand.
const HEAD_START_MS: u64 = 300;
/// The time that a leader has to connect again, unless its host refuses connections.
const RECONNECT_MS: u64 = 1500;

/// The steps that raft has to take, in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Step {
    pub forgets_leader: bool,
    pub stands: bool,
    /// The next attempt is due after `pause` ms and a random time below `spread`.
    pub sets_timer: bool,
    pub pause: u64,
    pub spread: u64,
}

impl Step {
    fn after(pause: u64) -> Self {
        Self {
            sets_timer: true,
            pause,
            ..Self::default()
        }
    }

    fn without_leader(self) -> Self {
        Self {
            forgets_leader: true,
            ..self
        }
    }
}

/// Raft's state when an attempt is due.
#[derive(Clone, Copy, Default)]
#[repr(C)]
pub struct Candidacy {
    pub is_candidate: bool,
    /// Raft has stopped, or the member is in doubt.
    pub is_barred: bool,
    pub has_voted_for_other: bool,
    /// Entries or a snapshot of the old leader are being written, and raft cannot become a candidate meanwhile.
    pub is_writing: bool,
}

/// Another member's request for a vote.
#[derive(Clone, Copy, Default)]
#[repr(C)]
pub struct VoteRequest {
    pub candidate: u64,
    pub term: u64,
    pub last_index: u64,
    pub is_transfer: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Evidence {
    /// The leader may return at once.
    #[default]
    Weak,
    /// Its host has refused a connection, it has stepped down, or the wait for it is over.
    Gone,
    /// Its heartbeats have ended. If a message of it arrives after all, it still leads.
    Silent,
}

#[derive(Default)]
pub struct Election {
    /// The leader that is gone or was deposed, which may be this node, or 0.
    lost_leader: u64,
    lost_at: u64,
    lost_in: u64,
    evidence: Evidence,
    /// The node has followed a new leader since the loss.
    has_successor: bool,
    /// The term in which no majority can reach this leader, and since when.
    unreachable: Option<(u64, u64)>,
    resigned_at: Option<u64>,
}

impl Election {
    fn note_loss(&mut self, cluster: &Cluster, leader: u64, evidence: Evidence, now: u64) {
        (self.lost_leader, self.lost_in, self.lost_at) = (leader, cluster.standing.term, now);
        (self.evidence, self.has_successor) = (evidence, false);
    }

    /// Ends this node's election attempts once a new leader is known. If that leader transfers its leadership, a late attempt
    /// would restart the transfer's election.
    pub(super) fn note_leader(&mut self, cluster: &Cluster) {
        // A deposed leader notes its loss when it already has its successor's term.
        let is_new = cluster.standing.term > self.lost_in || self.lost_leader == cluster.standing.id;
        self.has_successor |= cluster.follows() && is_new;
    }

    fn in_turn(&self, cluster: &Cluster, pause: u64) -> Step {
        let earlier = cluster
            .voters()
            .filter(|id| *id != self.lost_leader && *id < cluster.standing.id);
        Step::after(pause + TURN_MS * earlier.count() as u64)
    }

    fn give_up_leader(&mut self, cluster: &Cluster, evidence: Evidence, pause: u64, now: u64) -> Step {
        if !cluster.votes() {
            return Step::default().without_leader();
        }
        self.note_loss(cluster, cluster.standing.leader, evidence, now);
        self.in_turn(cluster, pause).without_leader()
    }

    pub fn lost_leader(&self) -> u64 {
        self.lost_leader
    }

    pub(super) fn is_leader_gone(&self) -> bool {
        self.evidence == Evidence::Gone
    }

    /// Decides what to do when the timer has expired. `promised` is the rest of this node's promise not to vote.
    pub(super) fn attempt(&mut self, cluster: &Cluster, state: Candidacy, promised: u64, now: u64) -> Step {
        let standing = cluster.standing;
        let lost_for = now.saturating_sub(self.lost_at);
        if self.evidence == Evidence::Weak {
            self.evidence = Evidence::Gone;
        }
        let follows_again = cluster.follows() && (standing.leader, standing.term) == (self.lost_leader, self.lost_in);
        let forgets_leader = follows_again && lost_for < LATE_MESSAGE_MS && self.is_leader_gone();
        let is_decided = self.has_successor || (standing.leader != 0 && !forgets_leader);
        // A former leader that has voted, as in a transfer, leaves its successor this time.
        let successors_time = standing.election_timeout / 4;
        let step = if is_decided || state.is_barred || !cluster.votes() || lost_for > TRIES_MS {
            // The next end of a connection is a new case, also with the same leader.
            (self.lost_leader, self.evidence) = (0, Evidence::Weak);
            Step::default()
        } else if state.is_candidate {
            stand(lost_for, standing.election_timeout)
        } else if self.lost_leader == standing.id && state.has_voted_for_other && lost_for < successors_time {
            Step::after(successors_time - lost_for)
        } else if state.is_writing {
            self.in_turn(cluster, FIRST_PAUSE_MS)
        } else if promised > 0 {
            self.in_turn(cluster, promised)
        } else {
            stand(lost_for, standing.election_timeout)
        };
        Step { forgets_leader, ..step }
    }

    /// A raft connection with this follower's leader has ended.
    pub fn lose_connection(&mut self, cluster: &Cluster, now: u64) -> Step {
        // The same leader may have been elected again since.
        let is_same = (self.lost_leader, self.lost_in) == (cluster.standing.leader, cluster.standing.term);
        match is_same && self.evidence != Evidence::Weak {
            true => self.give_up_leader(cluster, Evidence::Gone, FIRST_PAUSE_MS, now),
            false => self.give_up_leader(cluster, Evidence::Weak, RECONNECT_MS, now),
        }
    }

    /// A member has connected. So it is alive, and its messages are no old ones.
    pub fn note_connection(&mut self, peer: u64) {
        if self.lost_leader == peer {
            self.lost_leader = 0;
        }
    }

    /// Nobody listens at the lost leader's address, so its process has ended.
    pub fn note_refusal(&mut self, cluster: &Cluster, now: u64) -> Step {
        if self.evidence != Evidence::Weak {
            return Step::default();
        }
        self.evidence = Evidence::Gone;
        self.in_turn(cluster, (self.lost_at + FIRST_PAUSE_MS).saturating_sub(now))
    }

    pub fn lose_silent_leader(&mut self, cluster: &Cluster, now: u64) -> Step {
        self.give_up_leader(cluster, Evidence::Silent, FIRST_PAUSE_MS, now)
    }

    /// Lets a voter without a leader stand in its turn.
    pub fn stand_soon(&mut self, cluster: &Cluster, now: u64) -> Step {
        match cluster.standing.leader {
            0 => self.give_up_leader(cluster, Evidence::Gone, FIRST_PAUSE_MS, now),
            _ => Step::default(),
        }
    }

    /// Lets this node stand before the others, because it is the likely winner. `lost_leader` is its own id if it has led, or 0.
    pub fn stand_first(&mut self, cluster: &Cluster, lost_leader: u64, now: u64) -> Step {
        self.note_loss(cluster, lost_leader, Evidence::Gone, now);
        Step::after(FIRST_PAUSE_MS)
    }

    /// Gives up the leader if a request for votes shows that it is gone. Raft refuses its vote while it has a leader.
    /// `misses_beats` tells that heartbeats are overdue, and `silent_for` is the time since raft has heard the leader.
    pub fn hear_candidate(
        &mut self,
        cluster: &Cluster,
        request: VoteRequest,
        misses_beats: bool,
        silent_for: u64,
        now: u64,
    ) -> Step {
        let standing = cluster.standing;
        if !cluster.follows() {
            Step::default()
        } else if request.candidate == standing.leader && request.term > standing.term {
            // A leader that resigns claims an empty log.
            let pause = if request.last_index == 0 {
                FIRST_PAUSE_MS
            } else {
                HEAD_START_MS
            };
            self.note_loss(cluster, standing.leader, Evidence::Weak, now);
            self.in_turn(cluster, pause).without_leader()
        } else if misses_beats && !request.is_transfer {
            self.lose_silent_leader(cluster, now)
        } else {
            // A member that does not know of its promotion has no timer, and would follow a vanished leader until TCP notices.
            let forgets_leader = !cluster.votes() && silent_for >= standing.election_timeout;
            Step {
                forgets_leader,
                ..Step::default()
            }
        }
    }

    /// Returns true if a leader whose disk has refused an entry should tell the others to stand. Their disks may be full too, so
    /// it does that once in an election timeout. Otherwise the leadership would circulate.
    pub fn announces_resignation(&mut self, election_timeout: u64, now: u64) -> bool {
        let announces = self.resigned_at.is_none_or(|time| now >= time + election_timeout);
        if announces {
            self.resigned_at = Some(now);
        }
        announces
    }

    /// Returns true if this leader must step down. `unheard` voters receive its messages but have no connection for their answers.
    /// They still follow it, although nothing is committed.
    pub fn stays_unreachable(&mut self, cluster: &Cluster, unheard: usize, now: u64) -> bool {
        let (standing, is_unreachable) = (cluster.standing, unheard > 0 && 2 * unheard >= cluster.voter_count());
        let earlier = self.unreachable.filter(|(term, _)| *term == standing.term);
        self.unreachable = is_unreachable.then_some(earlier.unwrap_or((standing.term, now)));
        self.unreachable
            .is_some_and(|(_, since)| now >= since + standing.election_timeout / 2)
    }

    pub fn is_unreachable(&self) -> bool {
        self.unreachable.is_some()
    }
}

/// The pauses grow, because a new attempt discards the votes of the last one, and these may take longer than expected.
fn stand(lost_for: u64, election_timeout: u64) -> Step {
    let pause = match lost_for / 3 {
        pause if pause > election_timeout => election_timeout,
        pause => pause.max(NEXT_PAUSE_MS),
    };
    Step {
        stands: true,
        spread: pause.max(NEXT_SPREAD_MS),
        ..Step::after(pause)
    }
}
