//! The counters of the process's server, in Prometheus' text format.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use dqlitepy_base::lock;
use dqlitepy_cluster::SqlState;
use dqlitepy_common::prometheus;

pub(crate) struct Counter(AtomicU64);

pub(crate) static FORWARDED: Counter = Counter::new();
pub(crate) static REPEATED: Counter = Counter::new();
pub(crate) static EXPIRED: Counter = Counter::new();
pub(crate) static OPENED: Counter = Counter::new();
static MICROSECONDS: Counter = Counter::new();
static STATUSES: Mutex<BTreeMap<u16, u64>> = Mutex::new(BTreeMap::new());

impl Counter {
    const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    pub(crate) fn add(&self, number: u64) {
        self.0.fetch_add(number, Relaxed);
    }

    fn get(&self) -> f64 {
        self.0.load(Relaxed) as f64
    }
}

pub(crate) fn count_request(status: u16, time: Duration) {
    *lock(&STATUSES).entry(status).or_default() += 1;
    MICROSECONDS.add(time.as_micros() as u64);
}

pub(crate) fn text(connections: usize, sessions: usize, buffered: usize, state: &SqlState) -> String {
    let mut statuses = lock(&STATUSES).clone();
    statuses.entry(200).or_default();
    let requests = statuses
        .iter()
        .map(|(status, count)| (prometheus::labels([("status", &*status.to_string())]), count));
    let help = "Answered POST requests of clients.";
    let mut text = prometheus::metric("dqlitepy_http_sql_requests_total", "counter", help, requests);
    let expiries = [
        (
            "certificate_expiry_timestamp_seconds",
            "When --sql-cert expires.",
            state.certificate_expiry,
        ),
        (
            "token_expiry_timestamp_seconds",
            "When the first token in use expires.",
            state.token.as_ref().map(|it| it.0),
        ),
    ];
    let expiries = expiries
        .into_iter()
        .filter_map(|(name, help, at)| Some((name, help, at? as f64)));
    for (name, help, value) in expiries.chain([
        (
            "member_unreachable",
            "1 if a running member's SQL port cannot be reached.",
            state.unreachable.is_some().into(),
        ),
        (
            "request_seconds_total",
            "Time of all requests.",
            MICROSECONDS.get() / 1e6,
        ),
        ("forwarded_total", "Requests sent to another member.", FORWARDED.get()),
        (
            "repeated_transactions_total",
            "Lost transactions that a batch ran again.",
            REPEATED.get(),
        ),
        (
            "expired_transactions_total",
            "Transactions rolled back for being idle.",
            EXPIRED.get(),
        ),
        ("sessions_opened_total", "Sessions opened for the pool.", OPENED.get()),
        ("connections", "Open HTTP connections.", connections as f64),
        ("sessions", "Open sessions, including idle ones.", sessions as f64),
        ("buffered_bytes", "Memory of requests and answers.", buffered as f64),
    ]) {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        text += &prometheus::metric(&format!("dqlitepy_http_sql_{name}"), kind, help, [("", value)]);
    }
    text
}
