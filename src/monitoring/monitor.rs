//! Collects a node's statement metrics, logs slow statements and blocking write locks, and decides which idle transactions to
//! end.

use std::fmt::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::attempts::{self, Recipient, Sums};
use super::facts::{EMPTY_IDLE, Facts, Texts, Times};
use super::ledger::{Key, LONGEST_SUMMED, Ledger};
use super::literals::{LookUp, without_literals};
use crate::fork;
use crate::log;
use crate::metrics::{Families, Histogram, Label};
use crate::wire::{Process, SESSION_ENDED, SessionInfo, State, StatementLine, Subject, Totals};

/// The time that a write lock must block other sessions before a warning is logged. The warning repeats at most once per
/// `LOG_AGAIN`.
const BLOCKING: Duration = Duration::from_secs(10);
const LOG_AGAIN: Duration = Duration::from_secs(60);

/// How long the host of a lock's holder may leave probes unanswered. They begin up to two checks after it has frozen, and the lock
/// should be free before writers give up, which is after 5 s as a rule.
const FROZEN: Duration = Duration::from_secs(2);

/// The shortest and the longest interval between two checks of the sessions.
const TICKS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));

/// The maximum number of cluster members for which the time of the last Raft message is kept.
const MEMBERS: usize = 256;

/// A node's time limits for its client sessions. None disables a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Limits {
    /// The idle timeout of transactions. A transaction is rolled back when its client has sent nothing for this long.
    pub(crate) idle_transaction: Option<Duration>,
    /// The slow-statement threshold. Statements and write locks that take at least this long are logged.
    pub(crate) slow_statement: Option<Duration>,
}

impl Limits {
    /// Converts a limit in milliseconds to a `Duration`. Returns None for 0, which disables the limit.
    pub(crate) fn of_millis(ms: u32) -> Option<Duration> {
        (ms != 0).then(|| Duration::from_millis(ms.into()))
    }
}

/// The reason for which the node cancels a statement or ends a session.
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

/// The action to take after a periodic check of a session.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Stop checking the session until one of its statements ends or blocks another session.
    #[default]
    Forget,
    Watch,
    EndIdle,
    /// Ask the member on the session's host for a sign of life, and keep checking.
    ProbeHost,
    /// Close the connection without a reason, so that the client may replay or repeat its transaction.
    Disconnect,
    /// Like `Disconnect`, and also disconnects the waiting sessions of the same host.
    DisconnectFrozen,
}

pub(crate) struct Monitor {
    /// The prefix of each log line: "node ID at ADDRESS".
    node: String,
    address: String,
    limits: Limits,
    /// The threshold for logging a statement as slow, in nanoseconds. `u64::MAX` disables this logging.
    slow: u64,
    /// The base of this node's session ids, to which a session's serial number is added. The base is random, so that ids are
    /// unlikely to collide between members or across restarts.
    first_id: u64,
    /// The histograms of statement durations: index 0 for reads, index 1 for writes.
    statements: [Histogram; 2],
    commits: Histogram,
    syncs: Histogram,
    lock_waits: Histogram,
    slow_statements: AtomicU64,
    worker_reads: AtomicU64,
    /// Apart from a request for the metrics, every caller holds the loop lock.
    ledger: Mutex<Ledger>,
    stops: [AtomicU64; CAUSES.len()],
    started: Instant,
    /// The id of each cluster member, with the time at which its last Raft message arrived.
    heard: Mutex<Vec<(u64, Instant)>>,
}

impl Monitor {
    pub(crate) fn new(id: u64, address: &str, limits: Limits) -> Self {
        // Discard the sums that an earlier node at this address has left.
        Self::take_own_attempts(address);
        Self {
            node: format!("node {id} at {address}"),
            address: address.to_owned(),
            limits,
            slow: limits.slow_statement.map_or(u64::MAX, nanos),
            first_id: 1_000_000_000 + fork::random() % 8_000_000_000,
            statements: Default::default(),
            commits: Histogram::default(),
            syncs: Histogram::default(),
            lock_waits: Histogram::default(),
            slow_statements: AtomicU64::new(0),
            worker_reads: AtomicU64::new(0),
            ledger: Mutex::new(Ledger::new()),
            stops: Default::default(),
            started: Instant::now(),
            heard: Mutex::default(),
        }
    }

    pub(crate) fn limits(&self) -> Limits {
        self.limits
    }

    /// Returns the interval at which each session is checked for an idle transaction or a blocking write lock.
    pub(crate) fn tick(limits: Limits) -> Duration {
        let limit = limits.idle_transaction.unwrap_or(Duration::MAX);
        (limit / 4).clamp(TICKS.0, TICKS.1)
    }

    /// Converts a session id to the session's serial number on this node. If the id comes from another node, the result almost
    /// certainly matches no session on this node.
    pub(crate) fn serial_of(&self, id: u64) -> u64 {
        id.saturating_sub(self.first_id)
    }

    pub(crate) fn describe(&self, facts: &Facts, texts: Texts) -> SessionInfo {
        facts.describe(self.first_id, texts)
    }

    /// Records the durations of a finished statement in the metrics. Returns true if the statement was slow enough to be logged.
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

    /// Returns the key of a statement's line in the totals.
    #[inline]
    pub(crate) fn line_of_statement(&self, sql: &[u8], look_up: LookUp<'_>) -> Key {
        self.ledger.lock().line_of_statement(sql, look_up)
    }

    pub(crate) fn has_line(&self, key: Key) -> bool {
        self.ledger.lock().has(key)
    }

    /// Returns the key of the line for the process of a session of the extension.
    pub(crate) fn line_of_process(&self, texts: &Texts) -> Key {
        let process = texts.process.as_ref().map(Process::announcement);
        // Each session of the process has another port.
        let place = texts.peer.rsplit_once(':').map_or(&*self.address, |(host, _)| host);
        let text = format!("{} at {place}", process.as_deref().map_or("process", str::trim_end));
        self.ledger.lock().line_of(Subject::Extension, &text)
    }

    /// Adds a finished statement to the line `times.line`. `locked` says whether its transaction has had the write lock.
    #[inline]
    pub(crate) fn sum_up(&self, times: &mut Times, calls: u64, rows: u64, locked: bool) {
        let more = Totals {
            calls,
            rows,
            time: times.total(),
            longest: times.total(),
            waited: times.wait().unwrap_or(0),
            held: 0,
        };
        let mut ledger = self.ledger.lock();
        ledger.add(times.line, &more);
        let began = times.statement.max(times.wait_ended);
        let is_refused = times.wait_began != 0 && times.wait_ended == 0 && times.commit == 0;
        if locked && !is_refused && times.held_since == 0 {
            (times.held_since, times.holder_line, times.held_busy) = (began, times.line, 0);
        }
        if times.held_since != 0 {
            times.held_busy += times.ended.saturating_sub(began);
            if times.holder_line != times.line && ledger.is_vague(times.holder_line) && !ledger.is_vague(times.line) {
                times.holder_line = times.line;
            }
        }
    }

    /// Adds the time for which a session has held the write lock until `now`. Returns true if the transaction is to be logged.
    pub(crate) fn release(&self, times: &Times, now: u64) -> bool {
        let more = Totals {
            held: now.saturating_sub(times.held_since),
            ..Totals::default()
        };
        self.ledger.lock().add(times.holder_line, &more);
        // A statement that is a transaction by itself is logged as a statement.
        more.held >= self.slow && (times.held_since < times.statement || now != times.ended)
    }

    pub(crate) fn log_holder(&self, facts: &Facts, texts: Texts, released: u64) {
        let (times, session) = (&facts.times, self.describe(facts, texts));
        let held = released.saturating_sub(times.held_since);
        let first = self.ledger.lock().statement(times.holder_line);
        log::warn(format_args!(
            "{}: slow transaction (held the write lock for {}, {} of it idle) of {} on {:?}{}",
            self.node,
            Seconds(Duration::from_nanos(held)),
            Seconds(Duration::from_nanos(held.saturating_sub(times.held_busy))),
            Who(&session),
            database(&session),
            first
                .map(|sql| format!(", which began with: {sql}"))
                .unwrap_or_default()
        ));
    }

    /// Adds the reads that a worker has answered itself. Returns false if its report is malformed.
    pub(crate) fn add_report(&self, entries: &[u8]) -> bool {
        let lines = StatementLine::decode_all(entries);
        lines.map(|lines| self.add_attempts(lines)).is_ok()
    }

    /// Removes the sums of this process's own attempts from their seats.
    fn take_own_attempts(address: &str) -> Vec<Sums> {
        attempts::take(|it| it.recipient == Recipient::OwnNode && it.node == address)
    }

    fn add_own_attempts(&self) {
        self.add_attempts(Self::take_own_attempts(&self.address).iter().flat_map(Sums::lines));
    }

    fn add_attempts(&self, lines: impl IntoIterator<Item = StatementLine>) {
        let mut ledger = self.ledger.lock();
        for StatementLine { subject, text, totals } in lines {
            // Masking leaves no control characters, and at most triples a text.
            let is_masked = text.len() <= 4 * LONGEST_SUMMED && !text.contains(char::is_control);
            let key = (subject == Subject::Statement && is_masked).then(|| ledger.line_of(subject, &text));
            ledger.add(key.unwrap_or_default(), &totals);
            self.statements[0].add_several(totals.calls, totals.time);
            self.worker_reads.fetch_add(totals.calls, Ordering::Relaxed);
        }
    }

    pub(crate) fn totals(&self) -> Vec<StatementLine> {
        self.add_own_attempts();
        self.ledger.lock().lines()
    }

    pub(crate) fn log_slow(&self, facts: &Facts, texts: Texts) {
        self.slow_statements.fetch_add(1, Ordering::Relaxed);
        let (times, session) = (&facts.times, self.describe(facts, texts));
        let mut took = Seconds(Duration::from_nanos(times.total())).to_string();
        for (part, purpose) in [
            (Some(times.run()), "running"),
            (times.wait(), "waiting for the write lock"),
            (times.commit(), "for the commit"),
        ] {
            if let Some(part) = part {
                let _ = write!(took, ", {} {purpose}", Seconds(Duration::from_nanos(part)));
            }
        }
        let (node, who, database) = (&self.node, Who(&session), database(&session));
        let masked = self.ledger.lock().statement(times.line);
        let statement = masked.map_or_else(|| statement(&session), |sql| format!(": {sql}"));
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

    /// Decides whether to end a session's idle transaction, keep checking the session, or stop checking it. Also logs a warning
    /// if the session's write lock has blocked other sessions for `BLOCKING`.
    ///
    /// `facts` describes the session, which must have a database open. `times` is the session's own record of timestamps. This
    /// function updates `times.blocking` and `times.quiet_until` to schedule the warnings, and counts the probes.
    pub(crate) fn check(&self, facts: &Facts, times: &mut Times, texts: impl FnOnce() -> Texts) -> Verdict {
        let idle_limit = self.limits.idle_transaction;
        if facts.state() == State::IdleInTransaction && idle_limit.is_some_and(|limit| facts.in_state() >= limit) {
            return Verdict::EndIdle;
        }
        let own_limit =
            Limits::of_millis(facts.idle_lock_ms).filter(|_| facts.holds_lock || facts.state() == State::Waiting);
        if own_limit.is_some_and(|limit| self.is_abandoned(facts, limit)) {
            return Verdict::EndIdle;
        }
        if facts.holds_lock && facts.has_waiters && times.blocking == 0 {
            times.blocking = facts.now;
        }
        let blocks = facts.holds_lock && times.blocking != 0;
        if blocks && times.is_empty && facts.state() == State::IdleInTransaction && facts.in_state() >= EMPTY_IDLE {
            let session = self.describe(facts, texts());
            log::warn(format_args!(
                "{}: disconnects a writer of {:?} that has not rolled back after a failed write: {}",
                self.node,
                database(&session),
                holder(&session)
            ));
            return Verdict::Disconnect;
        }
        let is_unanswered = times.probes > 0 && self.is_silent(facts, facts.suspected_host, facts.since(times.probed));
        if !(is_unanswered && facts.may_be_frozen()) {
            (times.probed, times.probes) = (facts.now, 0);
        }
        // Counts checks instead of time, because a pause of this node says nothing about the other one.
        if blocks && Self::tick(self.limits) * times.probes >= FROZEN {
            let session = self.describe(facts, texts());
            log::warn(format_args!(
                "{}: disconnects a writer of {:?}, because node {} on its host does not answer: {}",
                self.node,
                database(&session),
                facts.suspected_host,
                holder(&session)
            ));
            return Verdict::DisconnectFrozen;
        }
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
        if blocks && facts.may_be_frozen() {
            times.probes += 1;
            return Verdict::ProbeHost;
        }
        // The lock may be about to pass to a session that blocks the remaining waiters.
        match blocks || facts.has_waiters || own_limit.is_some() || (facts.in_transaction && idle_limit.is_some()) {
            true => Verdict::Watch,
            false => Verdict::Forget,
        }
    }

    /// All sessions of a silent member end together. Otherwise each waiting one would get the lock, and keep it for the limit.
    fn is_abandoned(&self, facts: &Facts, limit: Duration) -> bool {
        (facts.state() == State::IdleInTransaction && facts.in_state() >= limit)
            || self.is_silent(facts, facts.host, limit)
    }

    /// Returns true if neither the session nor the member `host` has sent anything for `time`.
    fn is_silent(&self, facts: &Facts, host: u64, time: Duration) -> bool {
        host != 0 && facts.since(nanos(Duration::from_millis(facts.active_ms))) >= time && self.silence(host) >= time
    }

    /// Returns a "database is locked" message that names the session in `facts` as the holder of the lock. The message omits that
    /// session's SQL, because other clients receive the message.
    pub(crate) fn explain_lock(&self, facts: &Facts, texts: Texts) -> String {
        format!("database is locked: {}", holder(&self.describe(facts, texts)))
    }

    /// Returns the error message for a client whose statement was cancelled or whose session was ended.
    pub(crate) fn explain_stop(&self, cause: Cause, idle_lock_ms: u32) -> String {
        let limits = [self.limits.idle_transaction, Limits::of_millis(idle_lock_ms)];
        match cause {
            Cause::Cancelled => "interrupted: an operator has cancelled the statement".to_owned(),
            Cause::Ended => format!("an operator {SESSION_ENDED}"),
            Cause::Idle => format!(
                "the node {SESSION_ENDED}, because its transaction was idle for {}",
                Seconds(limits.into_iter().flatten().min().unwrap_or_default())
            ),
        }
    }

    /// Records the current time as the arrival of the last Raft message from the cluster member with the id `member`.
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

    /// Returns the time since the last Raft message from `member`. If none has arrived, returns the time since this node started.
    pub(crate) fn silence(&self, member: u64) -> Duration {
        let heard = self.heard.lock().iter().find(|(id, _)| *id == member).copied();
        heard.map_or(self.started, |(_, last)| last).elapsed()
    }

    /// Adds the node's statement and session metrics to `into`, each with `labels`.
    pub(crate) fn add_metrics(&self, labels: &[Label], into: &mut Families) {
        self.add_own_attempts();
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
        into.counter(
            "dqlitepy_node_worker_reads_total",
            "Reads that the workers of this host answered in their own processes. They report them each second.",
            labels.to_vec(),
            self.worker_reads.load(Ordering::Relaxed),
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

/// Formats the session's running statement as a log line suffix: ": " and the SQL without its literals. Returns an empty string
/// if there is no statement.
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

/// A `Display` wrapper that identifies a session, such as "session 4711 (process 12 python3, 10.0.0.2:51234)".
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

/// A `Display` wrapper that describes a session's activity, such as "has been idle for 3.0 s".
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
