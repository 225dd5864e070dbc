//! Finds the leader and connects to it. The local node and the last known leader are asked before a full search. The algorithm is
//! that of go-dqlite's connector, with an overall deadline and an error that lists each node's failure.

use std::collections::VecDeque;
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Weak};
use std::thread::ThreadId;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::client::connection::cluster_id::ClusterId;
use crate::client::connection::interrupt::{Wake, WakeSlot, interrupted};
use crate::client::connection::queries::{Member, members, term};
use crate::client::connection::successor::{FindSuccessor, SilentLeader};
use crate::client::connection::{Broken, Conn, before_fallback};
use crate::client::leader::cluster_choice::{ClusterChoice, FOR_RESTORE, parse_list};
use crate::client::leader::contacts::Contacts;
use crate::client::leader::copy;
use crate::client::leader::dialer::{Dialer, Local};
use crate::client::leader::expected::Expected;
use crate::client::leader::host_node::HostNode;
use crate::client::leader::inquirer::{Answer, Found, Inquirer, Opening};
use crate::client::leader::introduction::{Introduction, introduce};
use crate::client::leader::read_index::{FindLeader, ReadIndex};
use crate::client::leader::search::Search;
use crate::client::leader::survey::{Report, Survey, survey};
use crate::error::{Detail, Error, Kind, Result};
use crate::fork;
use crate::limits;
use crate::metrics::{Count, Metrics};
use crate::net::{Address, Stream};
use crate::sys;
use crate::tls::Tls;
use crate::wire::Role;

/// Finds the leader of one cluster, and remembers it for the next call.
pub struct Connector {
    dialer: Dialer,
    choice: Arc<ClusterChoice>,
    /// The address of the last leader that was found.
    remembered: Arc<Mutex<Option<String>>>,
    /// The address of the last leader found, for the metric that counts leader changes. Unlike `remembered`, it is kept after a
    /// failed search.
    led_last: Arc<Mutex<String>>,
    patience: Patience,
    host_node: Option<Arc<HostNode>>,
    opening: Option<Arc<Opening>>,
    is_for_restore: bool,
}

/// The timeouts for a node's response to a LEADER request.
#[derive(Clone, Copy)]
struct Patience {
    /// The timeout for one node's response in the first phase of finding the leader. In that phase the connector asks a few nodes
    /// one at a time.
    alone: Duration,
    /// The timeout for one node's response in the second phase of finding the leader. In that phase the connector asks many nodes
    /// in parallel.
    in_search: Duration,
}

/// The maximum number of nodes that the connector asks one at a time who the leader is. It covers the local node, the last known
/// leader, and the leader that each of them names. If that finds no leader, the connector asks many nodes in parallel.
const QUICK_QUESTIONS: usize = 4;

const DIRECTORY_POLL: Duration = Duration::from_millis(50);

impl Connector {
    pub fn new(local: Option<Arc<dyn Local>>, addresses: Vec<Address>) -> Self {
        Self::counted(local, addresses, Metrics::new())
    }

    /// Creates a connector from a comma-separated address list. An entry `cluster_id=` or `member=` restricts it to a cluster.
    pub fn of_list(csv: &str) -> Result<Self> {
        let (addresses, pinned, expected) = parse_list(csv)?;
        let mut connector = Self::new(None, addresses).pinned(pinned).expecting(expected);
        connector.is_for_restore = csv.split(',').any(|entry| entry.trim() == FOR_RESTORE);
        connector.bound_by(csv)
    }

    /// Returns true if the list has the entry `purpose=restore`.
    pub fn is_for_restore(&self) -> bool {
        self.is_for_restore
    }

    /// Makes the connector accept only a leader of the cluster `id`.
    pub fn pinned(mut self, id: Option<ClusterId>) -> Self {
        self.choice = Arc::new(ClusterChoice::new(
            &self.dialer.contacts.listed,
            id,
            self.choice.expected.clone(),
        ));
        self
    }

    /// Makes the connector accept only the cluster of a data directory.
    pub fn expecting(mut self, expected: Expected) -> Self {
        self.choice = Arc::new(ClusterChoice::new(
            &self.dialer.contacts.listed,
            self.choice.pinned,
            expected,
        ));
        self
    }

    /// Creates a connector that counts its work in `metrics`.
    pub fn counted(local: Option<Arc<dyn Local>>, addresses: Vec<Address>, metrics: Arc<Metrics>) -> Self {
        let contacts = Arc::new(Contacts::new(&addresses));
        Self {
            dialer: Dialer {
                local,
                contacts: Arc::clone(&contacts),
                cluster: Arc::default(),
                metrics,
                tls: None,
                shared: None,
                inside: None,
                call: Arc::default(),
            },
            choice: Arc::new(ClusterChoice::new(&contacts.listed, None, Expected::Fixed(None))),
            remembered: Arc::default(),
            led_last: Arc::default(),
            host_node: None,
            opening: None,
            is_for_restore: false,
            patience: Patience {
                alone: limits::QUICK,
                in_search: limits::PROBE,
            },
        }
    }

    /// Makes the connector use neither aliases nor the members that clients remember.
    pub(crate) fn for_member(mut self) -> Self {
        self.dialer.contacts = Arc::new(Contacts::of_node(self.dialer.contacts.listed.clone()));
        self
    }

    /// Names the cluster for `dial_member`, if the connector has no local node and will look for no leader.
    pub fn of_cluster(self, id: Option<ClusterId>) -> Self {
        *self.dialer.cluster.lock() = id;
        self
    }

    /// Sets the TLS settings for connections to other nodes.
    pub fn secured(mut self, tls: Option<Arc<Tls>>) -> Self {
        self.dialer.tls = tls;
        self
    }

    /// Names the node that this process shares through its directory, and therefore reaches through the socket for workers.
    pub fn sharing(mut self, address: &str) -> Self {
        self.dialer.shared = Some(address.into());
        self
    }

    /// Makes the connector try `dial` first for the shared node. `dial` returns None unless this process runs that node.
    pub fn preferring(mut self, dial: impl Fn() -> Option<Stream> + Send + Sync + 'static) -> Self {
        self.dialer.inside = Some(Arc::new(dial));
        self
    }

    /// Returns a copy of the connector with its own metrics.
    pub fn counted_apart(&self) -> Self {
        let mut copy = self.for_call(&Arc::default());
        copy.dialer.metrics = Metrics::new();
        copy.led_last = Arc::default();
        copy
    }

    /// Returns a copy of the connector whose blocking operations fail when `call` is interrupted or closed.
    pub fn for_call(&self, call: &Arc<WakeSlot>) -> Self {
        Self {
            dialer: Dialer {
                call: Arc::clone(call),
                ..self.dialer.clone()
            },
            choice: Arc::clone(&self.choice),
            remembered: Arc::clone(&self.remembered),
            led_last: Arc::clone(&self.led_last),
            patience: self.patience,
            host_node: self.host_node.clone(),
            opening: None,
            is_for_restore: self.is_for_restore,
        }
    }

    /// Like `leader_for`, but may send `opening` in advance. The caller must pass that request to `Conn::open`.
    pub fn leader_to_open(
        &self,
        opening: &Arc<Opening>,
        waiting: &WakeSlot,
        deadline: Instant,
    ) -> Result<(Conn, String)> {
        let mut connector = self.for_call(&self.dialer.call);
        connector.opening = Some(Arc::clone(opening));
        connector.leader_for(waiting, deadline)
    }

    /// Names the node that another process runs on this host, whose copy then serves reads.
    pub fn with_host_node(mut self, address: Option<String>) -> Self {
        self.host_node = address.map(|address| Arc::new(HostNode::new(address)));
        self
    }

    pub fn host_node(&self) -> Option<&HostNode> {
        (self.host_node.as_deref()).or_else(|| self.dialer.attachment().map(|it| &it.node))
    }

    /// Returns the address of the node that this process shares through its directory.
    pub fn shared_node(&self) -> Option<&str> {
        self.dialer.shared_node()
    }

    pub fn runs_node(&self) -> bool {
        self.dialer.local.as_ref().is_some_and(|local| local.is_in_process())
    }

    /// See `Local::begin_read`.
    pub fn begin_read(&self, thread: Option<ThreadId>) -> Option<Box<dyn Send + Sync>> {
        (self.dialer.local.as_ref()).map_or_else(|| Some(Box::new(()) as _), |local| local.begin_read(thread))
    }

    pub fn tls(&self) -> Option<&Arc<Tls>> {
        self.dialer.tls()
    }

    /// Returns true if both connectors are clients that reach the same cluster with the same certificate.
    pub fn can_replace(&self, other: &Self) -> bool {
        let is_client = |it: &Self| it.dialer.local.is_none() && it.dialer.shared.is_none() && !it.is_for_restore;
        let has_same_tls = match (self.tls(), other.tls()) {
            (Some(ours), Some(theirs)) => ours.acts_like(theirs),
            (ours, theirs) => ours.is_none() && theirs.is_none(),
        };
        let (contacts, others) = (&self.dialer.contacts, &other.dialer.contacts);
        // If `other` has used no cluster yet, it would choose the one at the listed addresses. So our leader must be listed.
        let has_listed_leader = || self.remembered.lock().as_ref().is_some_and(|it| contacts.lists(it));
        is_client(self)
            && is_client(other)
            && has_same_tls
            && contacts.listed == others.listed
            && self.choice.pinned == other.choice.pinned
            && self.choice.expected.equals(&other.choice.expected)
            && self.own_node() == other.own_node()
            && match (self.used_cluster(), other.used_cluster()) {
                (Some(_), None) => has_listed_leader(),
                (ours, theirs) => ours == theirs,
            }
    }

    /// Returns true if the host's node is the last known leader.
    pub fn host_node_leads(&self) -> bool {
        self.host_node()
            .is_some_and(|node| self.remembered.lock().as_ref() == Some(&node.address))
    }

    /// Returns the address of the node of this process or host.
    pub fn own_node(&self) -> Option<&str> {
        let in_process = self.dialer.local.as_ref().map(|local| local.address());
        (in_process.filter(|it| !it.is_empty())).or_else(|| self.host_node().map(|node| node.address.as_str()))
    }

    /// Returns true if this host has a node, and another one is the last known leader.
    pub fn is_beside_follower(&self) -> bool {
        self.own_node()
            .is_some_and(|own| self.remembered.lock().as_ref().is_some_and(|leader| leader != own))
    }

    /// Sleeps for `time`. Fails early if the call is interrupted.
    pub fn pause(&self, time: Duration) -> Result<()> {
        self.dialer.call.pause(time)
    }

    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.dialer.metrics
    }

    /// Returns a connection to the leader, and the leader's address.
    pub fn leader(&self, deadline: Instant) -> Result<(Conn, String)> {
        self.leader_for(&self.dialer.call, deadline)
    }

    /// Returns the leader's member list. Fails for a leader of a term before `term`, whose list may lack committed changes.
    pub fn members_since(&self, term: u64, deadline: Instant) -> Result<Vec<Member>> {
        let (mut conn, address) = self.leader(deadline)?;
        if term > 0 && !may_lead_after(&mut conn, term - 1, deadline)? {
            return Err(Error::new(Kind::NoLeader, "this leader has been replaced").at(&address));
        }
        members(&mut conn, deadline)
    }

    /// Like `leader`, but uses `waiting` to interrupt the search, instead of the connector's own interrupt handle.
    pub(crate) fn leader_for(&self, waiting: &WakeSlot, deadline: Instant) -> Result<(Conn, String)> {
        self.await_directory(waiting, deadline)?;
        let found = match self.quickly(waiting, deadline)? {
            Some(found) => Ok(found),
            None => Search::new(&self.inquirer(), self.candidates(), deadline)
                .run(self.own_node().or(self.shared_node()), waiting),
        };
        let mut found = found.map(|found| self.known_successor(&found.address, waiting, deadline).unwrap_or(found));
        if let Ok(found) = &found {
            copy::refuse(&self.choice.expected, &self.dialer, found, deadline)?;
        }
        if let Ok(Found { address, roster, .. }) = &mut found {
            self.note_leader(address);
            if let Some(roster) = roster.take() {
                self.dialer.contacts.remember(roster);
            }
        }
        let sure = found.as_ref().ok().filter(|found| !found.hearsay);
        *self.remembered.lock() = sure.map(|found| found.address.clone());
        found
            .map(|Found { conn, address, .. }| (conn, address))
            .map_err(|error| {
                let local = self.dialer.local.as_ref().filter(|_| error.kind() == Kind::NoLeader);
                let hint = local.and_then(|it| it.obstacle(error.detail() == Detail::OwnNodeAnswered));
                hint.into_iter().fold(error, Error::with)
            })
    }

    /// Waits until the local node's address is known. A process may start before the service to which it is attached.
    fn await_directory(&self, waiting: &WakeSlot, deadline: Instant) -> Result<()> {
        loop {
            match self.dialer.local.as_ref().map_or(Ok(()), |local| local.locate()) {
                Err(absent) if absent.kind() == Kind::NoLeader && Instant::now() < deadline => {
                    let time = DIRECTORY_POLL.min(deadline.saturating_duration_since(Instant::now()));
                    waiting.pause(time).map_err(|error| error.with(absent.message()))?;
                }
                located => return located,
            }
        }
    }

    /// Connects to the leader that has replaced the one at `former`, if a call has found one and it still leads. A leader that is
    /// cut off from the members claims to lead for some seconds, and may be the first to answer a search.
    fn known_successor(&self, former: &str, waiting: &WakeSlot, deadline: Instant) -> Option<Found> {
        let address = self
            .dialer
            .contacts
            .probes()
            .recent_successor(former)
            .filter(|it| it.is_later)?
            .address;
        let limit = before_fallback(deadline);
        match self.inquirer().ask_for(waiting, &address, limits::PROBE, limit) {
            Ok(Answer::Leads(found)) => Some(found),
            _ => None,
        }
    }

    /// Returns the local node's `ReadIndex`, which tracks the freshness of its replica, or None without a local node.
    pub fn read_index(&self) -> Option<Arc<ReadIndex>> {
        self.dialer.local.as_ref()?.read_index()
    }

    /// Returns a connection to the node of this process or host, and the node's address.
    pub fn here(&self, deadline: Instant) -> Result<(Conn, String)> {
        if let Some(node) = self.host_node() {
            return Ok((
                self.dial_host_node(node, before_fallback(deadline))?,
                node.address.clone(),
            ));
        }
        let local = self.dialer.local.as_ref();
        let local = local.ok_or_else(|| Error::misuse("there is no node in this process"))?;
        let address = local.address().to_owned();
        let mut conn = Conn::counted(local.dial()?, Arc::clone(&self.dialer.metrics));
        conn.is_ours = true;
        Ok((conn, address))
    }

    fn dial_host_node(&self, node: &HostNode, deadline: Instant) -> Result<Conn> {
        let unused = |why: &str| Err(Error::new(Kind::Stale, format!("the node at {} {why}", node.address)));
        if self.dialer.local.as_ref().is_some_and(|local| local.is_restarting()) {
            return unused("restarts");
        }
        if node.is_avoided() {
            return unused("has not answered lately");
        }
        let mut conn = self.dialer.dial(&node.address, deadline)?;
        let introduction = introduce(&mut conn, deadline)?;
        node.note_answer();
        let ids = self
            .dialer
            .local
            .as_ref()
            .and_then(|it| it.cluster_id().zip(introduction.cluster_id()));
        let ids = ids.or_else(|| self.used_cluster().zip(introduction.cluster_id()));
        if self.choice.excludes(&introduction) || ids.is_some_and(|(ours, theirs)| ours != theirs) {
            return unused("belongs to another cluster");
        }
        let checked = introduction.check_release();
        if let Err(conflict) = checked.and_then(|()| self.dialer.check_answer(&node.address, &introduction)) {
            return unused(conflict.message());
        }
        // A leader may have founded a cluster of its own, so it has to pass the checks of the search.
        if introduction.leader.as_ref() == Some(&node.address) {
            *self.remembered.lock() = introduction.leader;
            return unused("leads");
        }
        self.note_reads_at(&introduction);
        conn.has_fallback = true;
        Ok(conn)
    }

    fn note_leader(&self, address: &str) {
        let mut last = self.led_last.lock();
        if *last != address {
            let known = !std::mem::replace(&mut *last, address.to_owned()).is_empty();
            self.metrics().add(Count::LeaderChanges, u64::from(known));
        }
    }

    /// Like `Dialer::dial`, but can be interrupted.
    pub fn dial(&self, address: &str, deadline: Instant) -> Result<Conn> {
        let dial = |dialer: &Dialer, address: &str, deadline| Ok((dialer.dial(address, deadline)?, ()));
        Ok(self.on_thread(dial, address, deadline)?.0)
    }

    /// Like `Dialer::dial_member`, but can be interrupted.
    pub fn dial_member(&self, address: &str, deadline: Instant) -> Result<(Conn, Introduction)> {
        self.on_thread(Dialer::dial_member, address, deadline)
    }

    /// Connects on another thread, so that the caller can be interrupted while an unreachable host blocks the attempt.
    fn on_thread<T: Send + 'static>(
        &self,
        dial: fn(&Dialer, &str, Instant) -> Result<(Conn, T)>,
        address: &str,
        deadline: Instant,
    ) -> Result<(Conn, T)> {
        let (dialer, wanted) = (self.dialer.clone(), address.to_owned());
        let (reply, replies) = mpsc::channel();
        let waits = Arc::new(());
        self.dialer.call.watch(Box::new(GivenUp {
            waits: Arc::downgrade(&waits),
            reply: reply.clone(),
        }))?;
        sys::spawn("dqlite-dial", move || {
            // Nobody may be listening any more.
            let _ = reply.send(Some(dial(&dialer, &wanted, deadline)));
        })
        .map_err(|error| Error::internal(format!("no thread to connect to {address} on: {error}")))?;
        let left = deadline.saturating_duration_since(Instant::now());
        // The thread has the same deadline, and knows better why it failed.
        match replies.recv_timeout(left + limits::QUICK) {
            Ok(Some(dialled)) => {
                let dialled = dialled?;
                self.dialer.call.watch(Box::new(dialled.0.waker()))?;
                Ok(dialled)
            }
            Ok(None) => self.dialer.call.check().and(Err(interrupted())),
            Err(_) => Err(Error::new(
                Kind::Timeout,
                format!("connecting to {address}: no answer before the deadline"),
            )),
        }
    }

    pub fn dialer(&self) -> Dialer {
        self.dialer.clone()
    }

    pub fn inquirer(&self) -> Inquirer {
        Inquirer {
            dialer: self.dialer(),
            choice: Arc::clone(&self.choice),
            patience: self.patience.in_search,
            opening: self.opening.clone(),
        }
    }

    /// Asks the nodes at `addresses` in parallel for their leader, cluster id and members. Returns when all have answered, when
    /// `enough` returns true for the reports so far, or at the deadline. Fails only if the call is interrupted.
    pub fn survey(
        &self,
        addresses: &[String],
        deadline: Instant,
        enough: impl Fn(&[Report]) -> bool,
    ) -> Result<Survey> {
        survey(&self.dialer, addresses, deadline, enough)
    }

    /// Tries to find the leader without a full search, by asking the in-process node and the last known leader on the caller's
    /// thread. Returns None if that finds no leader.
    fn quickly(&self, waiting: &WakeSlot, deadline: Instant) -> Result<Option<Found>> {
        // This process's node first: it notices sooner than anybody who asks that the last leader is gone.
        let mut next: VecDeque<String> = self
            .dialer
            .local
            .iter()
            .map(|local| local.address().to_owned())
            .collect();
        next.extend(self.remembered.lock().iter().cloned());
        let contacts = &self.dialer.contacts;
        if next.is_empty() {
            next.extend(contacts.first_choice().cloned());
        }
        // Its port is open long before it answers. A replay that waited there would find the write lock taken.
        let restarting = self.dialer.local.iter().filter(|local| local.is_restarting());
        let mut asked: Vec<_> = restarting.map(|local| local.address().to_owned()).collect();
        while let Some(address) = next.pop_front() {
            if asked.contains(&address) || asked.len() == QUICK_QUESTIONS {
                continue;
            }
            waiting.check()?;
            match self
                .inquirer()
                .ask_for(waiting, &address, self.patience.alone, deadline)
            {
                Ok(Answer::Leads(found)) => return Ok(Some(found)),
                Ok(Answer::Follows(_, leader)) => next.push_front(leader),
                Err(error) if error.kind() == Kind::Timeout && contacts.lists(&address) => contacts.note_silence(),
                Ok(Answer::Unknown(_)) | Err(_) => {}
            }
            asked.push(address);
        }
        waiting.check()?;
        Ok(None)
    }

    /// Returns the addresses of the nodes to ask who the leader is. The last known leader comes first, then the local node and
    /// its peers, then the configured addresses. The remembered members come after all of these.
    pub fn candidates(&self) -> Vec<String> {
        let mut all: Vec<String> = self.remembered.lock().iter().cloned().collect();
        if let Some(local) = &self.dialer.local {
            all.push(local.address().to_owned());
            all.extend(local.peers().iter().map(ToString::to_string));
        }
        all.extend_from_slice(&self.dialer.contacts.listed);
        all
    }
}

impl FindLeader for Connector {
    fn find_leader(&self, call: Option<&WakeSlot>, deadline: Instant) -> Result<Conn> {
        Ok(self.leader_for(call.unwrap_or(&self.dialer.call), deadline)?.0)
    }
}

impl FindSuccessor for Connector {
    fn begin_probe(&self, leader: &str, interval: Duration) -> bool {
        self.dialer.contacts.probes().begin(leader, interval)
    }

    fn successor(&self, silent: &SilentLeader, wanted: &dyn Fn() -> bool, deadline: Instant) -> Option<String> {
        let successor = self.ask_for_successor(silent, wanted, deadline)?;
        *self.remembered.lock() = Some(successor.clone());
        self.dialer
            .contacts
            .probes()
            .note_successor(&silent.address, &successor, silent.term.is_some());
        Some(successor)
    }
}

impl Connector {
    /// Returns the nodes of a search in the order in which they are asked for a successor of the leader at `silent`.
    fn informants(&self, silent: &str) -> Vec<String> {
        let contacts = &self.dialer.contacts;
        let mut all = self.candidates();
        all.extend(contacts.members());
        all.sort();
        all.dedup();
        let alias = contacts.alias_of(silent).map(|(alias, _)| alias);
        // The former holder of the write lock has little time to follow the call that has found the successor.
        let found = contacts.probes().recent_successor(silent).filter(|it| it.is_later);
        let found = found.map(|it| it.address);
        all.retain(|it| it != silent && Some(it) != found.as_ref());
        // Unlisted members come in random order, so that one that is down or out of date cannot spoil each attempt.
        all.sort_by_cached_key(|it| {
            let place = contacts
                .listed
                .iter()
                .position(|listed| listed == it)
                .unwrap_or(usize::MAX);
            (
                Some(it) == alias.as_ref(),
                self.own_node() != Some(it),
                place,
                fork::random(),
            )
        });
        found.into_iter().chain(all).collect()
    }

    /// Returns the address of the leader that has replaced the silent one, if the new leader itself confirms that it leads.
    /// Gives up when `wanted` returns false.
    fn ask_for_successor(&self, silent: &SilentLeader, wanted: &dyn Fn() -> bool, deadline: Instant) -> Option<String> {
        let address = silent.address.as_str();
        let in_process = self
            .dialer
            .local
            .as_ref()
            .filter(|it| it.is_in_process())
            .map(|it| it.address());
        if in_process == Some(address) {
            return None;
        }
        // A member that is down must not delay the first questions, and a distant one needs time for several round trips.
        let patience = (silent.waited / 2).clamp(limits::QUICK, limits::PROBE);
        let ask = |informant: &str| self.inquirer().ask(informant, patience, deadline);
        let succeeds = |mut other: Conn| {
            let limit = deadline.min(Instant::now() + patience);
            silent
                .term
                .is_none_or(|term| may_lead_after(&mut other, term, limit).unwrap_or(false))
        };
        // A leader on this host that still answers notices by itself when it is cut off, like one in this process.
        if self.host_node().is_some_and(|it| it.address == address) && matches!(ask(address), Ok(Answer::Leads(_))) {
            return None;
        }
        let mut is_still_named = false;
        for informant in self.informants(address) {
            // Most waits are for a lock or a long statement, and must not cost a connection to each member.
            if !wanted() || (is_still_named && !self.dialer.contacts.lists(&informant)) {
                return None;
            }
            let answer = match ask(&informant) {
                // A node that was cut off may name one that led before.
                Ok(Answer::Follows(_, leader)) if leader != address => ask(&leader),
                // A voter on this host hears of an election without being asked over the network.
                Ok(Answer::Follows(..)) if self.own_node() == Some(&informant) => return None,
                // It takes part in one. If that lasts, it may be cut off, or have missed its demotion.
                Ok(Answer::Unknown(mut conn)) if in_process == Some(&informant) && silent.waited < limits::PROBE => {
                    if votes(&mut conn, &informant, deadline.min(Instant::now() + patience)) {
                        return None;
                    }
                    continue;
                }
                answer => answer,
            };
            match answer {
                Ok(Answer::Leads(found)) if found.address != address => {
                    if succeeds(found.conn) {
                        return Some(found.address);
                    }
                }
                Ok(Answer::Follows(_, leader)) => is_still_named |= leader == address,
                Ok(_) | Err(_) => {}
            }
        }
        None
    }
}

/// Returns true if the connected node lists the one at `address` as a voter. Only voters name a leader.
fn votes(conn: &mut Conn, address: &str, deadline: Instant) -> bool {
    members(conn, deadline).is_ok_and(|all| all.iter().any(|it| it.address == address && it.role == Role::Voter))
}

/// Returns false if `leader` is of the term `earlier` or one before it, and so has only not noticed its own replacement.
fn may_lead_after(leader: &mut Conn, earlier: u64, deadline: Instant) -> Result<bool> {
    // Nodes without a cluster id, such as those of go-dqlite, may not report their term.
    let reports_term = leader.cluster(0, deadline).map_err(Broken::into_error)? != 0;
    Ok(!reports_term || term(leader, deadline)? > earlier)
}

/// A waker that unblocks a caller of `Connector::dial` when its call is interrupted.
struct GivenUp<T> {
    waits: Weak<()>,
    reply: Sender<Option<T>>,
}

impl<T: Send> Wake for GivenUp<T> {
    fn wake(&self) {
        // It may be there already.
        let _ = self.reply.send(None);
    }

    fn is_alive(&self) -> bool {
        self.waits.strong_count() > 0
    }
}

#[cfg(test)]
mod tests;
