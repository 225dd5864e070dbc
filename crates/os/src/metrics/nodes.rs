//! Sums the counters of each node's API handles. Destroyed handles are included, so a total never decreases.

use std::sync::Arc;

use parking_lot::Mutex;

use super::{Metrics, Snapshot};
use crate::fork::PerProcess;

/// The maximum number of nodes whose counters are kept after their last handle is destroyed. It prevents a leak in a process that
/// keeps creating nodes.
const KEPT: usize = 1000;

static NODES: PerProcess<Mutex<Vec<Counted>>> = PerProcess::new();

struct Counted {
    id: u64,
    address: String,
    handles: Vec<Arc<Metrics>>,
    /// The summed counters of this node's destroyed handles.
    past: Snapshot,
}

impl Counted {
    fn is(&self, id: u64, address: &str) -> bool {
        self.id == id && self.address == address
    }

    /// Adds the counters of destroyed node handles to the total `self.past`, and forgets those handles. A handle counts as
    /// destroyed when only two references to its `Metrics` remain. One is in `self.handles`, and the other is in the process-wide
    /// list `SCOPES`.
    fn settle(&mut self) {
        let past = &mut self.past;
        self.handles.retain(|handle| {
            let in_use = Arc::strong_count(handle) > 2;
            if !in_use {
                past.add(&handle.snapshot());
            }
            in_use
        });
    }
}

/// Registers the counters of a node handle, so that they count towards the totals of the node with this `id` and `address`.
pub fn count_for(id: u64, address: &str, handle: &Arc<Metrics>) {
    let mut nodes = NODES.get().lock();
    nodes.iter_mut().for_each(Counted::settle);
    if nodes.len() >= KEPT
        && let Some(oldest) = nodes.iter().position(|node| node.handles.is_empty())
    {
        nodes.remove(oldest);
    }
    match nodes.iter_mut().find(|node| node.is(id, address)) {
        Some(node) if node.handles.iter().any(|known| Arc::ptr_eq(known, handle)) => {}
        Some(node) => node.handles.push(Arc::clone(handle)),
        None => nodes.push(Counted {
            id,
            address: address.to_owned(),
            handles: vec![Arc::clone(handle)],
            past: Snapshot::default(),
        }),
    }
}

/// Returns the metrics of the node with this `id` and `address`, summed over all its API handles, including destroyed ones.
pub fn sum(id: u64, address: &str) -> Snapshot {
    let nodes = NODES.get().lock();
    let Some(node) = nodes.iter().find(|node| node.is(id, address)) else {
        return Snapshot::default();
    };
    let mut sum = node.past.clone();
    node.handles.iter().for_each(|handle| sum.add(&handle.snapshot()));
    sum
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Count;

    fn retries(address: &str) -> u64 {
        sum(1, address).counts[Count::Retries as usize]
    }

    #[test]
    fn what_a_handle_counted_stays_when_it_is_gone() {
        let handles = [Metrics::new(), Metrics::new()];
        for handle in &handles {
            count_for(1, "stays:1", handle);
            count_for(1, "stays:1", handle);
            handle.add(Count::Retries, 5);
        }
        assert_eq!(retries("stays:1"), 10);
        drop(handles);
        assert_eq!(retries("stays:1"), 10);
        let third = Metrics::new();
        count_for(1, "stays:1", &third);
        third.add(Count::Retries, 1);
        assert_eq!(retries("stays:1"), 11);
        assert_eq!(retries("other:1"), 0);
    }

    #[test]
    fn not_more_nodes_than_so_many_are_kept() {
        for port in 0..2 * KEPT {
            count_for(1, &format!("many:{port}"), &Metrics::new());
        }
        assert!(NODES.get().lock().len() <= KEPT);
    }
}
