//! Measures a node's work, logs slow statements and blocking locks, and decides which idle transactions end.

use std::fmt::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::facts::{Facts, Texts, Times};
use super::literals::without_literals;
use crate::log;
use crate::metrics::{Families, Histogram, Label};
use crate::net::fork;
use crate::wire::{SESSION_ENDED, SessionInfo, State};

/// A write lock is logged when it has blocked other sessions for this time, and again at most once in `LOG_AGAIN`.
const BLOCKING: Duration = Duration::from_secs(10);
const LOG_AGAIN: Duration = Duration::from_secs(60);

/// The shortest and the longest interval between two checks of the sessions.
const TICKS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));

/// The most members whose last message is remembered.
const MEMBERS: usize = 256;

/// The options of a node that concern its sessions. None turns one off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Limits {
    /// A transaction is rolled back when its client has sent nothing for this time.
    pub(crate) idle_transaction: Option<Duration>,
    /// Statements that take at least this time are logged.
    pub(crate) slow_statement: Option<Duration>,
}

impl Limits {
    /// Converts the value of an option, for which 0 means off.
    pub(crate) fn of_millis(ms: u32) -> Option<Duration> {
        (ms != 0).then(|| Duration::from_millis(ms.into()))
    }
}

/// Why the node stops a statement or a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// An operator has cancelled the statement.
    Cancelled,
    /// An operator has ended the session.
    Ended,
    /// The transaction was idle for too long.
    Idle,
}

/// The values of the metric label `cause`, in the order of `Cause`.
const CAUSES: [&str; 3] = ["cancelled", "ended", "idle"];

/// The result of checking a session, with the values of C's `enum glue_finding`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The session needs no further check until one of its statements ends or blocks another.
    #[default]
    Forget,
    Watch,
    EndIdle,
}

pub(crate) struct Monitor {
    /// The beginning of each log line.
    node: String,
    limits: Limits,
    /// `Limits::slow_statement` in nanoseconds.
    slow: u64,
    /// Random, so that an id is unlikely to name a session on two members, or before and after a restart.
    first_id: u64,
    /// Reads, then writes.
    statements: [Histogram; 2],
    commits: Histogram,
    syncs: Histogram,
    lock_waits: Histogram,
    slow_statements: AtomicU64,
    stops: [AtomicU64; CAUSES.len()],
    started: Instant,
    /// When each member last sent a raft message.
    heard: Mutex<Vec<(u64, Instant)>>,
}

impl Monitor {
    pub(crate) fn new(id: u64, address: &str, limits: Limits) -> Self {
        Self {
            node: format!("node {id} at {address}"),
            limits,
            slow: limits.slow_statement.map_or(u64::MAX, nanos),
            first_id: 1_000_000_000 + fork::random() % 8_000_000_000,
            statements: Default::default(),
            commits: Histogram::default(),
            syncs: Histogram::default(),
            lock_waits: Histogram::default(),
            slow_statements: AtomicU64::new(0),
            stops: Default::default(),
            started: Instant::now(),
            heard: Mutex::default(),
        }
    }

    pub(crate) fn limits(&self) -> Limits {
        self.limits
    }

    /// Returns the interval between two calls of `check` for one session.
    pub(crate) fn tick(limits: Limits) -> Duration {
        let limit = limits.idle_transaction.unwrap_or(Duration::MAX);
        (limit / 4).clamp(TICKS.0, TICKS.1)
    }

    /// Returns the serial number of the session with this id, or 0 if the id is not of this node.
    pub(crate) fn serial_of(&self, id: u64) -> u64 {
        id.saturating_sub(self.first_id)
    }

    pub(crate) fn describe(&self, facts: &Facts, texts: Texts) -> SessionInfo {
        facts.describe(self.first_id, texts)
    }

    /// Counts a statement that has ended, and returns true if it was slow.
    #[inline]
    pub(crate) fn count_statement(&self, times: &Times, writes: bool) -> bool {
        self.statements[usize::from(writes)].add(times.total());
        if let Some(wait) = times.wait() {
            self.lock_waits.add(wait);
        }
        if let Some(commit) = times.commit() {
            self.commits.add(commit);
        }
        times.total() >= self.slow
    }

    pub(crate) fn count_sync(&self, nanos: u64) {
        self.syncs.add(nanos);
    }

    pub(crate) fn log_slow(&self, facts: &Facts, texts: Texts) {
        self.slow_statements.fetch_add(1, Ordering::Relaxed);
        let (times, session) = (&facts.times, self.describe(facts, texts));
        let mut took = Seconds(Duration::from_nanos(times.total())).to_string();
        for (part, purpose) in [(times.wait(), "the write lock"), (times.commit(), "the commit")] {
            if let Some(part) = part {
                let _ = write!(took, ", {} for {purpose}", Seconds(Duration::from_nanos(part)));
            }
        }
        let (node, who, database) = (&self.node, Who(&session), database(&session));
        let statement = statement(&session);
        log::warn(format_args!(
            "{node}: slow statement ({took}) of {who} on {database:?}{statement}"
        ));
    }

    pub(crate) fn log_stop(&self, facts: &Facts, texts: Texts, cause: Cause) {
        self.stops[cause as usize].fetch_add(1, Ordering::Relaxed);
        let session = self.describe(facts, texts);
        let (node, who, doing) = (&self.node, Who(&session), Doing(&session));
        let action = match cause {
            Cause::Cancelled => "an operator cancels the statement of",
            Cause::Ended => "an operator ends",
            Cause::Idle => "the limit for idle transactions ends",
        };
        log::warn(format_args!(
            "{node}: {action} {who}, which {doing}{}",
            statement(&session)
        ));
    }

    /// Checks a session that has a database open, and logs its write lock if that has blocked others for long. `times` are the
    /// session's own, of which `facts` has a copy.
    pub(crate) fn check(&self, facts: &Facts, times: &mut Times, texts: impl FnOnce() -> Texts) -> Verdict {
        let idle_limit = self.limits.idle_transaction;
        if facts.state() == State::IdleInTransaction && idle_limit.is_some_and(|limit| facts.in_state() >= limit) {
            return Verdict::EndIdle;
        }
        if facts.holds_lock && facts.has_waiters && times.blocking == 0 {
            times.blocking = facts.now;
        }
        let blocks = facts.holds_lock && times.blocking != 0;
        if blocks && facts.since(times.blocking) >= BLOCKING && facts.now >= times.quiet_until {
            (times.blocking, times.quiet_until) = (0, facts.now + nanos(LOG_AGAIN));
            let session = self.describe(facts, texts());
            log::warn(format_args!(
                "{}: writes to {:?} are blocked: {}{}. To end it: dqlitepy end CLUSTER {}",
                self.node,
                database(&session),
                holder(&session),
                statement(&session),
                session.id
            ));
        }
        match blocks || (facts.in_transaction && idle_limit.is_some()) {
            true => Verdict::Watch,
            false => Verdict::Forget,
        }
    }

    /// Returns the error for a statement that did not get the write lock of this session. Any writer gets it, so it shows no SQL.
    pub(crate) fn explain_lock(&self, facts: &Facts, texts: Texts) -> String {
        format!("database is locked: {}", holder(&self.describe(facts, texts)))
    }

    /// Returns the error for the client whose statement or session was stopped.
    pub(crate) fn explain_stop(&self, cause: Cause) -> String {
        match cause {
            Cause::Cancelled => "interrupted: an operator has cancelled the statement".to_owned(),
            Cause::Ended => format!("an operator {SESSION_ENDED}"),
            Cause::Idle => format!(
                "the node {SESSION_ENDED}, because its transaction was idle for {}",
                Seconds(self.limits.idle_transaction.unwrap_or_default())
            ),
        }
    }

    /// Records that a member has sent a raft message.
    pub(crate) fn hear(&self, member: u64) {
        let (mut heard, now) = (self.heard.lock(), Instant::now());
        if let Some((_, last)) = heard.iter_mut().find(|(id, _)| *id == member) {
            *last = now;
        } else if heard.len() < MEMBERS {
            heard.push((member, now));
        } else if let Some(oldest) = heard.iter_mut().min_by_key(|(_, last)| *last) {
            *oldest = (member, now);
        }
    }

    /// Returns the time since a member's last raft message, or since this node's start.
    pub(crate) fn silence(&self, member: u64) -> Duration {
        let heard = self.heard.lock().iter().find(|(id, _)| *id == member).copied();
        heard.map_or(self.started, |(_, last)| last).elapsed()
    }

    /// Adds the histograms and counters to `into`.
    pub(crate) fn add_metrics(&self, labels: &[Label], into: &mut Families) {
        let with = |label, value: &str| [labels, &[(label, value.to_owned())]].concat();
        for (kind, histogram) in ["read", "write"].into_iter().zip(&self.statements) {
            let help = "Duration of the statements that the node ran, with waits for the write lock and commits.";
            histogram.describe(
                "dqlitepy_node_statement_duration_seconds",
                help,
                with("kind", kind),
                into,
            );
        }
        for (name, help, histogram) in [
            (
                "commit",
                "Time to store a transaction on a majority and apply it.",
                &self.commits,
            ),
            (
                "disk_sync",
                "Duration of the synchronous writes to the raft log.",
                &self.syncs,
            ),
            (
                "lock_wait",
                "Time that statements waited for the write lock.",
                &self.lock_waits,
            ),
        ] {
            histogram.describe(
                &format!("dqlitepy_node_{name}_duration_seconds"),
                help,
                labels.to_vec(),
                into,
            );
        }
        into.counter(
            "dqlitepy_node_slow_statements_total",
            "Statements that were logged as slow.",
            labels.to_vec(),
            self.slow_statements.load(Ordering::Relaxed),
        );
        for (cause, count) in CAUSES.into_iter().zip(&self.stops) {
            into.counter(
                "dqlitepy_node_session_stops_total",
                "Statements and sessions that an operator or the limit for idle transactions stopped.",
                with("cause", cause),
                count.load(Ordering::Relaxed),
            );
        }
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

fn database(session: &SessionInfo) -> &str {
    session.database.as_deref().unwrap_or_default()
}

/// Returns ": " and the running statement without its values, or nothing.
fn statement(session: &SessionInfo) -> String {
    let sql = session.statement.as_deref();
    sql.map(|sql| format!(": {}", without_literals(sql)))
        .unwrap_or_default()
}

fn holder(session: &SessionInfo) -> String {
    let (who, held) = (Who(session), Seconds(session.write_lock.unwrap_or_default()));
    format!("{who} has held the write lock for {held} and {}", Doing(session))
}

struct Seconds(Duration);

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits = if self.0 < Duration::from_secs(1) { 3 } else { 1 };
        write!(f, "{:.digits$} s", self.0.as_secs_f64())
    }
}

/// Names a session: "session 4711 (process 12 python3, 10.0.0.2:51234)".
struct Who<'a>(&'a SessionInfo);

impl fmt::Display for Who<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "session {} (", self.0.id)?;
        if let Some(process) = &self.0.process {
            write!(f, "{}, ", process.announcement().trim_end())?;
        }
        write!(f, "{})", self.0.peer)
    }
}

/// Says what a session does: "has been idle for 3.0 s".
struct Doing<'a>(&'a SessionInfo);

impl fmt::Display for Doing<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let activity = match self.0.state {
            State::IdleInTransaction if self.0.is_extension => "has sent nothing from the SQLite extension",
            State::Idle | State::IdleInTransaction | State::Ended => "has been idle",
            State::Waiting => "has been waiting for the write lock",
            State::Sending => "has been reading rows",
            State::Running | State::Committing => "has been running a statement",
        };
        write!(f, "{activity} for {}", Seconds(self.0.in_state))
    }
}
