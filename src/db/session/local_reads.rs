//! Answers reads from this node's replica of a database (its *local copy*) instead of sending them to the leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{env, thread};

use dqlitepy_session_rules::detour::{CONNECT_TIMEOUT, Detour};
use dqlitepy_session_rules::policy::RECONNECT_PAUSE;

use super::call::Call;
use super::connection::{Connection, Role};
use super::failure::{Failed, not_run};
use super::{Attempt, Changes, Place, Session, pipelined};
use crate::client::{BootClock, ReadIndex};
use crate::db::shared_state;
use crate::db::sql::{Kind as Sql, Statement};
use crate::error::{Error, Kind, Result};
use crate::freshness::{self, BootTime, LatestBootTime, OwnCopy, SharedProofs};
use crate::log;
use crate::metrics::Count;
use crate::wire::{Request, Response};

const VARIABLE: &str = "DQLITEPY_READ_MODE";

/// In the middle of rows, a node cannot send its reason.
pub(super) const WHY_ENDED: &str = "this host's node ends a read if it stops, loses the leadership or loads a snapshot, or if the \
    changes since the read began would exceed its memory limit";

/// Selects whether reads are answered by the leader or by this node's replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadMode {
    Leader,
    /// This node's replica answers, after it has received every write that was acknowledged before the read began.
    Linearizable,
    /// This node's replica answers if it lags behind the leader by at most this duration.
    Bounded(Duration),
}

/// The read mode, and the state needed for read-your-writes consistency. All connections of one handle share this value.
#[derive(Default)]
pub(crate) struct Reads {
    /// The packed read mode; 0 means `Leader`. The low 32 bits hold the mode and the `LOCAL_ONLY` flag. The high 32 bits hold the
    /// maximum staleness in milliseconds.
    setting: AtomicU64,
    /// The time of the leader's last response to this handle. Before a local read, the replica must catch up with the leader's
    /// state at that time. This way the handle sees its own writes, and never reads older data than before.
    leader_at: LatestBootTime,
}

const LINEARIZABLE: u64 = 1;
const BOUNDED: u64 = 2;
const LOCAL_ONLY: u64 = 4;
const AGE_AT: u32 = 32;

impl Reads {
    /// Sets the read mode. With `local_only`, a read that this node's replica cannot answer fails instead of going to the leader.
    pub(crate) fn set(&self, mode: ReadMode, local_only: bool) {
        let mode = match mode {
            ReadMode::Leader => 0,
            ReadMode::Linearizable => LINEARIZABLE,
            ReadMode::Bounded(age) => BOUNDED | u64::try_from(age.as_millis()).unwrap_or(u64::MAX) << AGE_AT,
        };
        // `note_leader` records nothing in the mode `Leader`.
        if self.setting.load(Ordering::Acquire) == 0 {
            self.leader_at.advance(BootTime::now());
        }
        self.setting
            .store(mode | if local_only { LOCAL_ONLY } else { 0 }, Ordering::Release);
    }

    fn get(&self) -> (ReadMode, bool) {
        let setting = self.setting.load(Ordering::Acquire);
        let mode = match setting & (LINEARIZABLE | BOUNDED) {
            0 => ReadMode::Leader,
            LINEARIZABLE => ReadMode::Linearizable,
            _ => ReadMode::Bounded(Duration::from_millis(setting >> AGE_AT)),
        };
        (mode, setting & LOCAL_ONLY != 0)
    }

    pub(super) fn mode(&self) -> ReadMode {
        self.get().0
    }

    /// Creates the state with the mode in DQLITEPY_READ_MODE: `leader` (the default), `linearizable` or `bounded:MS`.
    pub(crate) fn of_environment() -> Result<Self> {
        let reads = Self::default();
        if let Some(mode) = ReadMode::of_environment() {
            reads.set(mode?, false);
        }
        Ok(reads)
    }

    /// Returns the metric that counts local reads in this mode.
    pub(crate) fn count(&self) -> Count {
        match self.mode() {
            ReadMode::Bounded(_) => Count::BoundedReads,
            ReadMode::Leader | ReadMode::Linearizable => Count::LinearizableReads,
        }
    }

    /// Records that the leader has just answered a statement. Later reads from this node's replica must be current as of this
    /// time, so that they never see older data than that statement did.
    pub(in crate::db) fn note_leader(&self) {
        if self.setting.load(Ordering::Relaxed) != 0 {
            self.leader_at.advance(BootTime::now());
        }
    }
}

impl ReadMode {
    pub(crate) fn of_environment() -> Option<Result<Self>> {
        env::var(VARIABLE).ok().map(|setting| Self::parse(&setting, VARIABLE))
    }

    /// Parses a read mode. `name` identifies the setting in error messages.
    pub(crate) fn parse(setting: &str, name: &str) -> Result<Self> {
        let age = |text: &str| text.parse::<u32>().ok().map(|ms| Duration::from_millis(ms.into()));
        match setting.trim() {
        "" | "leader" => Ok(Self::Leader),
        "linearizable" => Ok(Self::Linearizable),
        other => other
            .strip_prefix("bounded:")
            .and_then(age)
            .map(Self::Bounded)
            .ok_or_else(|| {
                Error::invalid(format!(
                    "{name}={other}: it is leader, linearizable, or bounded:MS with the greatest age in milliseconds"
                ))
            }),
    }
    }
}

/// A session's way to this host's replica of its database.
pub(super) struct LocalCopy {
    pub(super) connection: Connection,
    /// Whether a node has been found on this host.
    has_node: bool,
    /// None if the node is shared, or another process runs it.
    index: Option<Arc<ReadIndex>>,
    detour: Detour,
    /// What `note_time` has to record about the present call.
    timed: Option<Timed>,
}

#[derive(Clone, Copy)]
enum Timed {
    SlowProof(Duration),
    Detour,
}

impl LocalCopy {
    pub(super) fn new() -> Self {
        Self {
            connection: Connection::new(Role::Copy),
            has_node: false,
            index: None,
            detour: Detour::default(),
            timed: None,
        }
    }

    pub(super) fn is_hosted(&self) -> bool {
        self.index.is_none()
    }

    pub(super) fn is_on_detour(&self) -> bool {
        matches!(self.timed, Some(Timed::Detour))
    }
}

/// Returns the place at which a call is tried first.
#[inline]
pub(super) fn place_for(session: &mut Session, statement: &Statement<'_>, call: &Call<'_>, deadline: Instant) -> Place {
    session.copy.timed = None;
    let is_local = match session.copy.connection.in_transaction() {
        true => !call.only_compiles() || (statement.kind == Sql::Read && matches!(call, Call::Prepare(_))),
        false => {
            (statement.spare || matches!(statement.kind, Sql::BeginReadOnly))
                && !matches!(call, Call::Describe(_))
                && !session.in_transaction()
                && may_use_copy(session)
                && !leads(session)
                && !takes_detour(session, statement, call, deadline)
                && begin_read(session, statement)
        }
    };
    if !is_local && statement.kind == Sql::BeginReadOnly && !call.only_compiles() {
        begin_read_beside_leader(session, deadline);
    }
    if is_local { Place::Copy } else { Place::Leader }
}

/// Makes the node's process wait for this read. Returns false if that process is leaving, and the leader may answer instead.
fn begin_read(session: &mut Session, statement: &Statement<'_>) -> bool {
    let thread = (statement.kind == Sql::BeginReadOnly).then(|| thread::current().id());
    session.copy.connection.open_read = session.connector().begin_read(thread);
    session.copy.connection.open_read.is_some() || session.reads.get() != (ReadMode::Linearizable, false)
}

/// The same for a transaction on a host whose node leads, which has to wait instead. The leader's own wait for open transactions
/// must admit new ones beside slow ones, so overlapping reads could outlast it.
fn begin_read_beside_leader(session: &mut Session, deadline: Instant) {
    if session.in_transaction() || !session.connector().host_node_leads() {
        return;
    }
    let now = Instant::now();
    let limit = now + deadline.saturating_duration_since(now) / 2;
    loop {
        session.leader.open_read = session.connector().begin_read(Some(thread::current().id()));
        if session.leader.open_read.is_some()
            || Instant::now() >= limit
            || session.wake().pause(RECONNECT_PAUSE).is_err()
        {
            return;
        }
    }
}

/// Returns true if the leader should answer a read, which would otherwise wait for the commits that are pending on the copy.
#[inline]
fn takes_detour(session: &mut Session, statement: &Statement<'_>, call: &Call<'_>, deadline: Instant) -> bool {
    let is_wanted = session.copy.detour.is_faster(statement.text, Instant::now)
        && statement.spare
        && matches!(call, Call::Query(..))
        && session.reads.get() == (ReadMode::Linearizable, false)
        && !session.leader.has_read_setting()
        && !session.copy.connection.has_read_setting()
        && !session.copy.connection.is_current(None);
    if !is_wanted {
        return false;
    }
    if session.leader.is_open() {
        // A view or a parameter can hide the modifiers 'localtime' and 'utc', so no query goes to another time zone.
        let own_zone = session.copy.connection.time_zone(deadline);
        if own_zone.is_none() || own_zone != session.leader.time_zone(deadline) {
            session.copy.detour.note_connection();
            return false;
        }
        session.copy.timed = Some(Timed::Detour);
        session.metrics().add(Count::DetouredReads, 1);
        return true;
    }
    // A session that only reads has never connected. The copy answers this read whether that succeeds or not.
    let now = Instant::now();
    let deadline = now + CONNECT_TIMEOUT.min(deadline.saturating_duration_since(now) / 4);
    let (target, restriction) = (&session.target, session.settings.restriction);
    if session.copy.detour.note_missed() && session.leader.open_for_detours(target, restriction, deadline) {
        session.copy.detour.note_connection();
    }
    false
}

/// Moves a detour back to the copy after its connection has ended, because the leader may accept no new one. Returns false for
/// other calls.
pub(super) fn ends_detour(session: &mut Session) -> bool {
    let is_detour = session.copy.timed.take_if(|it| matches!(it, Timed::Detour)).is_some();
    if is_detour {
        session.leader.close();
        session.place = Place::Copy;
    }
    is_detour
}

/// Records the end of a call that `began` then, and its duration for the choice of later detours.
#[inline]
pub(super) fn note_time(session: &mut Session, statement: &Statement<'_>, began: Instant) {
    session.copy.connection.end_read_if_idle();
    session.leader.end_read_if_idle();
    let Some(timed) = session.copy.timed.take() else {
        return;
    };
    let mut time = began.elapsed();
    match timed {
        Timed::SlowProof(wait) => time = time.saturating_sub(wait),
        Timed::Detour => session.copy.detour.note_answer(time),
    }
    let has_ended = !session.connection().has_more_rows();
    session.copy.detour.note_run(statement.text, has_ended.then_some(time));
}

/// Records that the node has confirmed its copy, in answer to a request that `began` then.
fn note_proof(session: &mut Session, began: Instant) {
    let (now, leader) = (Instant::now(), &mut session.leader);
    let round_trip = || leader.conn().map_or(Duration::ZERO, |conn| conn.round_trip());
    if session.copy.detour.note_proof(now - began, now, round_trip) {
        session.copy.timed = Some(Timed::SlowProof(now - began));
    }
}

/// Only the leader has the session's temporary objects, and can tell what became of its previous write.
fn may_use_copy(session: &mut Session) -> bool {
    if session.reads.mode() == ReadMode::Leader || session.state.has_objects() || session.has_undecided_write() {
        return false;
    }
    if !session.copy.has_node {
        session.copy.index = session.connector().read_index();
        session.copy.has_node = session.copy.index.is_some() || session.connector().host_node().is_some();
    }
    session.copy.has_node
}

fn leads(session: &Session) -> bool {
    match &session.copy.index {
        Some(index) => index.leads(),
        None => session.connector().host_node_leads(),
    }
}

pub(super) fn connect(session: &mut Session, deadline: Instant) -> Result<()> {
    let connection = &mut session.copy.connection;
    if connection.is_open() || connection.is_inside() {
        return Ok(());
    }
    connection.open(&session.target, session.settings.restriction, Duration::ZERO, deadline)
}

/// Closes the copy's connection if `failed` has ended it.
pub(super) fn note_failure(session: &mut Session, failed: &Failed) {
    if failed.ends_connection() {
        session.copy.connection.close();
    }
    if let Some(node) = session.connector().host_node().filter(|_| is_timeout(failed)) {
        node.note_silence();
    }
}

fn is_timeout(failed: &Failed) -> bool {
    matches!(failed, Failed::NotRun(error) | Failed::Ended(error) if error.kind() == Kind::Timeout)
}

/// Moves a call that the copy cannot answer to the leader. Fails if the caller wants only local answers.
pub(super) fn redirect(
    session: &mut Session,
    statement: &Statement<'_>,
    call: &Call<'_>,
    failed: Failed,
) -> Result<()> {
    note_failure(session, &failed);
    let error = match failed.ends_connection() {
        true => not_answered(&failed.into_error()),
        false => failed.into_error(),
    };
    let (_, local_only) = session.reads.get();
    match statement.kind {
        // The attempt has shown that the host's node is the leader.
        _ if session.copy.is_hosted() && leads(session) => {}
        _ if local_only => return Err(error),
        Sql::BeginReadOnly => log::info(format_args!("a read transaction begins at the leader: {error}")),
        _ => session
            .metrics()
            .add(Count::RedirectedReads, (!call.only_compiles()).into()),
    }
    session.place = Place::Leader;
    Ok(())
}

/// Sends a call to the copy, however old that is. Connects again if the node has closed the connection since the last one.
pub(super) fn try_stale(
    session: &mut Session,
    statement: &Statement<'_>,
    call: &mut Call<'_>,
    deadline: Instant,
) -> Attempt<Changes> {
    let was_open = session.copy.connection.is_open();
    session.place = Place::Copy;
    match session
        .send_to_copy(statement, call, deadline)
        .inspect_err(|failed| note_failure(session, failed))
    {
        Err(failed @ (Failed::NotRun(_) | Failed::Ended(_))) if was_open && !is_timeout(&failed) => {
            try_stale(session, statement, call, deadline)
        }
        done => done,
    }
}

/// Reads from the local node, unless the read mode requires the leader. Returns true on success. The node may be stale, so `call`
/// must name the database version that it wants to read.
pub(in crate::db) fn try_version(
    session: &mut Session,
    statement: &Statement<'_>,
    call: &mut Call<'_>,
    deadline: Instant,
) -> bool {
    if !may_use_copy(session) {
        return false;
    }
    if leads(session) {
        if session.in_transaction() {
            return false;
        }
        session.place = Place::Leader;
        // If this fails, the node may have lost its leadership. It still has the version, which its successor may lack.
        match session.send_to_leader(statement, call, deadline) {
            Ok(_) => return true,
            Err(failed) if failed.ends_connection() => drop(session.leader.close()),
            Err(_) => {}
        }
    }
    match try_stale(session, statement, call, deadline) {
        // The version may have come from the leader, and be newer than the copy.
        Err(Failed::Refused(_)) => {
            await_fresh(session, ReadMode::Linearizable, deadline).is_ok()
                && try_stale(session, statement, call, deadline).is_ok()
        }
        read => read.is_ok(),
    }
}

/// Waits for the commits on which a pipelined transaction of this process builds. A bounded read may miss them anyway.
#[inline]
pub(super) fn await_pipelined(session: &mut Session, deadline: Instant) -> Result<()> {
    if !pipelined::has_open(session.database()) || matches!(session.reads.mode(), ReadMode::Bounded(_)) {
        return Ok(());
    }
    let mut read = |session: &mut Session| session.leader.integers::<1>("SELECT 1", deadline).map(drop);
    session.place = Place::Leader;
    let done = session.run(
        &Statement::READ,
        &mut Call::Requests(&mut read),
        Instant::now(),
        deadline,
    );
    session.place = Place::Copy;
    done.map(drop)
}

/// Waits until the copy is fresh enough for `mode`. A new connection needs that again, because a restarted node has applied less.
pub(super) fn await_fresh(session: &mut Session, mode: ReadMode, deadline: Instant) -> Result<()> {
    let max_age = match mode {
        ReadMode::Bounded(age) => Some(age),
        ReadMode::Leader | ReadMode::Linearizable => None,
    };
    let reads = Arc::clone(&session.reads);
    freshness::prove(&mut Reader { session, deadline }, max_age, &reads.leader_at).map(drop)
}

/// A session that waits for a proof that its local copy is fresh.
struct Reader<'a> {
    session: &'a mut Session,
    deadline: Instant,
}

impl OwnCopy for Reader<'_> {
    fn now(&self) -> BootTime {
        BootTime::now()
    }

    fn shared_proofs(&self) -> Option<&SharedProofs> {
        self.session.copy.index.as_deref().map(ReadIndex::proofs)
    }

    fn is_current(&self, age: Option<Duration>) -> bool {
        self.session.copy.connection.is_current(age)
    }

    fn confirms(&mut self, request: &Request<'_>) -> bool {
        let (deadline, mut is_confirmed) = (self.deadline, false);
        let mut ask = |session: &mut Session| {
            let began = Instant::now();
            if let Response::Index { index: index @ 1.. } = session.copy.connection.ask(request, deadline)? {
                note_proof(session, began);
                let conn = session.copy.connection.conn()?;
                conn.note_applied(index);
                shared_state::watch(conn, deadline).map_err(|broken| not_run(&broken))?;
                conn.note_proof();
                is_confirmed = true;
            }
            Ok(())
        };
        try_stale(self.session, &Statement::READ, &mut Call::Requests(&mut ask), deadline).is_ok() && is_confirmed
    }

    fn connect(&mut self) -> Result<()> {
        connect(self.session, self.deadline).map_err(|error| not_answered(&error))
    }

    fn keep_fresh(&self, max_age: Option<Duration>) {
        self.session
            .copy
            .index
            .iter()
            .for_each(|index| index.keep_fresh(max_age));
    }

    fn catch_up(&mut self, since: BootTime) -> Result<()> {
        match &self.session.copy.index {
            Some(index) => index.catch_up(since, self.session.wake(), self.deadline),
            None => Err(freshness::behind("another process runs it")),
        }
    }
}

fn not_answered(error: &Error) -> Error {
    Error::new(
        Kind::Stale,
        format!("this node's own copy did not answer: {}", error.message()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_set_is_what_holds() {
        let reads = Reads::default();
        assert_eq!(reads.get(), (ReadMode::Leader, false));
        for mode in [
            ReadMode::Linearizable,
            ReadMode::Bounded(Duration::ZERO),
            ReadMode::Bounded(Duration::from_millis(u32::MAX.into())),
            ReadMode::Leader,
        ] {
            for local_only in [false, true] {
                reads.set(mode, local_only);
                assert_eq!(reads.get(), (mode, local_only));
            }
        }
    }

    #[test]
    fn the_environment_names_a_mode() {
        let parse = |text| ReadMode::parse(text, VARIABLE);
        assert_eq!(parse("linearizable").unwrap(), ReadMode::Linearizable);
        assert_eq!(parse(" leader\n").unwrap(), ReadMode::Leader);
        let bounded = ReadMode::Bounded(Duration::from_millis(250));
        assert_eq!(parse("bounded:250").unwrap(), bounded);
        for wrong in ["bounded", "bounded:", "bounded:-1", "bounded:5000000000", "local"] {
            assert_eq!(parse(wrong).unwrap_err().kind(), Kind::Invalid, "{wrong}");
        }
    }
}
