//! Counts the requests that other processes send to a node's port. Raft connections are not counted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::engine::visit::{Check, Event};
use crate::metrics::Families;
use crate::wire::{HEADER_LEN, Header};

/// The values of the metric label `request`.
const REQUESTS: [&str; 4] = ["exec", "query", "prepare", "other"];

#[derive(Default)]
pub(crate) struct Traffic {
    opened: AtomicU64,
    closed: AtomicU64,
    requests: [AtomicU64; REQUESTS.len()],
    errors: AtomicU64,
    received: AtomicU64,
    sent: AtomicU64,
}

/// A guard that increments the count of closed connections when dropped.
struct Connection(Arc<Traffic>);

impl Drop for Connection {
    fn drop(&mut self) {
        add(&self.0.closed, 1);
    }
}

impl Traffic {
    /// Counts a new client connection and its first request. Returns the per-request callback `check`, wrapped so that it also
    /// counts later requests. `first` holds the bytes received so far: the protocol version and the first request.
    pub(crate) fn count(self: &Arc<Self>, first: &[u8], check: Check) -> Check {
        let header = first.get(size_of::<u64>()..).and_then(<[u8]>::first_chunk);
        let Some(header) = header.map(Header::parse).filter(|header| !header.comes_first()) else {
            return check;
        };
        add(&self.opened, 1);
        self.count_request(header);
        let connection = Connection(Arc::clone(self));
        let Check { mut ask, read_only } = check;
        let ask = Box::new(move |moment: Event<'_>| {
            let Connection(traffic) = &connection;
            if let Event::Header(bytes) = moment {
                traffic.count_request(Header::parse(bytes));
            }
            ask(moment)
        });
        Check { ask, read_only }
    }

    fn count_request(&self, header: Header) {
        // [protocol 5]
        let request = match header.kind {
            5 | 8 => 0,
            6 | 9 => 1,
            4 => 2,
            _ => 3,
        };
        add(&self.requests[request], 1);
        add(&self.received, HEADER_LEN as u64 + header.body_len());
    }

    pub(crate) fn count_answer(&self, bytes: usize, failed: bool) {
        add(&self.sent, bytes as u64);
        if failed {
            add(&self.errors, 1);
        }
    }

    pub(crate) fn describe(&self, labels: &[(&'static str, String)], into: &mut Families) {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        for (request, counter) in REQUESTS.iter().zip(&self.requests) {
            let labels = [labels, &[("request", (*request).to_owned())]].concat();
            let help = "Requests that came through the node's port.";
            into.counter("dqlitepy_node_served_requests_total", help, labels, get(counter));
        }
        for (name, help, counter) in [
            ("errors", "Requests through the port that failed.", &self.errors),
            ("received_bytes", "Bytes of requests through the port.", &self.received),
            ("sent_bytes", "Bytes of answers through the port.", &self.sent),
            ("connections", "Connections of clients to the port.", &self.opened),
        ] {
            let name = format!("dqlitepy_node_served_{name}_total");
            into.counter(&name, help, labels.to_vec(), get(counter));
        }
        let closed = get(&self.closed);
        into.gauge(
            "dqlitepy_node_open_connections",
            "Connections of clients to the port that are open.",
            labels.to_vec(),
            get(&self.opened).saturating_sub(closed),
        );
    }
}

fn add(counter: &AtomicU64, number: u64) {
    counter.fetch_add(number, Ordering::Relaxed);
}
