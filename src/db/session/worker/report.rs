//! Sends the sums of a worker's attempts to the node in another process. [protocol 5.11]
//!
//! A thread sends them on a connection of its own, so that no read waits for that, and the last reads of an idle session count too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::client::{Conn, Connector};
use crate::fork::PerProcess;
use crate::monitoring::attempts::{self, Recipient, Sums};
use crate::net::{Address, Stream};
use crate::tls::Tls;
use crate::wire::Request;
use crate::{limits, sys};

const INTERVAL: Duration = Duration::from_secs(1);
/// A suspended node delays a worker's exit by this time.
const LONGEST_WAIT: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Reporter {
    /// The certificates for each node's address.
    credentials: BTreeMap<String, Option<Arc<Tls>>>,
    has_thread: bool,
}

static REPORTER: PerProcess<Mutex<Reporter>> = PerProcess::new();
/// Is held while reports are sent, so that an exit waits for those of the thread.
static SENDING: PerProcess<Mutex<()>> = PerProcess::new();

/// Call it before a connection's first attempt.
pub(super) fn note_credentials(node: &str, connector: &Connector) {
    let tls = connector.tls().cloned();
    REPORTER.get().lock().credentials.insert(node.to_owned(), tls);
}

/// Call it after counting the first attempt since the last report.
#[cold]
pub(super) fn send_soon() {
    let mut reporter = REPORTER.get().lock();
    reporter.has_thread = reporter.has_thread || sys::spawn("dqlite-report", send_at_intervals).is_ok();
}

fn is_for_other_process(sums: &Sums) -> bool {
    sums.recipient != Recipient::OwnNode
}

/// Ends after an interval without reads.
fn send_at_intervals() {
    loop {
        thread::sleep(INTERVAL);
        let mut reporter = REPORTER.get().lock();
        if !attempts::has(is_for_other_process) {
            reporter.has_thread = false;
            return;
        }
        drop(reporter);
        report_worker_reads(Instant::now() + limits::STOP.get());
    }
}

/// Sends the sums now. Those for a node that does not answer are lost, as its own are when it restarts.
pub(crate) fn report_worker_reads(deadline: Instant) {
    let now = Instant::now();
    // The caller needs most of its time to stop the node.
    let deadline = now + LONGEST_WAIT.min(deadline.saturating_duration_since(now) / 4);
    let _sending = SENDING.get().try_lock_until(deadline);
    let mut reports = BTreeMap::<_, Vec<u8>>::new();
    for sums in attempts::take(is_for_other_process) {
        if let Recipient::Cluster(cluster) = sums.recipient {
            let lines = reports.entry((sums.node.clone(), cluster)).or_default();
            sums.lines().for_each(|line| line.encode(lines));
        }
    }
    for ((node, cluster), lines) in reports {
        send(&node, cluster, lines, deadline);
    }
}

fn send(node: &str, cluster: u64, mut lines: Vec<u8>, deadline: Instant) -> Option<()> {
    lines.extend([0; 8]);
    let tls = REPORTER.get().lock().credentials.get(node)?.clone();
    let address = Address::parse_peer(node, "address").ok()?;
    let mut conn = Conn::new(Stream::connect_as_worker(&address, tls.as_deref(), deadline).ok()?);
    // Another project's node may have taken the address since the reads.
    (conn.cluster(0, deadline).ok()? == cluster && conn.is_ours).then_some(())?;
    conn.call(&Request::Report { lines: &lines }, deadline).ok().map(drop)
}
