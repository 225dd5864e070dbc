//! Asks each member of a cluster for its state. The structs are the JSON of `dqlitepy status`.

use std::collections::BTreeSet;
use std::thread;
use std::time::Instant;

use dqlitepy::Client;
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_connect::{self as connect, Paths};
use dqlitepy_folder::fence::LEASES;
use serde::{Deserialize, Serialize};

use super::leases::{Leases, Program};
use super::note::Note;

/// A member that does not answer within this time counts as unreachable.
pub(super) const PATIENCE_MS: u32 = 3000;
/// Lists often keep the address of a host that is gone, which delays every survey by this time.
const OUTSIDER_MS: u32 = 1000;
const REPEAT_MS: u32 = 100;

#[derive(Clone, Serialize)]
pub struct Survey {
    pub leader: Option<String>,
    /// Why there is no leader.
    pub problem: Option<String>,
    pub cluster_id: Option<String>,
    /// The leader comes first.
    pub members: Vec<Member>,
    /// The other addresses in the user's and the members' lists.
    #[serde(skip)]
    pub(super) outsiders: Vec<Member>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub program: Option<Program>,
}

#[derive(Clone, Default, Serialize)]
pub struct Member {
    pub id: Option<u64>,
    pub address: String,
    /// Only a leader tells the roles.
    pub role: Option<&'static str>,
    pub reachable: bool,
    /// It runs, but does not accept this client's certificate, or the lack of one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub refuses: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    #[serde(flatten)]
    pub answer: Option<Answer>,
    /// How many entries of the leader's log it lacks.
    pub behind: Option<u64>,
    pub leader: bool,
    /// Whether the member is asked to test its disk with a write.
    #[serde(skip)]
    pub writes: bool,
}

#[derive(Clone, Deserialize, Serialize)]
pub struct Extension {
    pub name: String,
    pub checksum: Option<String>,
}

/// What `dqlitepy_client_status` returns. Nodes of go-dqlite leave fields out.
#[derive(Clone, Default, Deserialize, Serialize)]
pub struct Answer {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub extensions: Vec<Extension>,
    #[serde(skip_serializing)]
    id: Option<u64>,
    #[serde(skip_deserializing)]
    pub response_ms: f64,
    last_index: Option<u64>,
    pub databases: Option<Vec<Database>>,
    pub version: Option<String>,
    pub(super) failure_domain: Option<u64>,
    weight: Option<u64>,
    applied_index: Option<u64>,
    cluster_id: Option<String>,
    pub tls: Option<String>,
    pub certificate_expiry: Option<u64>,
    #[serde(default)]
    secret_ids: Vec<String>,
    pub client_certificate: Option<ClientCertificate>,
    leader_priority: Option<String>,
    doubt: Option<Doubt>,
    #[serde(default, skip_serializing)]
    pub(super) awaits_hosts: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    unreached_voter: Option<u64>,
    /// Why this program does not work with the node's release.
    #[serde(skip_serializing_if = "Option::is_none")]
    incompatible: Option<String>,
    storage: Option<Storage>,
    #[serde(default, skip_serializing, deserialize_with = "Note::parse")]
    pub note: Option<Note>,
    #[serde(skip_serializing)]
    setup: Option<Setup>,
}

#[derive(Clone, Deserialize)]
pub(super) struct Setup {
    pub(super) voters: usize,
    pub(super) cluster: Vec<String>,
    pub(super) valid_from: Option<u64>,
    pub(super) valid_until: Option<u64>,
    pub(super) problem: Option<String>,
    checked_ms_ago: Option<u64>,
    /// The node has looked for a problem since this survey began.
    #[serde(skip)]
    pub(super) is_current: bool,
    #[serde(default)]
    pub(super) volatile: bool,
    pub(super) listed_elsewhere: bool,
    #[serde(default)]
    pub(super) settings: Vec<SharedSetting>,
}

#[derive(Clone, Deserialize)]
pub(super) struct SharedSetting {
    pub(super) key: String,
    pub(super) value: String,
    pub(super) must_agree: bool,
}

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Database {
    pub name: String,
    pub bytes: u64,
    pub version: Option<u64>,
    pub checksum: Option<String>,
    /// Its path in the folder of `run`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
}

/// The first to expire among the certificates of a member's clients.
#[derive(Clone, Deserialize, Serialize)]
pub struct ClientCertificate {
    pub name: String,
    pub expiry: u64,
}

#[derive(Clone, Deserialize, Serialize)]
pub struct Doubt {
    pub reason: String,
    pub waits_for: String,
    pub members: Vec<String>,
}

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Storage {
    pub mode: String,
    pub checksum: String,
    pub changed_index: u64,
    pub differs: bool,
    pub repairing: bool,
    pub unrepaired_pages: u64,
    damaged_pages: u64,
    repaired_pages: u64,
    mismatches: u64,
    pub disk: Disk,
    pub packed_log: bool,
    pub lost_entries: bool,
}

#[derive(Clone, Copy, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Disk {
    #[default]
    Ok,
    Full,
    Failing,
    Missing,
}

impl Survey {
    /// Asks the leader for the members, and each member for its state. Without a leader it asks the given addresses.
    pub fn take(client: &Client, addresses: &str) -> Result<Self> {
        Self::take_with(client, addresses, false)
    }

    /// With `writes`, each member also tests its disk.
    pub(super) fn take_with(client: &Client, addresses: &str, writes: bool) -> Result<Self> {
        let listed = client.members().and_then(|members| Ok((members, client.leader()?)));
        let listed = listed.map_err(Failure::from);
        let is_refused = listed.as_ref().is_err_and(Failure::needs_operator);
        let (mut members, leader, problem): (Vec<Member>, _, _) = match listed {
            Ok((members, leader)) => (
                members.into_iter().map(|it| Member::listed(it, &leader)).collect(),
                Some(leader),
                None,
            ),
            Err(failure) if failure.is_interrupt() => return Err(failure),
            Err(failure) => (given(addresses), None, Some(failure.message)),
        };
        members.sort_by_key(|member| !member.leader);
        members.iter_mut().for_each(|member| member.writes = writes);
        ask_all(&mut members, addresses);
        if is_refused {
            find_refusals(&mut members);
        }
        // Only now have all members loaded their present certificates, which the others must accept.
        let has_tls = |member: &Member| member.setup().is_some_and(|it| it.valid_until.is_some());
        if members.len() > 1 && members.iter().any(has_tls) && members.iter().all(|it| it.reachable) {
            ask_all(&mut members, addresses);
        }
        await_connections(&mut members, addresses);
        if let Some(ours) = connect::list::directory_id(addresses).filter(|_| leader.is_none()) {
            members.iter_mut().for_each(|member| member.discard_if_foreign(ours));
        }
        let newest = leader_of(&members).and_then(Member::last_index);
        for member in &mut members {
            member.behind = newest
                .zip(member.last_index())
                .map(|(newest, last)| newest.saturating_sub(last));
        }
        let cluster_id = leader_of(&members).and_then(Member::cluster_id).map(str::to_owned);
        Ok(Self {
            leader,
            problem,
            cluster_id,
            outsiders: ask_outsiders(&members, addresses),
            members,
            program: None,
        })
    }

    /// Returns the leader's copy of `run`'s catalog, if the cluster has one.
    pub fn catalog(&self) -> Option<&Database> {
        leader_of(&self.members)?
            .databases()?
            .iter()
            .find(|it| it.name == dqlitepy_folder::CATALOG)
    }

    /// Adds the state of the program of `run`, if the cluster records it. `open` gets the leader's address.
    pub fn add_program(&mut self, open: impl FnOnce(&str) -> Result<Leases>) {
        self.program = leader_of(&self.members).and_then(|leader| {
            leader.databases()?.iter().find(|it| it.name == LEASES)?;
            let is_reachable = |address: &str| self.members.iter().any(|it| it.reachable && it.address == address);
            open(&leader.address).ok()?.program(is_reachable).ok()?
        });
    }

    /// Adds the state of `--files` to that of the program. `open` gets the leader's address, and opens the files' database.
    pub fn add_files(&mut self, open: impl FnOnce(&str) -> Result<dqlitepy::Connection>) {
        let read = || {
            let leader = leader_of(&self.members)?;
            leader
                .databases()?
                .iter()
                .find(|it| it.name == dqlitepy_files::DATABASE)?;
            let session = open(&leader.address).ok()?;
            session.set_timeout(connect::milliseconds(PATIENCE_MS)).ok()?;
            Some(session)
        };
        if let Some(program) = &mut self.program
            && let Some(session) = read()
        {
            program.file_problem = dqlitepy_files::problem(&session).unwrap_or_default();
            program.unsafe_files = dqlitepy_files::unsafe_files(&session).unwrap_or_default();
        }
    }

    pub fn add_paths(&mut self, paths: &Paths) {
        let lists = self
            .members
            .iter_mut()
            .filter_map(|member| member.answer.as_mut()?.databases.as_mut());
        lists
            .flatten()
            .for_each(|database| database.path = paths.path(&database.name));
    }
}

pub fn leader_of(members: &[Member]) -> Option<&Member> {
    members.iter().find(|member| member.leader)
}

/// Asks the members again that lack a connection, because a voter may have started a moment ago, or a single probe may be lost.
fn await_connections(members: &mut [Member], addresses: &str) {
    let deadline = Instant::now() + connect::milliseconds(PATIENCE_MS);
    for at in 0..members.len() {
        while members[at].unreached(members).is_some() {
            thread::sleep(connect::milliseconds(REPEAT_MS));
            // The rest of the first answer stays, because a later log index of the leader would count as a lag of the others.
            let mut again = members[at].clone();
            again.ask(addresses, PATIENCE_MS);
            if let (Some(first), Some(later)) = (&mut members[at].answer, again.answer) {
                first.unreached_voter = later.unreached_voter;
            }
            if Instant::now() >= deadline {
                break;
            }
        }
    }
}

fn ask_all(members: &mut [Member], addresses: &str) {
    // The leader is asked first, so that entries written meanwhile do not count as a lag of the others.
    let (began, mut committed) = (Instant::now(), None);
    thread::scope(|scope| {
        for member in members {
            if member.leader {
                member.ask_until_current(addresses, began, None);
                committed = member.applied_index();
            } else {
                scope.spawn(move || member.ask_until_current(addresses, began, committed));
            }
        }
    });
}

/// Tells the members that refuse this client from those that are down. It searches for the leader at each, because only that
/// search's error shows the difference.
fn find_refusals(members: &mut [Member]) {
    thread::scope(|scope| {
        for member in members.iter_mut().filter(|it| !it.reachable) {
            scope.spawn(|| {
                if let Ok(client) = connect::client(&member.address, PATIENCE_MS) {
                    member.refuses = client.leader().is_err_and(|it| Failure::from(it).needs_operator());
                }
            });
        }
    });
}

fn ask_outsiders(members: &[Member], addresses: &str) -> Vec<Member> {
    let configured = members.iter().filter_map(Member::setup).flat_map(|it| &it.cluster);
    let mut outsiders = given(addresses);
    outsiders.extend(configured.flat_map(|address| given(address)));
    let mut seen = BTreeSet::from_iter(members.iter().map(|it| it.address.clone()));
    outsiders.retain(|it| seen.insert(it.address.clone()));
    thread::scope(|scope| {
        for outsider in &mut outsiders {
            scope.spawn(|| outsider.ask(addresses, OUTSIDER_MS));
        }
    });
    outsiders
}

fn given(addresses: &str) -> Vec<Member> {
    connect::list::addresses(addresses)
        .into_iter()
        .map(|address| Member {
            address: address.to_owned(),
            ..Member::default()
        })
        .collect()
}

impl Member {
    fn listed(member: dqlitepy::Member, leader: &str) -> Self {
        Self {
            id: Some(member.id),
            leader: member.address == leader,
            address: member.address,
            role: Some(member.role.name()),
            ..Self::default()
        }
    }

    /// Asks until the member has checked its files since the survey `began`, and has the log up to `committed`.
    fn ask_until_current(&mut self, addresses: &str, began: Instant, committed: Option<u64>) {
        let (deadline, mut pause_ms) = (Instant::now() + connect::milliseconds(PATIENCE_MS), 10);
        loop {
            let is_last = Instant::now() >= deadline;
            self.ask(addresses, PATIENCE_MS);
            if let Some(setup) = self.answer.as_mut().and_then(|it| it.setup.as_mut()) {
                setup.is_current = setup
                    .checked_ms_ago
                    .is_some_and(|age| u128::from(age) <= began.elapsed().as_millis());
            }
            if is_last || (self.setup().is_none_or(|it| it.is_current) && !self.lacks(committed)) {
                return;
            }
            thread::sleep(connect::milliseconds(pause_ms));
            pause_ms = (2 * pause_ms).min(4 * REPEAT_MS);
        }
    }

    /// `addresses` is the user's list, which may have a forwarded port of this member.
    fn ask(&mut self, addresses: &str, timeout_ms: u32) {
        let began = Instant::now();
        let ask = if self.writes { Client::check } else { Client::status };
        let status = connect::client(addresses, timeout_ms).and_then(|client| Ok(ask(&client, &self.address)?));
        let response_ms = (began.elapsed().as_secs_f64() * 100_000.0).round() / 100.0;
        match status.and_then(|status| Ok(serde_json::from_value::<Answer>(status)?)) {
            Ok(answer) => {
                (self.id, self.reachable) = (self.id.or(answer.id), true);
                self.answer = Some(Answer { response_ms, ..answer });
            }
            Err(failure) => (self.reachable, self.answer, self.error) = (false, None, Some(failure.message)),
        }
    }

    /// Keeps the state of a node that has taken this member's port out of the report.
    fn discard_if_foreign(&mut self, ours: &str) {
        if let Some(its) = self.cluster_id().filter(|its| *its != ours) {
            self.error = Some(format!("a node of another cluster, {its}, has this address"));
            (self.id, self.reachable, self.answer) = (None, false, None);
        }
    }

    /// Returns true if its role includes a copy of the log, and that copy ends before `index`.
    pub(super) fn lacks(&self, index: Option<u64>) -> bool {
        !self.is_spare() && self.last_index().zip(index).is_some_and(|(last, index)| last < index)
    }

    pub(super) fn last_index(&self) -> Option<u64> {
        self.answer.as_ref()?.last_index
    }

    pub(super) fn setup(&self) -> Option<&Setup> {
        self.answer.as_ref()?.setup.as_ref()
    }

    pub(super) fn note(&self) -> Option<&Note> {
        self.answer.as_ref()?.note.as_ref()
    }

    pub(super) fn is_voter(&self) -> bool {
        self.role == Some(dqlitepy::Role::Voter.name())
    }

    pub fn is_spare(&self) -> bool {
        self.role == Some(dqlitepy::Role::Spare.name())
    }

    /// Returns the id of the node that has answered at its address.
    pub fn answering_id(&self) -> Option<u64> {
        self.answer.as_ref()?.id
    }

    pub fn applied_index(&self) -> Option<u64> {
        self.answer.as_ref()?.applied_index
    }

    pub fn cluster_id(&self) -> Option<&str> {
        self.answer.as_ref()?.cluster_id.as_deref()
    }

    pub fn databases(&self) -> Option<&[Database]> {
        self.answer.as_ref()?.databases.as_deref()
    }

    /// Returns the ids of its secrets, beginning with the one in use.
    pub fn secret_ids(&self) -> &[String] {
        self.answer.as_ref().map_or(&[], |it| &it.secret_ids)
    }

    /// Returns a voter that has answered this survey, but to which this voter has no working connection.
    pub fn unreached<'a>(&self, members: &'a [Self]) -> Option<&'a Self> {
        let id = self.answer.as_ref()?.unreached_voter.filter(|_| self.is_voter())?;
        let other = members
            .iter()
            .find(|it| it.id == Some(id) && it.reachable && it.is_voter() && it.incompatibility().is_none())?;
        // Another node at that address, another cluster or an incompatible release is reported as a separate fault.
        let is_same_cluster = other.cluster_id().is_none_or(|its| Some(its) == self.cluster_id());
        (is_same_cluster && other.answering_id().is_none_or(|its| its == id)).then_some(other)
    }

    pub(super) fn incompatibility(&self) -> Option<&str> {
        self.answer.as_ref()?.incompatible.as_deref()
    }

    pub fn doubt(&self) -> Option<&Doubt> {
        self.answer.as_ref()?.doubt.as_ref()
    }

    pub fn storage(&self) -> Option<&Storage> {
        self.answer.as_ref()?.storage.as_ref()
    }
}

impl Database {
    /// Returns its path, or else its name.
    pub fn label(&self) -> &str {
        self.path.as_ref().unwrap_or(&self.name)
    }

    /// Returns true for the databases of `run` itself, which lists for people leave out.
    pub fn is_internal(&self) -> bool {
        self.name == dqlitepy_folder::CATALOG || self.name == LEASES || self.name == dqlitepy_files::DATABASE
    }
}
