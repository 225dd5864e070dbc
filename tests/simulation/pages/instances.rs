//! Simulates the hosts of `run --one-instance` and the holders of named leases, and checks the leases and their fences.
//!
//! The decisions of hosts and leaders, and the fences, are the product's. The program's database is history 0. A lease is a page
//! of history 1, whose stamp is the token, and `evaluate` stands for the WHERE clauses of src/db/lease/table.rs.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use dqlitepy_core::pages::ANNOUNCED;
use dqlitepy_core::variation::keeps;
use dqlitepy_instance::{Candidate, Claim, Lease, Move, Order, Tenure};

use super::database::{Database, Snapshot};
use super::programs::{any_wait, execute, run_unseen, send};
use crate::client::{Conn, Connector};
use crate::model::{Version, first_stamp, model, size_in, stamp, writer_of};
use crate::store::{Connection, LeaseTimers};
use crate::wire::{Params, Request};
use crate::world::{
    Link, below, between, chance, election_time, process_of, reach, spawn, thread_idle, thread_sleep, trace, true_time,
    violation,
};

const LEASES: u32 = 1;
/// The page of the lease of `run`. Named leases follow it.
const PAGE: u32 = 2;

/// What a transaction does besides reading or writing its page.
enum Purpose {
    Read,
    Renew(u64),
    /// The host with this number claims the lease.
    Claim(usize, Claim),
    Release(u64),
    /// The instance with this token writes.
    Write(u64),
}

/// What a statement has found: the token, the lease's remaining time, and whether its condition held.
type Answer = (String, Duration, bool);

struct Host {
    /// Per mille of the true rate, within the range of the nodes' clocks.
    rate: u64,
    /// Its claims renew their tokens, as since 0.6.
    announces: bool,
    /// The program's token and tenure, while it runs.
    instance: Option<(u64, Tenure)>,
}

/// What the checks know of a process that has led, in the times of its clock.
#[derive(Default)]
struct Leader {
    term: u64,
    elected: Duration,
    /// The tokens that it has seen, with their last renewals.
    renewals: BTreeMap<String, Duration>,
}

#[derive(Default)]
struct State {
    leaders: BTreeMap<usize, Leader>,
    length: Duration,
    hosts: Vec<Host>,
    purposes: BTreeMap<u64, Purpose>,
    answers: BTreeMap<u64, Answer>,
    /// The last entry that any node has applied, and the token of each page after it.
    index: u64,
    tokens: Version,
}

thread_local! {
    static STATE: RefCell<State> = RefCell::default();
}

fn with<T>(body: impl FnOnce(&mut State) -> T) -> T {
    STATE.with_borrow_mut(body)
}

impl Host {
    fn now(&self) -> Duration {
        Duration::from_nanos(true_time() * self.rate)
    }
}

impl State {
    fn prefix_of(&self, host: usize) -> String {
        format!("{}{host}-", if self.hosts[host].announces { ANNOUNCED } else { "" })
    }

    /// Returns the token as hosts see it, which is empty for a free lease.
    fn name_of(&self, token: u64) -> String {
        match self.purposes.get(&writer_of(token)) {
            Some(Purpose::Claim(host, _)) => format!("{}{token:x}", self.prefix_of(*host)),
            _ => String::new(),
        }
    }

    /// Returns the present token of the lease that `token` was granted for.
    fn rival_of(&self, token: u64) -> u64 {
        self.tokens[page_in(token) as usize]
    }

    fn check_lease(&self) {
        for host in &self.hosts {
            if let Some((token, tenure)) = &host.instance
                && *token != self.rival_of(*token)
                && tenure.deadlines().order(host.now()) != Order::Kill
            {
                violation(format!(
                    "two instances: {token:x} may still run after the grant {:x}",
                    self.rival_of(*token)
                ));
            }
        }
    }
}

fn page_in(token: u64) -> u32 {
    (token & 0xff) as u32
}

fn fence_of(token: u64) -> String {
    format!("pages{LEASES}/{}/1/0={token:016x}", page_in(token))
}

// ---- the leader ----

impl Leader {
    fn renew(&mut self, timers: &LeaseTimers, name: &str, now: Duration) -> bool {
        let is_renewed = timers.renew(name.as_bytes(), now);
        if is_renewed {
            self.renewals.insert(name.to_owned(), now);
        }
        is_renewed
    }

    /// Also checks that the lease lasts no longer than one length after the election and the last renewal.
    fn remaining(&mut self, timers: &LeaseTimers, name: &str, length: Duration, now: Duration) -> Duration {
        let remaining = timers.remaining(name.as_bytes(), length, now);
        if remaining < length && !self.renewals.contains_key(name) {
            reach(c"AGED_UNASKED");
        }
        let unseen = if name.starts_with(ANNOUNCED) {
            Duration::ZERO
        } else {
            now
        };
        let renewed = *self.renewals.entry(name.to_owned()).or_insert(unseen);
        let due = (renewed.max(self.elected) + length).saturating_sub(now);
        if remaining > due {
            violation(format!("late expiry: {name} has {remaining:?} left instead of {due:?}"));
        }
        remaining
    }
}

#[unsafe(no_mangle)]
extern "C" fn note_election(node: u32, term: u64, now_ms: u64) {
    with(|state| {
        let leader = state.leaders.entry(process_of(node)).or_default();
        (leader.term, leader.elected) = (term, Duration::from_millis(now_ms));
    });
}

/// Returns whether the statement of transaction `id` may change the page that has the stamp `found`.
pub(crate) fn evaluate(
    timers: &LeaseTimers,
    connection: &mut Connection,
    id: u64,
    found: u64,
    node: u32,
    now: Duration,
) -> bool {
    with(|state| {
        let (name, length, mut remaining) = (state.name_of(found), state.length, Duration::ZERO);
        let claimed = state.name_of(stamp(id, page_in(found)));
        let Some(leader) = state.leaders.get_mut(&process_of(node)) else {
            return !state.purposes.contains_key(&id);
        };
        let holds = match state.purposes.get(&id) {
            None => return true,
            Some(Purpose::Read) => {
                if !name.is_empty() {
                    remaining = leader.remaining(timers, &name, length, now);
                }
                true
            }
            Some(Purpose::Renew(token)) => *token == found && leader.renew(timers, &name, now),
            Some(Purpose::Claim(host, claim)) => {
                claim.former == name
                    && (!claim.needs_expiry || timers.expire(name.as_bytes(), length, now))
                    && (!state.hosts[*host].announces || leader.renew(timers, &claimed, now))
            }
            Some(Purpose::Release(token)) => *token == found,
            Some(Purpose::Write(token)) if page_in(*token) != PAGE => connection.lease.set(&fence_of(*token)),
            Some(Purpose::Write(token)) => connection.fences.set_for_transaction(&fence_of(*token)),
        };
        state.answers.insert(id, (name, remaining, holds));
        holds
    })
}

/// Checks an entry when the first node applies it.
pub(crate) fn check_entry(history: u32, index: u64, transactions: &[u64], stamps: &Version) {
    with(|state| {
        if index <= state.index {
            return;
        }
        state.index = index;
        if history == LEASES {
            state.tokens = *stamps;
            state.check_lease();
        }
        for id in transactions {
            match state.purposes.get(id) {
                Some(Purpose::Write(token)) if *token != state.rival_of(*token) => violation(format!(
                    "former instance: transaction {id:x} of {token:x} follows the grant {:x}",
                    state.rival_of(*token)
                )),
                Some(Purpose::Write(_)) => reach(c"INSTANCE_COMMITTED"),
                Some(Purpose::Claim(_, claim)) if claim.needs_expiry => reach(c"TAKEN_OVER"),
                _ => {}
            }
        }
    });
}

// ---- the hosts ----

#[unsafe(no_mangle)]
extern "C" fn start_instances(node_count: u32) {
    let length = Duration::from_millis(between(election_time(), 6 * election_time()) / 1000);
    with(|state| state.length = length);
    let last = if chance(500) {
        PAGE
    } else {
        size_in(first_stamp(LEASES, 1))
    };
    let is_periodic = chance(300);
    let named = (PAGE + 1..=last).flat_map(|page| [page; 2]);
    for (number, page) in std::iter::repeat_n(PAGE, 2 + below(2) as usize)
        .chain(named)
        .enumerate()
    {
        let rate = [930, 1069, 930 + below(140)][below(3) as usize];
        let host = Host {
            rate,
            announces: chance(700),
            instance: None,
        };
        with(|state| state.hosts.push(host));
        let mut runner = Runner {
            number,
            page,
            length,
            is_periodic,
            conn: None,
        };
        spawn(move || {
            loop {
                let token = runner.acquire();
                runner.hold(token);
            }
        });
        if page != PAGE {
            spawn(move || run_job(number, length));
            continue;
        }
        for _ in 0..=below(3) {
            spawn(move || run_program(number, 1 + number as u32 % node_count, length));
        }
    }
}

fn begin(purpose: Purpose) -> u64 {
    let id = model().begin();
    with(|state| state.purposes.insert(id, purpose));
    id
}

fn micros(time: Duration) -> u64 {
    time.as_micros() as u64
}

/// Stands for one host's `run`.
struct Runner {
    number: usize,
    page: u32,
    length: Duration,
    /// The host is a short job that tries once in a while, and so leaves new leaders unasked.
    is_periodic: bool,
    conn: Option<Conn>,
}

impl Runner {
    fn now(&self) -> Duration {
        with(|state| state.hosts[self.number].now())
    }

    /// A host may freeze between any two of its steps, often until just about the end of its lease.
    fn freeze_sometimes(&self) {
        if chance(30) {
            thread_sleep(micros(self.length) * between(70, 160) / 100);
        }
    }

    /// Runs a statement on the lease. Returns the stamp that it writes, if it does, and its answer.
    fn ask(&mut self, purpose: Purpose) -> Option<(u64, Answer)> {
        self.freeze_sometimes();
        let Some(mut conn) = self
            .conn
            .take()
            .or_else(|| Link::open_database(0, false, LEASES).map(Conn::new))
        else {
            thread_idle(election_time() / 8);
            return None;
        };
        let writes = matches!(purpose, Purpose::Claim(..) | Purpose::Release(_));
        let (id, page) = (begin(purpose), self.page);
        if writes {
            execute(&mut conn, &format!("SET {id} {page} {}", stamp(id, page)))?;
        } else {
            let sql = format!("GET {id} {page}");
            send(
                &mut conn,
                &Request::QuerySql {
                    db: 0,
                    sql: sql.as_bytes(),
                    params: Params::NONE,
                },
            )?;
        }
        self.conn = Some(conn);
        self.freeze_sometimes();
        Some((stamp(id, page), with(|state| state.answers.remove(&id))?))
    }

    fn acquire(&mut self) -> u64 {
        let (number, length) = (self.number, self.length);
        let mut candidate = Candidate::new("host", &with(|state| state.prefix_of(number)), Duration::ZERO);
        loop {
            let Some((_, (token, remaining, _))) = self.ask(Purpose::Read) else {
                if self.is_periodic {
                    self.rest();
                }
                continue;
            };
            let lease = Lease {
                token,
                length,
                remaining,
                ..Lease::default()
            };
            let sent = self.now();
            match candidate.decide(&lease, sent) {
                Move::Claim(claim) => {
                    if let Some((token, (_, _, true))) = self.ask(Purpose::Claim(number, claim)) {
                        trace(|| format!("host {number} starts the instance {token:x}"));
                        // A holder stops after four fifths of the length that it assumes.
                        let assumed = if keeps("lease_without_margin") {
                            length
                        } else {
                            length * 5 / 4
                        };
                        with(|state| state.hosts[number].instance = Some((token, Tenure::new(assumed, sent))));
                        return token;
                    }
                }
                Move::Wait(_) if self.is_periodic => self.rest(),
                Move::Wait(time) => thread_idle(micros(time)),
                Move::Accept => unreachable!("no operator names a successor"),
            }
        }
    }

    /// Renews the lease until it is lost or the program ends.
    fn hold(&mut self, token: u64) {
        while !chance(if self.is_periodic { 300 } else { 30 }) {
            let sent = self.now();
            let answer = self.ask(Purpose::Renew(token));
            let now = self.now();
            let pause = with(|state| {
                let (_, tenure) = state.hosts[self.number].instance.as_mut()?;
                if let Some((_, (_, _, is_renewed))) = answer {
                    tenure.answer(sent, is_renewed);
                }
                let pause = tenure.renewal_interval();
                // The reaper's thread may be slow, so a late renewal can still save the program.
                let continues = tenure.deadlines().order(now) != Order::Kill || chance(500);
                state.check_lease();
                continues.then_some(pause)
            });
            let Some(pause) = pause else { break };
            thread_idle(micros(pause));
        }
        with(|state| state.hosts[self.number].instance = None);
        if chance(300) {
            self.ask(Purpose::Release(token));
        }
        self.rest();
    }

    fn rest(&self) {
        thread_idle(below(micros(self.length) * if self.is_periodic { 6 } else { 1 }));
    }
}

/// Runs a thread of a host's program. It ignores the deadlines, like one whose reaper is frozen or whose clock has stood still.
fn run_program(host: usize, home: u32, length: Duration) {
    let present = || with(|state| Some(state.hosts[host].instance.as_ref()?.0));
    let period = micros(length) / between(4, 20);
    loop {
        thread_idle(period);
        let Some(token) = present() else { continue };
        let mut database = Database::new(Connector {
            home,
            reads_own_copy: chance(500),
            ..Connector::default()
        });
        database.fences = fence_of(token);
        while present() == Some(token) || chance(800) {
            write(&database, begin(Purpose::Write(token)));
            thread_idle(below(2 * period));
        }
    }
}

/// Runs the session of a named lease, in autocommit mode and in transactions. It ignores the loss of its lease for a while.
fn run_job(host: usize, length: Duration) {
    let (mut token, mut conn) = (None, None);
    loop {
        thread_idle(below(micros(length) / 2));
        let present = with(|state| Some(state.hosts[host].instance.as_ref()?.0));
        token = present.or_else(|| token.filter(|_| chance(800)));
        let Some(token) = token else { continue };
        let id = begin(Purpose::Write(token));
        let statements = [
            "BEGIN IMMEDIATE",
            &format!("SET {id} {PAGE} {}", stamp(id, PAGE)),
            "COMMIT",
        ];
        let statements = if chance(700) {
            &statements[1..2]
        } else {
            &statements[..]
        };
        conn = conn.or_else(|| Link::open(0, false, true).map(Conn::new));
        conn.take_if(|conn| statements.iter().try_for_each(|sql| execute(conn, sql)).is_none());
    }
}

/// Commits through the extension, or through a session as the folder does.
fn write(database: &Database, id: u64) -> Option<()> {
    if chance(200) {
        let mut conn = Conn::new(Link::open(0, false, true)?);
        let statements = [
            "BEGIN IMMEDIATE",
            &format!("SET {id} {PAGE} {}", stamp(id, PAGE)),
            "COMMIT",
        ];
        statements.iter().try_for_each(|sql| execute(&mut conn, sql))?;
    } else {
        let mut snapshot = Snapshot::take_behind(database, any_wait()).ok()?;
        let committed = run_unseen(database, &mut snapshot, id);
        snapshot.release(database);
        committed.ok()?;
    }
    model().succeed(id);
    Some(())
}
