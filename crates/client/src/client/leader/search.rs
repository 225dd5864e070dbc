//! Searches several nodes for the leader until the deadline. The nodes are asked in parallel and repeatedly, so a hung node
//! delays no other. The leaders and members named in their answers are asked too.
//!
//! A member list may be outdated, and another cluster may now exist at one of its addresses. So a node gets an extra check if its
//! address came only from a member list. Its own member list must be empty or contain a known member of the target cluster
//! (`Search::cluster`).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crate::client::connection::Conn;
use crate::client::connection::interrupt::{Wake, WakeSlot};
use crate::client::connection::queries::{Member, members};
use crate::client::leader::ancestry::HAS_USED;
use crate::client::leader::contacts::{belongs, is_same};
use crate::client::leader::inquirer::{Answer, FOREIGN, Found, Inquirer};
use crate::client::leader::introduction::UPGRADE_ADVICE;
use crate::error::{Detail, Error, Kind, Result};
use crate::fork;
use crate::limits;
use crate::sys;
use crate::wire::Role;

/// The minimum pause between two requests to one node. The pause grows to `LONGEST_PAUSE` as the search goes on, so that a quick
/// election is noticed quickly and a long one causes little traffic.
const SHORTEST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

/// How much later than the listed nodes the remembered members are asked. Usually that saves their connections.
const HEAD_START: Duration = Duration::from_millis(25);

/// The maximum number of addresses that one search asks. It bounds the work that a faulty node's member list can cause.
const MOST_CANDIDATES: usize = 100;

pub(super) struct Search<'a> {
    inquirer: &'a Inquirer,
    began: Instant,
    deadline: Instant,
    candidates: Vec<Candidate>,
    /// The addresses of the cluster's voters, from the most recent member list received.
    voters: Vec<String>,
    /// The known members of the target cluster, collected from the nodes' member lists. A node's list is used only if the caller
    /// gave that node's address, or if the node was verified to be in the same cluster.
    cluster: Vec<Member>,
    asked: usize,
    replies: Receiver<News>,
    reply: Sender<News>,
    /// Tells threads that finish late that the search has ended.
    over: Arc<AtomicBool>,
}

struct Candidate {
    address: String,
    /// Whether the address is known only from other nodes' member lists.
    hearsay: bool,
    /// When to ask the node again, or None while a request is in progress.
    due: Option<Instant>,
    answered: bool,
    is_final: bool,
    why: Option<Error>,
    /// The open connection to this node from the previous request, reused to save a handshake.
    conn: Option<Conn>,
}

/// An event that wakes the thread that is searching for the leader.
enum News {
    Reply(Box<Reply>),
    /// The caller was interrupted.
    GivenUp,
}

struct Reply {
    from: usize,
    said: std::result::Result<Found, Denial>,
}

/// The result of asking a node that was not accepted as the leader. Holds the reason, and what the node said about its leader and
/// members.
struct Denial {
    why: Error,
    /// Whether the failure is permanent, such as a TLS mismatch.
    is_final: bool,
    leader: Option<String>,
    /// The node's member list, or None if it did not answer or belongs to another cluster.
    members: Option<Vec<Member>>,
    conn: Option<Box<Conn>>,
}

impl<'a> Search<'a> {
    pub(crate) fn new(inquirer: &'a Inquirer, addresses: Vec<String>, deadline: Instant) -> Self {
        let (reply, replies) = mpsc::channel();
        let mut search = Self {
            inquirer,
            began: Instant::now(),
            deadline,
            candidates: Vec::new(),
            voters: Vec::new(),
            cluster: Vec::new(),
            asked: 0,
            replies,
            reply,
            over: Arc::default(),
        };
        search.add(addresses, false);
        let given = search.candidates.len();
        search.add(inquirer.dialer.contacts.members(), false);
        for remembered in &mut search.candidates[given..] {
            remembered.due = Some(search.began + HEAD_START);
        }
        search
    }

    /// `own` is the address of this host's node.
    pub(crate) fn run(mut self, own: Option<&str>, waiting: &WakeSlot) -> Result<Found> {
        waiting.watch(Box::new(SearchWaker {
            search: Arc::downgrade(&self.over),
            news: self.reply.clone(),
        }))?;
        loop {
            self.ask_those_due();
            let Some(wait) = self.wait() else {
                let error = self.no_leader(Kind::NoLeader);
                let has_answered = |it: &Candidate| it.answered && own == Some(&it.address);
                return Err(match self.candidates.iter().any(has_answered) {
                    true => error.with_detail(Detail::OwnNodeAnswered),
                    false => error,
                });
            };
            let reply = match self.replies.recv_timeout(wait) {
                Ok(News::Reply(reply)) => *reply,
                Ok(News::GivenUp) => {
                    // A caller that cancels at a deadline of its own needs the reasons too.
                    waiting.check().map_err(|error| match error.kind() {
                        Kind::Interrupted => error.with(self.no_leader(Kind::Interrupted).message()),
                        _ => error,
                    })?;
                    continue;
                }
                Err(_) => continue,
            };
            match reply.said {
                Ok(found) => {
                    let hearsay = self.candidates[reply.from].hearsay;
                    return Ok(Found { hearsay, ..found });
                }
                Err(denial) if denial.why.kind() == Kind::Shutdown => {
                    self.note(reply.from, denial);
                    return Err(self.no_leader(Kind::Shutdown));
                }
                Err(denial) => self.note(reply.from, denial),
            }
            if self.is_refused() {
                return Err(self.no_leader(Kind::Invalid));
            }
        }
    }

    /// Returns true if waiting is useless. A member that is down must not hide that the others refuse this client.
    fn is_refused(&self) -> bool {
        let all = || self.candidates.iter();
        // Hosts that have missed an upgrade may answer sooner than the healthy ones.
        let awaits_others = self.has_met_incompatible() && all().any(|it| it.why.is_none());
        all().filter(|it| it.is_final).count() > all().len() / 2 && !all().any(|it| it.answered) && !awaits_others
    }

    fn has_met_incompatible(&self) -> bool {
        let mut reasons = self.candidates.iter().flat_map(|it| &it.why);
        reasons.any(|why| why.detail() == Detail::Incompatible)
    }

    /// Asks the nodes whose next request is due. The most overdue node goes first, so that every node gets its turn although the
    /// number of concurrent requests is limited.
    fn ask_those_due(&mut self) {
        while self.asked < limits::PROBES {
            let waiting = self.candidates.iter().enumerate();
            let longest = waiting
                .filter_map(|(index, candidate)| Some((candidate.due?, index)))
                .min();
            let Some((_, index)) = longest.filter(|(due, _)| *due <= Instant::now()) else {
                return;
            };
            self.candidates[index].due = None;
            self.asked += 1;
            self.ask(index);
        }
    }

    /// Asks one node on another thread, so that the search stays interruptible.
    fn ask(&mut self, index: usize) {
        let (inquirer, deadline) = (self.inquirer.clone(), self.deadline);
        let (reply, over) = (self.reply.clone(), Arc::clone(&self.over));
        let candidate = &mut self.candidates[index];
        let (address, conn) = (candidate.address.clone(), candidate.conn.take());
        let listed_with = candidate.hearsay.then(|| self.cluster.clone());
        let ask = move || {
            // Nobody may be listening any more; a leader's connection is closed then.
            let said = question(&inquirer, &address, conn, listed_with.as_deref(), &over, deadline);
            let _ = reply.send(News::Reply(Box::new(Reply { from: index, said })));
        };
        if let Err(error) = sys::spawn("dqlite-probe", ask) {
            let why = Error::internal(format!("no thread to ask on: {error}"));
            let said = Err(Denial::silent(why));
            let _ = self.reply.send(News::Reply(Box::new(Reply { from: index, said })));
        }
    }

    /// Returns how long the leader search should wait for answers: until the next request is due, or else until the deadline.
    ///
    /// Returns None if the deadline has passed. Also returns None if there is nothing to wait for: no request is in flight, and
    /// none is due before the deadline.
    fn wait(&self) -> Option<Duration> {
        let now = Instant::now();
        let next = self.candidates.iter().filter_map(|candidate| candidate.due).min();
        match next {
            _ if now >= self.deadline => None,
            _ if self.asked == limits::PROBES => Some(self.deadline - now),
            Some(next) if next < self.deadline => Some(next.saturating_duration_since(now)),
            // A question without time for an answer would only hide the reasons of the last one.
            _ if self.asked == 0 => None,
            _ => Some(self.deadline - now),
        }
    }

    /// Returns true if the leader at `address` has said that its cluster does not continue the one that the connector has used.
    fn is_stranger(&self, address: &str) -> bool {
        let mut refused = self.candidates.iter().filter(|it| it.is_final && it.address == address);
        refused.any(|it| it.why.as_ref().is_some_and(|why| why.message().contains(HAS_USED)))
    }

    fn note(&mut self, from: usize, mut denial: Denial) {
        self.asked -= 1;
        // Only a leader can tell from which clusters its own was restored, so its answer counts for its followers too.
        if denial.leader.as_ref().is_some_and(|it| self.is_stranger(it)) {
            (denial.is_final, denial.leader, denial.members) = (true, None, None);
        }
        let due = Instant::now() + pause(self.began.elapsed());
        let candidate = &mut self.candidates[from];
        candidate.due = Some(due);
        if candidate.why.is_some() && denial.why.kind() == Kind::Timeout && Instant::now() >= self.deadline {
            // What it said before tells more than that there was no time left to say it again.
            return;
        }
        candidate.answered = denial.members.is_some();
        candidate.is_final = denial.is_final;
        candidate.why = Some(denial.why);
        candidate.conn = denial.conn.map(|conn| *conn);
        let hearsay = candidate.hearsay;
        self.learn(denial.members.unwrap_or_default());
        if let Some(leader) = denial.leader {
            self.ask_soon(leader, hearsay);
        }
    }

    /// Adds `members`, a node's member list, to the nodes that the search asks. Even non-voters are added, because the list may
    /// be outdated and any of them may be the leader by now.
    fn learn(&mut self, mut members: Vec<Member>) {
        members.sort_by_key(|member| member.role != Role::Voter);
        let addresses = |list: &[Member]| list.iter().map(|member| member.address.clone()).collect();
        let voters = members.iter().take_while(|member| member.role == Role::Voter).count();
        if voters > 0 {
            self.voters = addresses(&members[..voters]);
        }
        self.add(addresses(&members), true);
        members.retain(|member| !self.cluster.iter().any(|known| is_same(known, member)));
        members.truncate(MOST_CANDIDATES.saturating_sub(self.cluster.len()));
        self.cluster.append(&mut members);
    }

    fn add(&mut self, addresses: Vec<String>, hearsay: bool) {
        for address in addresses {
            let known = self.candidates.iter().any(|candidate| candidate.address == address);
            if !known && self.candidates.len() < MOST_CANDIDATES {
                self.candidates.push(Candidate {
                    address,
                    hearsay,
                    due: Some(Instant::now()),
                    answered: false,
                    is_final: false,
                    why: None,
                    conn: None,
                });
            }
        }
    }

    /// Schedules an immediate request to `address`, because another node has named it as the leader. `hearsay` describes that
    /// other node: it is true if the client found that node only through member lists.
    fn ask_soon(&mut self, address: String, hearsay: bool) {
        match self
            .candidates
            .iter_mut()
            .find(|candidate| candidate.address == address)
        {
            Some(known) => {
                known.hearsay &= hearsay;
                known.due = known.due.map(|_| Instant::now());
            }
            None => self.add(vec![address], hearsay),
        }
    }

    fn no_leader(&self, kind: Kind) -> Error {
        let tried: Vec<String> = self
            .candidates
            .iter()
            .map(|candidate| {
                let why = candidate.why.as_ref().map_or("no answer", Error::message);
                format!("{}: {why}", candidate.address)
            })
            .collect();
        let votes = |candidate: &&Candidate| candidate.answered && self.voters.contains(&candidate.address);
        let (answered, all) = (self.candidates.iter().filter(votes).count(), self.voters.len());
        let votes = match all {
            0 => String::new(),
            _ => format!(" ({answered} of {all} voters answered; {} needed)", all / 2 + 1),
        };
        let saying = |text| tried.iter().find(|why| why.contains(text));
        if let Some(why) = saying(crate::net::key::IS_PRIVATE) {
            return Error::new(kind, why.as_str());
        }
        if saying(crate::net::IS_FULL).is_some() {
            let advice = "What to do: close connections, or raise the node's `ulimit -n` to 4096";
            return Error::new(
                kind,
                format!("a node is full{votes}; tried {}. {advice}", tried.join("; ")),
            );
        }
        if kind == Kind::Interrupted {
            return Error::new(kind, format!("tried {}{votes}", tried.join("; ")));
        }
        if self.has_met_incompatible() && !self.candidates.iter().any(|it| it.answered) {
            let tried = tried.join("; ");
            return Error::new(
                kind,
                format!("no usable leader found{votes}; tried {tried}. {UPGRADE_ADVICE}"),
            );
        }
        if saying(HAS_USED).is_some() && kind == Kind::Invalid {
            return Error::invalid(format!(
                "the wrong cluster answers; tried {}. What to do: if another project has taken the port, give each its own \
                 address. If the cluster was replaced on purpose, restart this process, or close all of its connections \
                 and pools to that cluster and then open a new connection",
                tried.join("; ")
            ));
        }
        let mut refusals = self.candidates.iter().filter(|it| it.is_final).flat_map(|it| &it.why);
        if kind == Kind::Invalid && refusals.all(|why| why.kind() == Kind::Misuse) {
            return Error::invalid(format!(
                "the wrong cluster answers; tried {}. What to do: if another project has taken the port, give each its own \
                 address. Otherwise correct the addresses or cluster_id, which `dqlitepy status ADDRESS` shows",
                tried.join("; ")
            ));
        }
        if kind == Kind::Invalid {
            return Error::invalid(format!(
                "no connection is possible with these settings; tried {}. Check the certificate, the key and the trusted \
                 pool of this side (on the command line: --tls-secret; without a secret, --cert, --key and --ca)",
                tried.join("; ")
            ));
        }
        let hint = match answered > all / 2 {
            true => {
                ". Enough voters answer, but one may be in doubt after damage and wait for another: see `dqlitepy status`"
            }
            false => "",
        };
        Error::new(
            kind,
            format!(
                "no leader found before the deadline{votes}; tried {}{hint}",
                tried.join("; ")
            ),
        )
    }
}

impl Drop for Search<'_> {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
    }
}

/// A waker that unblocks a leader search when its caller is interrupted.
struct SearchWaker {
    /// Tells `is_alive` whether this waker is still needed. The reference can be upgraded until the leader search and all its
    /// requests have ended.
    search: Weak<AtomicBool>,
    news: Sender<News>,
}

impl Wake for SearchWaker {
    fn wake(&self) {
        // It may be over.
        let _ = self.news.send(News::GivenUp);
    }

    fn is_alive(&self) -> bool {
        self.search.strong_count() > 0
    }
}

impl Denial {
    fn silent(why: Error) -> Self {
        Self {
            why,
            is_final: false,
            leader: None,
            members: None,
            conn: None,
        }
    }
}

/// Asks the node at `address` who the leader is. Returns the connection if that node is the leader, or else a `Denial` with what
/// the node reported. `listed_with` is an optional list of known members. If it is given, the leader must belong to their
/// cluster.
fn question(
    inquirer: &Inquirer,
    address: &str,
    conn: Option<Conn>,
    listed_with: Option<&[Member]>,
    over: &AtomicBool,
    deadline: Instant,
) -> std::result::Result<Found, Denial> {
    let limit = deadline.min(Instant::now() + inquirer.patience);
    let answer = match conn.map(|conn| inquirer.ask_on(conn, address, limit)) {
        Some(Err(error)) if error.kind() != Kind::Timeout => inquirer.ask(address, inquirer.patience, deadline),
        Some(answer) => answer,
        None => inquirer.ask(address, inquirer.patience, deadline),
    };
    let (mut conn, leads, leader) = match answer {
        Ok(Answer::Leads(found)) if listed_with.is_none() => return Ok(found),
        Ok(Answer::Leads(found)) => (found.conn, Some((found.address, found.roster)), None),
        Ok(Answer::Follows(conn, leader)) => (conn, None, Some(leader)),
        Ok(Answer::Unknown(conn)) => (conn, None, None),
        Err(why) => {
            let expects_tls = inquirer.dialer.expects_tls(address, &why, deadline);
            return Err(Denial {
                is_final: expects_tls.is_some() || crate::net::is_tls_mismatch(&why) || why.kind() == Kind::Misuse,
                ..Denial::silent(expects_tls.unwrap_or(why))
            });
        }
    };
    let limit = deadline.min(Instant::now() + inquirer.patience);
    let asked = (!over.load(Ordering::Relaxed)).then(|| members(&mut conn, limit).ok());
    let known = asked.flatten();
    let alien = matches!((listed_with, &known), (Some(cluster), Some(list)) if !belongs(address, list, cluster));
    let is_leader = leads.is_some();
    if let Some((address, roster)) = leads.filter(|_| known.is_some() && !alien) {
        return Ok(Found {
            conn,
            address,
            roster,
            hearsay: true,
        });
    }
    let has_vote = |list: &Vec<Member>| list.iter().any(|it| it.address == address && it.role == Role::Voter);
    let why = match (&leader, &known) {
        _ if alien => FOREIGN.to_owned(),
        _ if is_leader => "leads, and does not say whom".to_owned(),
        (Some(leader), Some(list)) if list.iter().all(|it| it.address != address) => {
            format!(
                "says {leader} leads, so this client must reach that address, or list a port that is forwarded to it"
            )
        }
        (Some(leader), _) => format!("says {leader} leads"),
        (None, Some(list)) if list.is_empty() => {
            "knows neither leader nor members: it waits to be added, or for a host that its log names".to_owned()
        }
        (None, Some(list)) if !has_vote(list) => "has no vote, and so does not know who leads".to_owned(),
        (None, _) => "knows no leader".to_owned(),
    };
    Err(Denial {
        why: Error::internal(why),
        is_final: false,
        leader: leader.filter(|_| !alien),
        members: (!alien).then(|| known.unwrap_or_default()),
        conn: Some(Box::new(conn)),
    })
}

/// Returns how long to wait before asking a node again who the leader is. The pause is randomised, so that clients do not all
/// retry at once after their leader fails.
fn pause(elapsed: Duration) -> Duration {
    let longest = (elapsed / 4).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
    let share = u32::try_from(fork::random() % 512).unwrap_or(0);
    longest / 2 + longest * share / 1024
}
