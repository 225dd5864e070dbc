//! Collects the metrics of node handles, wherever their nodes run.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::metrics::{Families, Metrics, Snapshot, nodes};
use crate::node::handle::Node;
use crate::node::instance::metrics::{Labels, describe_other, describe_own, labels, report};
use crate::render::metrics::Format;
use crate::wire::{Request, Response};

/// How long the process that runs the node may take for its metrics. It waits up to two seconds for its engine and its disk.
const PATIENCE: Duration = Duration::from_secs(3);

/// Adds this handle's counters and its node's state to `into`.
pub(crate) fn figures(node: &Node, into: &mut Families) {
    let (id, address) = node.name();
    node.describe(&labels(id, &address), &node.metrics.snapshot(), into);
}

/// Adds the metrics of the nodes behind `handles` to `into`. Each node appears once, with its counters summed over all its
/// current and past handles.
pub(crate) fn metrics_of_all(handles: &[Arc<Node>], into: &mut Families) {
    let mut seen: Vec<(u64, String, &Node)> = Vec::new();
    for node in handles {
        let (id, address) = node.name();
        match seen
            .iter_mut()
            .find(|(other, place, _)| *other == id && *place == address)
        {
            // One of them may not have been started.
            Some((_, _, known)) if known.instance().is_none() => *known = node,
            Some(_) => {}
            None => seen.push((id, address, node)),
        }
    }
    for (id, address, node) in seen {
        node.describe(&labels(id, &address), &nodes::sum(id, &address), into);
    }
}

impl Node {
    fn name(&self) -> (u64, String) {
        if let Some(instance) = self.instance() {
            return (instance.me().id, instance.me().address.clone());
        }
        let config = self.config.lock();
        let ran_as = self.ran_as.lock().clone();
        ran_as.unwrap_or_else(|| (config.id, config.address.to_string()))
    }

    fn describe(&self, labels: &Labels, counted: &Snapshot, into: &mut Families) {
        counted.describe("dqlitepy_node", labels, into);
        if let Some(instance) = self.instance() {
            return describe_own(&instance, &self.look, labels, into);
        }
        let shared = self.running().ok().filter(|it| it.backend.own().is_none());
        let status = shared.and_then(|it| it.backend.status().ok());
        let dir = self.config.lock().dir.clone();
        describe_other(status, dir, &self.look, labels, into);
    }

    /// Returns the metrics as the process that runs the node has them. So no counter depends on the worker that a scrape reaches.
    pub(crate) fn full_metrics(&self, format: Format) -> Vec<u8> {
        match self.instance() {
            Some(instance) => report(&instance, &self.look, format),
            // A node that is down has metrics too.
            None => self
                .ask_for_metrics(format)
                .unwrap_or_else(|| format.render(|into| figures(self, into))),
        }
    }

    fn ask_for_metrics(&self, format: Format) -> Option<Vec<u8>> {
        let (running, deadline) = (self.running().ok()?, Instant::now() + PATIENCE);
        let node = &running.backend;
        node.check().ok()?;
        let mut conn = node.connector(Metrics::new()).dial(&node.me().address, deadline).ok()?;
        match conn.call(&Request::Metrics { format: format as u64 }, deadline).ok()? {
            Response::Metrics(text) => Some(text.to_vec()),
            _ => None,
        }
    }
}
