//! Sums up the statements that a worker has answered itself, and sends the sums to its node. [protocol 5.11]
//!
//! A thread sends them on a connection of its own, so that no read waits for that, and the last reads of an idle session count too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::client::{Conn, Connector};
use crate::fork::PerProcess;
use crate::monitoring::Masked;
use crate::net::{Address, Stream};
use crate::tls::Tls;
use crate::wire::{Request, StatementLine, Subject, Totals};
use crate::{limits, sys};

const INTERVAL: Duration = Duration::from_secs(1);
/// A suspended node delays a worker's exit by this time.
const LONGEST_WAIT: Duration = Duration::from_secs(2);
/// As many as the node keeps. Further texts count among its dropped lines.
const MOST_LINES: usize = 1000;

#[derive(Default)]
struct Unsent {
    reports: Vec<Report>,
    has_thread: bool,
}

struct Report {
    node: String,
    /// The short id of the cluster whose data the statements have read.
    cluster: u64,
    tls: Option<Arc<Tls>>,
    lines: BTreeMap<u64, (Masked, Totals)>,
    dropped: Totals,
}

static UNSENT: PerProcess<Mutex<Unsent>> = PerProcess::new();
/// Is held while reports are sent, so that an exit waits for those of the thread.
static SENDING: PerProcess<Mutex<()>> = PerProcess::new();

pub(super) fn count(connector: &Connector, cluster: u64, statement: Masked, rows: u64, took: Duration) {
    let Some(node) = connector.shared_node() else { return };
    let unsent = &mut *UNSENT.get().lock();
    let is_for_node = |it: &Report| it.node == node && it.cluster == cluster;
    let at = unsent.reports.iter().position(is_for_node).unwrap_or_else(|| {
        unsent.reports.push(Report {
            node: node.to_owned(),
            cluster,
            tls: connector.tls().cloned(),
            lines: BTreeMap::new(),
            dropped: Totals::default(),
        });
        unsent.has_thread = unsent.has_thread || sys::spawn("dqlite-report", send_at_intervals).is_ok();
        unsent.reports.len() - 1
    });
    let Report { lines, dropped, .. } = &mut unsent.reports[at];
    let totals = match lines.len() < MOST_LINES || lines.contains_key(&statement.key()) {
        true => &mut lines.entry(statement.key()).or_insert((statement, Totals::default())).1,
        false => dropped,
    };
    let time = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
    totals.add(&Totals {
        calls: 1,
        rows,
        time,
        longest: time,
        ..Totals::default()
    });
}

/// Ends after an interval without reads.
fn send_at_intervals() {
    loop {
        thread::sleep(INTERVAL);
        let mut unsent = UNSENT.get().lock();
        if unsent.reports.is_empty() {
            unsent.has_thread = false;
            return;
        }
        drop(unsent);
        report_worker_reads(Instant::now() + limits::STOP.get());
    }
}

/// Sends the sums now. Those for a node that does not answer are lost, as its own are when it restarts.
pub(crate) fn report_worker_reads(deadline: Instant) {
    let now = Instant::now();
    // The caller needs most of its time to stop the node.
    let deadline = now + LONGEST_WAIT.min(deadline.saturating_duration_since(now) / 4);
    let _sending = SENDING.get().try_lock_until(deadline);
    let reports = std::mem::take(&mut UNSENT.get().lock().reports);
    for report in reports {
        report.send(deadline);
    }
}

impl Report {
    fn send(self, deadline: Instant) -> Option<()> {
        let statements = (self.lines.values()).map(|(it, totals)| (Subject::Statement, it.text(), *totals));
        let mut lines = Vec::new();
        for (subject, text, totals) in statements.chain([(Subject::Dropped, "", self.dropped)]) {
            let text = text.to_owned();
            StatementLine { subject, text, totals }.encode(&mut lines);
        }
        lines.extend([0; 8]);
        let address = Address::parse_peer(&self.node, "address").ok()?;
        let mut conn = Conn::new(Stream::connect_as_worker(&address, self.tls.as_deref(), deadline).ok()?);
        // Another project's node may have taken the address since the reads.
        (conn.cluster(0, deadline).ok()? == self.cluster && conn.is_ours).then_some(())?;
        conn.call(&Request::Report { lines: &lines }, deadline).ok().map(drop)
    }
}
