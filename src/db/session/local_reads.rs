//! Answers reads from this node's replica of a database (its *local copy*) instead of sending them to the leader.

use std::cell::Cell;
use std::env;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::client::{BootClock, ReadIndex};
use crate::db::session::failure::{self, Failed, code};
use crate::db::session::{Attempt, Changes, Session};
use crate::db::sql::{Statement, statements};
use crate::error::{Error, Kind, Result};
use crate::freshness::{self, BootTime, LatestBootTime, OwnCopy, SharedProofs};
use crate::log;
use crate::metrics::Count;
use crate::wire::{Params, Request, Response};

const VARIABLE: &str = "DQLITEPY_READ_MODE";

/// The maximum number of attempts at a local read. An attempt can fail because applying a transaction locks the WAL index.
const TRIES: usize = 5;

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
        self.leader_at.advance(BootTime::now());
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
        match self.get().0 {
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

/// A connection to this node's replica of a database.
pub(crate) struct LocalCopy {
    /// None if the node is shared, or another process runs it.
    index: Option<Arc<ReadIndex>>,
    session: Session,
}

/// The outcome of trying a read on this node's replica.
pub(super) enum Answer<T> {
    /// The replica has answered the read, with this result.
    Local(Result<T>),
    /// The replica cannot answer, so the read must be sent to the leader.
    Redirected,
    /// The replica was not tried, because the read mode or the statement requires the leader.
    Leader,
}

impl Session {
    /// Runs a read on this node's replica, if the read mode allows it and the replica is fresh enough. `attempt` sets the flag
    /// `taken` once it has delivered rows to the caller; the read must not be retried after that.
    pub(super) fn read_locally<T>(
        &mut self,
        statement: &Statement<'_>,
        deadline: Instant,
        taken: &Cell<bool>,
        attempt: &mut impl FnMut(&mut Self) -> Attempt<T>,
    ) -> Answer<T> {
        let reads = Arc::clone(self.reads());
        let (mode, local_only) = reads.get();
        let Some(mut copy) = self.take_copy_for(statement) else {
            return Answer::Leader;
        };
        let answer = copy.read(mode, &reads, statement, deadline, taken, attempt);
        let has_found_leader = answer.is_err() && copy.index.is_none() && copy.leads();
        self.keep_copy(copy);
        match answer {
            Ok(done) => Answer::Local(done),
            Err(_) if has_found_leader => Answer::Leader,
            Err(reason) if local_only => Answer::Local(Err(reason)),
            Err(_) => Answer::Redirected,
        }
    }

    /// Takes the local copy if it is a follower's and may run `statement`.
    fn take_copy_for(&mut self, statement: &Statement<'_>) -> Option<Box<LocalCopy>> {
        // What belongs to the session's own connection is not in the copy.
        if self.reads().get().0 == ReadMode::Leader || !statement.spare || self.in_transaction() || self.is_tainted() {
            return None;
        }
        let copy = self.take_copy()?;
        if copy.leads() {
            self.keep_copy(copy);
            return None;
        }
        Some(copy)
    }

    /// Prepares a statement on the local copy, however old that is. Only a failure needs the newest schema: after a success the
    /// query waits for it.
    pub(super) fn try_stale_copy<T>(
        &mut self,
        statement: &Statement<'_>,
        deadline: Instant,
        attempt: &mut impl FnMut(&mut Self) -> Attempt<T>,
    ) -> Option<T> {
        let mut copy = self.take_copy_for(statement)?;
        let prepared = copy.attempt(statement, deadline, attempt).ok();
        self.keep_copy(copy);
        prepared
    }

    /// Calls `attempt` to read from the local node, unless the read mode requires the leader. Returns true on success. The node may
    /// be stale, so `attempt` must name the database version that it wants to read.
    pub(crate) fn try_own_copy(
        &mut self,
        statement: &Statement<'_>,
        deadline: Instant,
        attempt: &mut impl FnMut(&mut Self) -> Attempt<()>,
    ) -> bool {
        let wants_copy = self.reads().get().0 != ReadMode::Leader;
        let Some(mut copy) = wants_copy.then(|| self.take_copy()).flatten() else {
            return false;
        };
        let has_read = match copy.leads() {
            true if self.in_transaction() => false,
            // If this fails, the node may have lost its leadership. It still has the version, which its successor may lack.
            true if self.conn.is_some() && self.attempt_once(statement, deadline, attempt).is_ok() => true,
            _ => match copy.attempt(statement, deadline, attempt) {
                // The version may have come from the leader, and be newer than the copy.
                Err(Failed::Refused(_)) => {
                    copy.reach(ReadMode::Linearizable, self.reads(), statement, deadline)
                        .is_ok()
                        && copy.attempt(statement, deadline, attempt).is_ok()
                }
                read => read.is_ok(),
            },
        };
        self.keep_copy(copy);
        has_read
    }
}

/// The SQL that begins a read transaction. The SELECT makes SQLite take its snapshot now rather than at the first read. The two
/// statements are sent separately for speed: the node in this process can run a request on the caller's thread only if the
/// request holds a single statement.
const BEGIN_SNAPSHOT: &str = "BEGIN; SELECT 1 FROM sqlite_schema LIMIT 1";

/// SQLite's code for a write where only reads are allowed.
pub(super) const READ_ONLY: i32 = 8;
/// SQLite's code for an interrupted statement.
const INTERRUPT: i32 = 9;

impl Session {
    /// Begins a read-only transaction. It runs on this node's replica if the read mode allows that and the replica is fresh
    /// enough.
    pub(super) fn begin_read_only(&mut self, deadline: Instant) -> Result<Changes> {
        let mut both = statements(BEGIN_SNAPSHOT);
        let (Some(begin), Some(read)) = (both.next(), both.next()) else {
            return Err(Error::internal("BEGIN is no statement"));
        };
        let reads = Arc::clone(self.reads());
        let (mode, local_only) = reads.get();
        let is_free = mode != ReadMode::Leader && !self.in_transaction() && !self.is_tainted();
        let copy = if is_free { self.take_copy() } else { None };
        if let Some(mut copy) = copy {
            let begin_on = |copy: &mut LocalCopy| {
                copy.reach(mode, &reads, &read, deadline)?;
                let own = &mut copy.session;
                let proven = own.replay.connections;
                own.attempts(&begin, deadline, |own| own.exec_sql(&begin, deadline))?;
                // A restarted node may have applied less. A second `reach` could reconnect, and lose the transaction unnoticed.
                if copy.index.is_none() && own.replay.connections != proven {
                    own.take_back(deadline);
                    return Err(freshness::behind("it has restarted"));
                }
                own.attempts(&read, deadline, |own| own.exec_prepared(&read, Params::NONE, deadline))
                    .inspect_err(|_| own.take_back(deadline))
            };
            let was_connected = copy.session.conn.is_some();
            let begun = (!copy.leads()).then(|| match begin_on(&mut copy) {
                // The node may have led, and closed this connection's database.
                Err(error) if was_connected && error.kind() == Kind::NoLeader => begin_on(&mut copy),
                begun => begun,
            });
            self.keep_copy(copy);
            match begun {
                Some(Err(error)) if !local_only => {
                    log::info(format_args!("a read transaction begins at the leader: {error}"));
                }
                Some(begun) => return begun,
                None => {}
            }
        }
        let begun = self.exec(&begin, deadline)?;
        self.read_only = true;
        Ok(begun)
    }

    /// Refuses a write inside a read-only transaction.
    pub(super) fn check_read_only(&mut self, statement: &Statement<'_>) -> Result<()> {
        self.read_only &= self.is_inside();
        if (self.read_only || self.reads_snapshot()) && !statement.only_reads() {
            return Err(Error::sql(
                READ_ONLY,
                "the transaction was begun as READ ONLY, and allows SELECT only: end it first",
            ));
        }
        Ok(())
    }
}

impl LocalCopy {
    /// Returns a connection to this node's replica of the session's database, or None if there is no local node.
    pub(crate) fn of(session: &Session) -> Option<Self> {
        let index = session.connector().read_index();
        (index.is_some() || session.connector().host_node().is_some()).then(|| Self {
            index,
            session: session.on_copy(),
        })
    }

    fn leads(&self) -> bool {
        match &self.index {
            Some(index) => index.leads(),
            None => self.session.connector().host_node_leads(),
        }
    }

    /// Runs a request that may be repeated. Connects again if the node has closed the connection since the last one.
    fn attempt<T>(
        &mut self,
        statement: &Statement<'_>,
        deadline: Instant,
        attempt: &mut impl FnMut(&mut Session) -> Attempt<T>,
    ) -> Attempt<T> {
        let was_connected = self.session.conn.is_some();
        match self.session.attempt_once(statement, deadline, attempt) {
            Err(Failed::NotRun(error) | Failed::Ended(error)) if error.kind() == Kind::Timeout => {
                self.note_silence();
                Err(Failed::NotRun(error))
            }
            Err(Failed::NotRun(_) | Failed::Ended(_)) if was_connected => self.attempt(statement, deadline, attempt),
            done => done,
        }
    }

    fn note_silence(&self) {
        if let Some(node) = self.session.connector().host_node() {
            node.note_silence();
        }
    }

    pub(crate) fn in_transaction(&self) -> bool {
        self.session.in_transaction()
    }

    pub(crate) fn session(&mut self) -> &mut Session {
        &mut self.session
    }

    /// Waits until the replica is fresh enough for the read mode `mode`. Fails if it does not catch up in time.
    fn reach(&mut self, mode: ReadMode, reads: &Reads, statement: &Statement<'_>, deadline: Instant) -> Result<()> {
        let max_age = match mode {
            ReadMode::Bounded(age) => Some(age),
            ReadMode::Leader | ReadMode::Linearizable => None,
        };
        let mut reader = Reader {
            copy: self,
            statement,
            deadline,
        };
        freshness::prove(&mut reader, max_age, &reads.leader_at).map(drop)
    }

    /// Runs a read on this node's replica. Returns `Err` if the replica cannot answer, so that the caller may try the leader.
    /// Otherwise returns `Ok` with the statement's final result, which may be an error.
    fn read<T>(
        &mut self,
        mode: ReadMode,
        reads: &Reads,
        statement: &Statement<'_>,
        deadline: Instant,
        taken: &Cell<bool>,
        attempt: &mut impl FnMut(&mut Session) -> Attempt<T>,
    ) -> Result<Result<T>> {
        self.reach(mode, reads, statement, deadline)?;
        let mut tries = 1..TRIES;
        loop {
            let was_connected = self.session.conn.is_some();
            return match self.session.attempt_once(statement, deadline, attempt) {
                Ok(done) => Ok(Ok(done)),
                Err(Failed::NotRun(error) | Failed::Ended(error))
                    if self.index.is_none() && (taken.get() || Instant::now() >= deadline) =>
                {
                    Ok(Err(error))
                }
                Err(Failed::NotRun(error) | Failed::Ended(error)) if self.index.is_none() => {
                    if error.kind() == Kind::Timeout {
                        self.note_silence();
                    } else if tries.next().is_some() {
                        // The next connection may lead to a restarted node, which has applied less.
                        self.reach(mode, reads, statement, deadline)?;
                        continue;
                    }
                    Err(not_answered(&error))
                }
                Err(Failed::Woken { unknown }) => Ok(Err(self.session.woken(unknown))),
                Err(Failed::Refused(error) | Failed::Ended(error)) if taken.get() => Ok(Err(error)),
                Err(Failed::Refused(error)) if is_passing(&error) && tries.next().is_some() => continue,
                // An operator has stopped it, so it must not run again on the leader.
                Err(Failed::Refused(error)) if error.sqlite_code() == INTERRUPT => Ok(Err(error)),
                // The schema may be another one by now.
                Err(Failed::Refused(error)) => Err(error),
                Err(Failed::Misreported) => Err(failure::misreported()),
                // The node has ended the read: a snapshot has come, or the read has lasted too long.
                Err(Failed::Ended(error)) if error.kind() == Kind::Retry => Err(not_answered(&error)),
                // A node closes the databases of all its connections when it stops leading.
                Err(Failed::NotRun(_)) if was_connected && !taken.get() && tries.next().is_some() => {
                    self.reach(mode, reads, statement, deadline)?;
                    continue;
                }
                Err(Failed::NotRun(error)) => Err(not_answered(&error)),
                Err(Failed::Ended(error) | Failed::Undecided { error, .. }) => Ok(Err(error)),
            };
        }
    }
}

/// A statement that waits for a proof that the local copy is fresh.
struct Reader<'a> {
    copy: &'a mut LocalCopy,
    statement: &'a Statement<'a>,
    deadline: Instant,
}

impl OwnCopy for Reader<'_> {
    fn now(&self) -> BootTime {
        BootTime::now()
    }

    fn shared_proofs(&self) -> Option<&SharedProofs> {
        self.copy.index.as_deref().map(ReadIndex::proofs)
    }

    fn is_current(&self, age: Option<Duration>) -> bool {
        self.copy.session.conn.as_ref().is_some_and(|conn| conn.is_current(age))
    }

    fn confirms(&mut self, request: &Request<'_>) -> bool {
        let deadline = self.deadline;
        let mut ask = |session: &mut Session| match session.conn()?.call(request, deadline) {
            Ok(Response::Index { index }) if index > 0 => {
                session.conn()?.note_applied(index);
                Ok(true)
            }
            Ok(_) => Ok(false),
            Err(broken) => Err(failure::not_run(&broken)),
        };
        self.copy.attempt(self.statement, deadline, &mut ask).unwrap_or(false)
    }

    fn connect(&mut self) -> Result<()> {
        self.copy
            .session
            .connect(self.deadline)
            .map_err(|error| not_answered(&error))
    }

    fn keep_fresh(&self, max_age: Option<Duration>) {
        self.copy.index.iter().for_each(|index| index.keep_fresh(max_age));
    }

    fn catch_up(&mut self, since: BootTime) -> Result<()> {
        let index = self
            .copy
            .index
            .as_ref()
            .ok_or_else(|| freshness::behind("another process runs it"))?;
        index.catch_up(since, self.deadline)
    }
}

/// Returns true if the error is temporary, so that a retry may succeed.
fn is_passing(error: &Error) -> bool {
    let primary = u64::from(error.sqlite_code().unsigned_abs() & 0xff);
    matches!(primary, code::BUSY | code::IO_ERROR)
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
