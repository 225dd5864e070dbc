//! Defines the limits and timeouts that several modules share, each with its reason.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// Returns `limit` unchanged. The simulator replaces this function with random lower limits, so that its small databases reach
/// them.
pub(crate) const fn tunable(limit: usize) -> usize {
    limit
}

/// A process-wide timeout that the host can change.
pub(crate) struct Settable {
    usual_ms: u32,
    /// The host's value, or 0 for the default.
    set_ms: AtomicU32,
}

impl Settable {
    const fn new(usual_ms: u32) -> Self {
        Self {
            usual_ms,
            set_ms: AtomicU32::new(0),
        }
    }

    pub(crate) fn set(&self, ms: u32) {
        self.set_ms.store(ms, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> Duration {
        let ms = match self.set_ms.load(Ordering::Relaxed) {
            0 => self.usual_ms,
            set => set,
        };
        Duration::from_millis(ms.into())
    }
}

/// A handle's timeout: its own value if it has one, otherwise the current process-wide value.
pub(crate) struct Timeout {
    own_ms: AtomicU32,
    otherwise: &'static Settable,
}

impl Timeout {
    pub(crate) const fn new(otherwise: &'static Settable) -> Self {
        Self {
            own_ms: AtomicU32::new(0),
            otherwise,
        }
    }

    /// Sets the handle's own timeout. 0 selects the process-wide value.
    pub(crate) fn set(&self, ms: u32) {
        self.own_ms.store(ms, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> Duration {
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

/// The timeout of a call on a node or a session. It is long enough for a large transaction on a slow disk. It still unblocks a
/// caller that has no other thread to interrupt it.
pub(crate) static NODE_CALL: Settable = Settable::new(30_000);

/// The timeout of a call on a client, including the search for the leader.
pub(crate) static CLIENT_CALL: Settable = Settable::new(10_000);

/// The timeout of a start, including loading the log and waiting for the cluster. After it the start continues in the
/// background.
pub(crate) static START: Settable = Settable::new(30_000);

/// How long one node may take to name the leader. An unreachable host must not use up the whole call.
pub(crate) const PROBE: Duration = Duration::from_secs(2);

/// How long to wait for a node that is likely to know the leader before all other nodes are asked too.
pub(crate) const QUICK: Duration = Duration::from_millis(300);

/// The interval at which a session that waits for a response checks whether the leader was replaced. A leader whose
/// host disappears is replaced after 0.9 s, and a check costs a few round trips.
pub(crate) const LEADER_LOOK: Duration = Duration::from_millis(100);

/// How long a local read waits until this node's copy is new enough, before it goes to the leader: several round trips, and
/// less than an election.
pub(crate) const CATCH_UP: Duration = Duration::from_millis(500);

/// How long after the last local read a node keeps polling the leader for its commit index.
pub(crate) const READS_IDLE: Duration = Duration::from_secs(10);

/// The maximum number of nodes that a leader search queries concurrently.
pub(crate) const PROBES: usize = 10;

/// The timeout of one attempt at a membership change that needs no catching up. A change takes two round trips to the
/// majority, so a slower leader has lost its followers and may have been replaced.
pub(crate) const CHANGE: Duration = Duration::from_secs(5);

/// How long a stopping node may take to transfer leadership. Writes are blocked meanwhile, and an election would take
/// no longer.
pub(crate) const GIVE_LEAD: Duration = Duration::from_millis(500);

/// The maximum replication lag, in bytes, of the voter to which a stopping leader transfers leadership. Writes are blocked while
/// that voter catches up, whereas an election without the unacknowledged entries takes about 0.1 s.
pub(crate) const HEIR_LACKS: u64 = 1 << 20;

/// How long a caller waits for the engine to stop.
pub(crate) static STOP: Settable = Settable::new(30_000);

/// How long a statement may wait in the engine's queue of writers.
pub(crate) const BUSY_TIMEOUT_MS: u32 = 5_000;

/// Latencies that the engine accepts, in milliseconds.
pub(crate) const LATENCY_MS: std::ops::RangeInclusive<u32> = 1..=3_600_000;

/// The block sizes with which the engine can write the log, in bytes.
pub(crate) const BLOCK_SIZE: std::ops::RangeInclusive<u32> = 512..=262_144;

/// The minimum number of log entries that the engine retains before a snapshot's index.
pub(crate) const TRAILING: u32 = 4;

/// The longest database name, in bytes. The engine copies the name into a fixed buffer, and closes the connection
/// without an error for a longer one.
pub(crate) const DATABASE_NAME: usize = 200;

/// Suffixes that a database name must not have. The engine would treat `a.db-wal` as the WAL of the database `a.db`.
pub(crate) const NO_DATABASE: [&str; 2] = ["-wal", "-journal"];

/// The largest response, in bytes. A header could announce 32 GiB; this is enough for two of SQLite's largest values.
pub(crate) const RESPONSE: u64 = 2 << 30;

/// The number of extra sessions that a handle keeps for reads while its main session is busy.
pub(crate) const SPARES: usize = 16;

/// The most messages that wait for the log callback. Further ones are dropped, and the callback is told how many.
pub(crate) const LOG_QUEUE: usize = 1000;

/// The longest log message, in bytes. Longer ones, such as long address lists, are truncated.
pub(crate) const LOG_MESSAGE: usize = 4096;

/// How long metrics wait for a data directory to be read; a disk may not answer at all.
pub(crate) const DIRECTORY_LOOK: Duration = Duration::from_secs(1);

/// How long removing the log callback waits for queued messages to be delivered.
pub(crate) const LOG_DRAIN: Duration = Duration::from_secs(1);

/// The largest SQL value, in bytes. This is SQLite's default limit, which the engine keeps.
pub(crate) const VALUE: u64 = 1_000_000_000;

/// The most bytes of SQL and parameters in one request. The engine doubles its read buffer in 32 bits, which must not
/// overflow.
pub(crate) const REQUEST: u64 = (1 << 31) - (1 << 20);

/// The number of prepared statements that a session caches in addition to the open ones. It covers a program's inner
/// loop; each costs the leader a few kilobytes.
pub(crate) const CACHED_STATEMENTS: usize = 16;

/// The most statements, and bytes of their text, in one group commit. Larger groups would delay their callers and would
/// not fit into the pipeline (see `PIPELINE`).
pub(crate) const GROUP: usize = 64;
pub(crate) const GROUP_BYTES: usize = PIPELINE_BYTES;

/// The minimum remaining time that a call needs in order to run other callers' statements in a group commit.
pub(crate) const GROUP_TIME: Duration = Duration::from_secs(2);

/// How long past its deadline a call waits for a group commit that already contains its statement.
pub(crate) const GROUP_GRACE: Duration = Duration::from_millis(100);

/// The default time that a session waits for another session's transaction. It exceeds `BUSY_TIMEOUT_MS`.
pub(crate) const SESSION_BUSY: Duration = Duration::from_secs(10);

/// The maximum bytes of unread rows that are drained on closing a result, in order to reuse the connection. Beyond that,
/// reconnecting is cheaper.
pub(crate) const DRAIN_BYTES: usize = 256 << 10;
pub(crate) const DRAIN_TIME: Duration = Duration::from_millis(20);

/// The most requests of a batch that are sent ahead of their responses. The responses, 24 bytes each, fit into any
/// socket buffer, so the two sides cannot deadlock.
pub(crate) const PIPELINE: usize = 128;
pub(crate) const PIPELINE_BYTES: usize = 64 << 10;

/// The maximum bytes of values or SQL in one bulk request. That is a few milliseconds of work for the leader.
pub(crate) const BULK_BYTES: usize = 64 << 10;
/// The minimum batch size for a bulk request. Smaller batches are faster without one, because it always goes through the leader's
/// thread pool.
pub(crate) const BULK_SETS: usize = 16;

/// The highest parameter number that the engine's SQLite allows.
pub(crate) const PARAMETERS: usize = 250_000;

/// The size of one transaction of a load, in bytes. It is large enough to amortise the commit, and too small to delay
/// heartbeats.
pub(crate) const LOAD_TRANSACTION: usize = 4 << 20;

/// The maximum bytes and rows that a load holds in memory at a time.
pub(crate) const LOAD_BATCH: usize = 512 << 10;
pub(crate) const LOAD_ROWS: usize = 4096;

/// The maximum number of retries of a statement after a lost connection. The statement itself may be causing the loss.
pub(crate) const REPEATS: u32 = 5;

/// The shortest interval between two progress reports.
pub(crate) const REPORT: Duration = Duration::from_millis(20);

/// The default capacity of a queue; a request counts until its result is polled. It keeps every thread busy, and stops
/// a caller that never polls before memory runs out.
pub(crate) const QUEUE: usize = 4096;
pub(crate) const QUEUE_MOST: usize = 1 << 20;

/// The most threads that run the requests of all queues. Each busy session needs one.
pub(crate) const QUEUE_THREADS: usize = 64;

/// The higher thread limit for sessions inside a transaction, because all other threads may be waiting for that
/// transaction.
pub(crate) const QUEUE_THREADS_URGENT: usize = 256;

/// The idle time after which a queue's thread exits.
pub(crate) const QUEUE_IDLE: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    /// The default timeouts match the C header. The test reads `usual_ms`, because another test may have changed the current
    /// values.
    #[test]
    fn the_defaults_are_those_of_the_header() {
        let header = include_str!("../include/dqlitepy.h");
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
