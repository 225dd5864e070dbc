//! Collects metrics per node handle and per client. The counters are lock-free atomics; process totals are summed on demand.

mod family;
mod histogram;
pub mod nodes;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::error::{Error, Kind};
use crate::fork::PerProcess;

pub use family::{Families, Family, Label, Number, Sample, Type};
pub use histogram::Histogram;
use histogram::{BOUNDS, BUCKETS, cumulative};

/// The category of an API call. The metrics count the calls of each category separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// Statements that only read.
    Read,
    /// Statements that may write.
    Write,
    /// Begin, commit, savepoints and the like.
    Transaction,
    /// Opening a database or preparing a statement.
    Prepare,
    /// Listing or changing the cluster's members, and other calls on a management client.
    Members,
}

const CALLS: [&str; 5] = ["read", "write", "transaction", "prepare", "members"];

/// Identifies a simple counter metric. `COUNTS` has the metric name and help text of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Count {
    Retries,
    RowsRead,
    RowsChanged,
    BytesSent,
    BytesReceived,
    Connections,
    LeaderChanges,
    LinearizableReads,
    BoundedReads,
    RedirectedReads,
    DetouredReads,
    ImmediateReads,
    ResolvedWrites,
    RepeatedWrites,
    UnknownWrites,
    Replays,
    ReplayMismatches,
    ResolvedConflicts,
    UnresolvedConflicts,
    WorkerReads,
    RepeatedWorkerReads,
}

const COUNTS: [(&str, &str); 21] = [
    (
        "retries_total",
        "Statements that were sent again because they had not run.",
    ),
    ("rows_read_total", "Rows that were read by the caller."),
    ("rows_changed_total", "Rows that were inserted, updated or deleted."),
    ("sent_bytes_total", "Bytes that were sent to nodes."),
    ("received_bytes_total", "Bytes that nodes sent."),
    ("connections_total", "Connections that were made to nodes."),
    (
        "leader_changes_total",
        "Times that another node led than the time before.",
    ),
    (
        "linearizable_reads_total",
        "Reads that the node's own copy answered in linearizable mode.",
    ),
    (
        "bounded_reads_total",
        "Reads that the node's own copy answered in bounded mode.",
    ),
    (
        "redirected_reads_total",
        "Reads that the leader had to answer because the node's own copy could not.",
    ),
    (
        "detoured_reads_total",
        "Reads that went to the leader because waiting for pending commits would have taken longer.",
    ),
    (
        "immediate_reads_total",
        "Queued reads that were answered in the call that submitted them.",
    ),
    (
        "resolved_writes_total",
        "Writes whose answer was lost and whose result came from their receipt.",
    ),
    (
        "repeated_writes_total",
        "Writes whose answer was lost, that had not been applied, and that ran again.",
    ),
    (
        "unknown_writes_total",
        "Writes whose answer was lost and whose outcome or rows stayed unknown.",
    ),
    (
        "replays_total",
        "Times that a transaction ran again after a lost connection, and continued.",
    ),
    (
        "replay_mismatches_total",
        "Transactions that were lost because their replay had another result.",
    ),
    (
        "resolved_conflicts_total",
        "Transactions with replay that wrote after another commit, and continued because their reads were unchanged.",
    ),
    (
        "unresolved_conflicts_total",
        "Transactions with replay that wrote after another commit, and got SQLITE_BUSY_SNAPSHOT.",
    ),
    (
        "worker_reads_total",
        "Reads that this process answered itself, although another one runs its node.",
    ),
    (
        "repeated_worker_reads_total",
        "Reads that this process tried to answer itself, and then sent to the node.",
    ),
];

/// The counts from this one on are shown only for the process. Workers report their reads, so a node shows its host's total.
const FIRST_OF_PROCESS: usize = Count::WorkerReads as usize;

const ERRORS: [&str; Kind::ALL.len()] = [
    "invalid",
    "not_found",
    "misuse",
    "no_leader",
    "shutdown",
    "stopped",
    "internal",
    "timeout",
    "unknown",
    "retry",
    "interrupted",
    "settings_lost",
    "full",
    "transaction_lost",
    "no_memory",
    "stale",
    "lease_lost",
    "sql",
];

/// The counters of one scope, such as a node handle or a client.
#[derive(Default)]
pub struct Metrics {
    calls: [AtomicU64; CALLS.len()],
    counts: [AtomicU64; COUNTS.len()],
    errors: [AtomicU64; ERRORS.len()],
    buckets: [AtomicU64; BUCKETS],
    micros: AtomicU64,
}

/// The live `Metrics` of all node handles and clients, and the total of those already dropped.
type Scopes = (Vec<Arc<Metrics>>, Option<Snapshot>);

static SCOPES: PerProcess<Mutex<Scopes>> = PerProcess::new();

/// A copy of the values of all counters at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    calls: [u64; CALLS.len()],
    counts: [u64; COUNTS.len()],
    errors: [u64; ERRORS.len()],
    buckets: [u64; BUCKETS],
    micros: u64,
}

impl Metrics {
    /// Creates and registers a new set of counters. Their counts stay in the process totals after the caller drops them.
    pub fn new() -> Arc<Self> {
        let metrics = Arc::new(Self::default());
        let mut scopes = SCOPES.get().lock();
        let (all, gone) = &mut *scopes;
        all.retain_mut(|scope| match Arc::get_mut(scope) {
            // Nobody else has it, so nothing more is counted in it.
            Some(unused) => {
                gone.get_or_insert_default().add(&unused.snapshot());
                false
            }
            None => true,
        });
        all.push(Arc::clone(&metrics));
        metrics
    }

    #[inline]
    pub fn add(&self, count: Count, number: u64) {
        self.counts[count as usize].fetch_add(number, Ordering::Relaxed);
    }

    pub fn count(&self, count: Count) -> u64 {
        self.counts[count as usize].load(Ordering::Relaxed)
    }

    /// Records a finished call, with its duration and its error.
    #[inline]
    pub fn call(&self, call: Call, time: Duration, failure: Option<&Error>) {
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let bucket = BOUNDS.partition_point(|bound| *bound < micros);
        self.calls[call as usize].fetch_add(1, Ordering::Relaxed);
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.micros.fetch_add(micros, Ordering::Relaxed);
        if let Some(error) = failure {
            self.error(error);
        }
    }

    /// Counts an error by its kind.
    pub fn error(&self, error: &Error) {
        if let Some(errors) = self.errors.get(error.kind() as usize) {
            errors.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub fn snapshot(&self) -> Snapshot {
        let mut found = Snapshot::default();
        found.each(|at, into| *into = self.at(at).load(Ordering::Relaxed));
        found
    }

    #[inline]
    fn at(&self, (group, index): (usize, usize)) -> &AtomicU64 {
        match group {
            0 => &self.calls[index],
            1 => &self.counts[index],
            2 => &self.errors[index],
            3 => &self.buckets[index],
            _ => &self.micros,
        }
    }
}

/// Returns the process totals: the sum of all `Metrics`, including dropped ones.
pub fn process() -> Snapshot {
    let scopes = SCOPES.get().lock();
    let mut sum = scopes.1.clone().unwrap_or_default();
    for metrics in &scopes.0 {
        sum.add(&metrics.snapshot());
    }
    sum
}

impl Snapshot {
    #[inline]
    pub fn add(&mut self, other: &Self) {
        let mut all = Vec::new();
        other.clone().each(|_, number| all.push(*number));
        let mut all = all.into_iter();
        self.each(|_, number| *number = number.wrapping_add(all.next().unwrap_or_default()));
    }

    fn each(&mut self, mut visit: impl FnMut((usize, usize), &mut u64)) {
        let groups: [&mut [u64]; 5] = [
            &mut self.calls,
            &mut self.counts,
            &mut self.errors,
            &mut self.buckets,
            std::slice::from_mut(&mut self.micros),
        ];
        for (group, numbers) in groups.into_iter().enumerate() {
            for (index, number) in numbers.iter_mut().enumerate() {
                visit((group, index), number);
            }
        }
    }

    /// Adds the process's totals as metric samples to `into`.
    pub fn describe_process(&self, into: &mut Families) {
        self.describe("dqlitepy", &[], into);
        for ((family, help), number) in COUNTS.iter().zip(self.counts).skip(FIRST_OF_PROCESS) {
            into.counter(&format!("dqlitepy_{family}"), help, Vec::new(), number);
        }
    }

    /// Adds the counters that every scope has as metric samples to `into`, under names that begin with `prefix`.
    pub fn describe(&self, prefix: &str, labels: &[(&'static str, String)], into: &mut Families) {
        let name = |rest: &str| format!("{prefix}_{rest}");
        let mut labelled = |family: &str, help: &'static str, label: &'static str, value: &str, number: u64| {
            let mut labels = labels.to_vec();
            labels.push((label, value.to_owned()));
            into.counter(&name(family), help, labels, number);
        };
        for (call, number) in CALLS.iter().zip(self.calls) {
            labelled("calls_total", "Calls, by what they are about.", "about", call, number);
        }
        for (kind, number) in ERRORS.iter().zip(self.errors) {
            labelled("errors_total", "Failures, by kind.", "kind", kind, number);
        }
        for ((family, help), number) in COUNTS.iter().zip(self.counts).take(FIRST_OF_PROCESS) {
            into.counter(&name(family), help, labels.to_vec(), number);
        }
        into.histogram(
            &name("call_duration_seconds"),
            "Duration of calls, waiting for locks and repeating included.",
            labels.to_vec(),
            cumulative(self.buckets),
            self.micros as f64 / 1e6,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_counted_is_found_again_after_the_scope_is_gone() {
        let metrics = Metrics::new();
        let before = process();
        metrics.call(Call::Write, Duration::from_micros(100), None);
        metrics.call(Call::Read, Duration::from_micros(101), Some(&Error::misuse("x")));
        metrics.call(Call::Read, Duration::from_secs(100), None);
        metrics.add(Count::BytesSent, 7);
        let found = metrics.snapshot();
        assert_eq!((found.calls[0], found.calls[1]), (2, 1));
        assert_eq!(
            (found.buckets[1], found.buckets[2], found.buckets[BUCKETS - 1]),
            (1, 1, 1)
        );
        assert_eq!(found.micros, 100_000_201);
        assert_eq!(found.errors[Kind::Misuse as usize], 1);
        assert_eq!(found.counts[Count::BytesSent as usize], 7);
        drop(metrics);
        // Other tests count too.
        assert!(process().calls[0] >= before.calls[0] + 2);
        assert!(process().counts[3] >= before.counts[3] + 7);
    }

    #[test]
    fn the_figures_of_the_process_only_grow_while_scopes_come_and_go() {
        let stop = std::sync::atomic::AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    Metrics::new().add(Count::Retries, 1);
                }
            });
            let found: Vec<u64> = (0..5_000).map(|_| process().counts[Count::Retries as usize]).collect();
            stop.store(true, Ordering::Relaxed);
            assert!(found.is_sorted());
        });
    }

    #[test]
    fn every_kind_has_its_name() {
        for (at, kind) in Kind::ALL.into_iter().enumerate() {
            assert_eq!(kind as usize, at);
            assert_eq!(ERRORS[at].replace('_', ""), format!("{kind:?}").to_lowercase());
        }
        assert_eq!(CALLS[Call::Members as usize], "members");
        assert_eq!(COUNTS[Count::LeaderChanges as usize].0, "leader_changes_total");
        assert_eq!(COUNTS[Count::RedirectedReads as usize].0, "redirected_reads_total");
        assert_eq!(COUNTS[Count::RowsRead as usize].0, "rows_read_total");
    }
}
