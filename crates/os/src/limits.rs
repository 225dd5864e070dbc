//! Defines the limits and timeouts that several modules share, each with its reason.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// A process-wide timeout that the host application can override.
pub struct Settable {
    usual_ms: u32,
    /// The overriding timeout in milliseconds, or 0 to use the default.
    set_ms: AtomicU32,
}

impl Settable {
    const fn new(usual_ms: u32) -> Self {
        Self {
            usual_ms,
            set_ms: AtomicU32::new(0),
        }
    }

    pub fn set(&self, ms: u32) {
        self.set_ms.store(ms, Ordering::Relaxed);
    }

    #[inline]
    pub fn get(&self) -> Duration {
        let ms = match self.set_ms.load(Ordering::Relaxed) {
            0 => self.usual_ms,
            set => set,
        };
        Duration::from_millis(ms.into())
    }
}

/// A handle's timeout: its own value if it has one, otherwise the current process-wide value.
pub struct Timeout {
    own_ms: AtomicU32,
    otherwise: &'static Settable,
}

impl Timeout {
    pub const fn new(otherwise: &'static Settable) -> Self {
        Self {
            own_ms: AtomicU32::new(0),
            otherwise,
        }
    }

    pub fn own_ms(&self) -> u32 {
        self.own_ms.load(Ordering::Relaxed)
    }

    /// Sets the handle's own timeout. 0 selects the process-wide value.
    pub fn set(&self, ms: u32) {
        self.own_ms.store(ms, Ordering::Relaxed);
    }

    #[inline]
    pub fn get(&self) -> Duration {
        match self.own_ms.load(Ordering::Relaxed) {
            0 => self.otherwise.get(),
            own => Duration::from_millis(own.into()),
        }
    }
}

impl Clone for Timeout {
    fn clone(&self) -> Self {
        Self {
            own_ms: AtomicU32::new(self.own_ms.load(Ordering::Relaxed)),
            otherwise: self.otherwise,
        }
    }
}

/// The timeout of a call on a node or a session. It is long enough for a large transaction on a slow disk, and finite so that a
/// single-threaded caller cannot hang forever.
pub static NODE_CALL: Settable = Settable::new(30_000);

/// The timeout of a call on a client, including the search for the leader.
pub static CLIENT_CALL: Settable = Settable::new(10_000);

/// The timeout for starting a node, including loading the Raft log and waiting for the cluster. After a timeout, startup
/// continues in the background.
pub static START: Settable = Settable::new(30_000);

/// The timeout for asking one node who the leader is. Without it, an unreachable host could use up the caller's whole timeout.
pub const PROBE: Duration = Duration::from_secs(2);

/// A short timeout for a node that should answer at once. For example, a client that searches for the leader first asks the most
/// likely candidate. It waits this long before it asks all other nodes.
pub const QUICK: Duration = Duration::from_millis(300);

/// The interval at which a session checks for a leader change while it waits for a response. Replacing an unreachable leader
/// takes 0.9 s, and the interval is well below that. Each check costs a few round trips.
pub const LEADER_LOOK: Duration = Duration::from_millis(100);

/// The maximum time that a read waits for this node's copy of the database to catch up. After that, the read is sent to the
/// leader. This is long enough for several round trips but shorter than an election.
pub const CATCH_UP: Duration = Duration::from_millis(500);

/// How long a node keeps polling the leader's commit index after the last local read. A local read uses the node's own copy of
/// the database, and needs that index.
pub const READS_IDLE: Duration = Duration::from_secs(10);

/// The maximum number of nodes that a leader search queries concurrently.
pub const PROBES: usize = 10;

/// The timeout of one attempt to change the cluster's membership, if no member has to catch up with the log first. Such a change
/// takes two round trips to a majority. A leader that needs longer has lost its followers and may have been replaced.
pub const CHANGE: Duration = Duration::from_secs(5);

/// The timeout for transferring leadership when a leader stops. Writes are blocked during the transfer, so if it takes longer,
/// the leader stops anyway and lets the others hold an election. The wait for open transactions comes on top.
pub const GIVE_LEAD: Duration = Duration::from_millis(500);

/// The maximum replication lag of a leader's successor, in bytes. A leader that stops transfers leadership to another voter, but
/// skips the transfer if that voter lags by more than this. Waiting for the voter to catch up would block writes for longer than
/// an election (about 0.1 s).
pub const HEIR_LACKS: u64 = 1 << 20;

/// How long another host may take to start or restart before its absence is logged as a warning.
pub const RESTART: Duration = Duration::from_secs(60);

/// The timeout for stopping a node.
pub static STOP: Settable = Settable::new(30_000);

/// The default time that a statement waits on the leader for another connection's write lock.
pub const BUSY_TIMEOUT_MS: u32 = 5_000;

/// The valid range of the network latency setting, in milliseconds.
pub const LATENCY_MS: std::ops::RangeInclusive<u32> = 1..=3_600_000;

/// The valid range of the block size for Raft log writes, in bytes.
pub const BLOCK_SIZE: std::ops::RangeInclusive<u32> = 512..=262_144;

/// The minimum number of Raft log entries that must be retained after a snapshot has covered them.
pub const TRAILING: u32 = 4;

/// The maximum length of a database name, in bytes. The dqlite engine copies the name into a fixed buffer. If the name is too
/// long, the engine closes the connection without an error.
pub const DATABASE_NAME: usize = 200;

/// Suffixes that a database name must not have. The dqlite engine would treat `a.db-wal` as the WAL of the database `a.db`.
pub const NO_DATABASE: [&str; 2] = ["-wal", "-journal"];

/// The maximum size of a response, in bytes. A response of this size can hold two values of SQLite's maximum size. The limit is
/// needed because a message header can announce up to 32 GiB.
pub const RESPONSE: u64 = 2 << 30;

/// The maximum number of idle sessions kept for reuse, per database. They serve reads that arrive while
/// the database's main session is busy.
pub const SPARES: usize = 16;

/// The maximum number of messages queued for the log callback. Further messages are dropped, and their count is logged.
pub(crate) const LOG_QUEUE: usize = 1000;

/// The longest log message, in bytes. Longer ones, such as long address lists, are truncated.
pub(crate) const LOG_MESSAGE: usize = 4096;

/// The timeout for reading a data directory while collecting metrics, in case the disk hangs.
pub const DIRECTORY_LOOK: Duration = Duration::from_secs(1);

/// The timeout for delivering the queued log messages when the log callback is removed.
pub(crate) const LOG_DRAIN: Duration = Duration::from_secs(1);

/// The largest SQL value, in bytes. This is SQLite's default limit, which the dqlite engine keeps.
pub const VALUE: u64 = 1_000_000_000;

/// The maximum bytes of SQL and parameters in one request. The limit is just below 2 GiB, because the dqlite engine grows its
/// read buffer by doubling a 32-bit size, which would overflow for a larger request.
pub const REQUEST: u64 = (1 << 31) - (1 << 20);

/// The maximum bytes in the body of a request that arrives at a node's port or Unix socket. A value of `VALUE` bytes fits.
pub const REQUEST_AT_PORT: u64 = 1 << 30;

/// The number of unused prepared statements that a session caches. This is enough for a program's inner loop. Each statement
/// costs the leader a few kilobytes.
pub const CACHED_STATEMENTS: usize = 16;

/// The maximum number of statements in a group commit, which runs several callers' writes in one transaction. `GROUP_BYTES`
/// limits their total SQL text. Larger groups would delay their callers and could fill the socket in both directions.
pub const GROUP: usize = 64;
pub const GROUP_BYTES: usize = PIPELINE_BYTES;

/// The minimum time that a call needs before its deadline to run a group commit. In a group commit, the call commits other
/// callers' statements together with its own. With less time left, the call runs only its own statement, because its deadline
/// would apply to the others too.
pub const GROUP_TIME: Duration = Duration::from_secs(2);

/// The extra time that a call waits for its result after its deadline. It applies if another thread is already committing the
/// call's statement together with its own (a group commit).
pub const GROUP_GRACE: Duration = Duration::from_millis(100);

/// The default timeout for retrying a statement while another session holds the write lock. It exceeds `BUSY_TIMEOUT_MS`.
pub const SESSION_BUSY: Duration = Duration::from_secs(10);

/// The maximum bytes of unread rows that are drained when a result is closed, so that the connection can be reused. Beyond this
/// size or `DRAIN_TIME`, reconnecting is cheaper.
pub const DRAIN_BYTES: usize = 256 << 10;
pub const DRAIN_TIME: Duration = Duration::from_millis(20);
/// The maximum bytes of unread rows that a result keeps in memory so that its session can run another call.
pub const KEPT_ROWS: u64 = 64 << 20;

/// The maximum size of a request that is sent behind its BEGIN, without waiting for that response.
pub const PIPELINE_BYTES: usize = 64 << 10;

/// The maximum bytes of values or SQL in one bulk request, which carries many statements or parameter sets. A request of this
/// size takes the leader a few milliseconds.
pub const BULK_BYTES: usize = 64 << 10;

/// The highest parameter number that the dqlite engine's SQLite allows.
pub const PARAMETERS: usize = 250_000;

/// The size of each transaction when importing a file or script, in bytes. It is large enough to amortise the commit, and small
/// enough not to delay heartbeats.
pub const LOAD_TRANSACTION: usize = 4 << 20;

/// The maximum bytes that a file import buffers in memory. `LOAD_ROWS` limits the number of buffered rows.
pub const LOAD_BATCH: usize = 512 << 10;
pub const LOAD_ROWS: usize = 4096;

/// The maximum number of retries of a statement after a lost connection. Retries are limited because the statement itself may be
/// what breaks the connection.
pub const REPEATS: u32 = 5;

/// The shortest interval between two calls of the progress callback of a long operation, such as a backup.
pub const REPORT: Duration = Duration::from_millis(20);

/// The default capacity of a request queue. A request occupies a slot until its result is polled. The capacity is enough to keep
/// every worker thread busy, and keeps a caller that never polls from exhausting memory.
pub const QUEUE: usize = 4096;
pub const QUEUE_MOST: usize = 1 << 20;

/// The maximum number of worker threads, shared by all request queues. Each busy session needs one.
pub const QUEUE_THREADS: usize = 64;

/// The maximum number of worker threads when urgent requests are waiting. A request is urgent if its session is inside a
/// transaction or is streaming rows. This limit exceeds `QUEUE_THREADS`, because that many threads may all be waiting for the
/// write lock. The session that holds the lock then still needs a thread to commit.
pub const QUEUE_THREADS_URGENT: usize = 256;

/// The idle time after which a queue's thread exits.
pub const QUEUE_IDLE: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    /// The default timeouts match those documented in the C header. The test reads the defaults (`usual_ms`), because another
    /// test may have overridden the current values.
    #[test]
    fn the_defaults_are_those_of_the_header() {
        let header = include_str!("../../../include/dqlitepy.h");
        for (name, bound, ms) in [
            ("CALLS", &NODE_CALL, 30_000),
            ("CLIENTS", &CLIENT_CALL, 10_000),
            ("START", &START, 30_000),
            ("STOP", &STOP, 30_000),
        ] {
            assert_eq!(bound.usual_ms, ms, "{name}");
            let (before, _) = header.split_once(&format!("#define DQLITEPY_FOR_{name} ")).unwrap();
            let (_, promise) = before.rsplit_once("/**").unwrap();
            assert!(promise.contains(&format!("(default: {ms} ms)")), "{name}: {promise}");
        }
    }
}
