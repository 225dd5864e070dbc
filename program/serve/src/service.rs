//! The state of `serve` that its HTTP pages and its note report.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::thread;
use std::time::Duration;

use dqlitepy::{MetricsFormat, Node, NodeState, Probe};
use dqlitepy_base::failure::{Failure, Result};
pub use dqlitepy_base::lock;
use dqlitepy_cluster::Note;

type Metrics = Box<dyn Fn() -> String + Send + Sync>;
type NoteSource = Box<dyn Fn(&mut Note) + Send + Sync>;
type ProgramProbe = Box<dyn Fn() -> Result<()> + Send + Sync>;

pub struct Service {
    /// A weak reference, because the HTTP threads never end and must not keep the node alive.
    node: Weak<Node>,
    stopping: AtomicBool,
    /// Why the service is not ready, whatever the node's state is.
    holds: Mutex<Vec<String>>,
    metrics: Mutex<Vec<Metrics>>,
    note: Mutex<Note>,
    note_sources: Mutex<Vec<NoteSource>>,
    program: OnceLock<ProgramProbe>,
}

/// Keeps the service from being ready until it is dropped.
pub struct Hold {
    service: Arc<Service>,
    reason: String,
}

impl Service {
    pub(super) fn new(node: &Arc<Node>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::downgrade(node),
            stopping: AtomicBool::new(false),
            holds: Mutex::default(),
            metrics: Mutex::default(),
            note: Mutex::default(),
            note_sources: Mutex::default(),
            program: OnceLock::new(),
        })
    }

    /// Returns the node, unless it was dropped.
    pub(super) fn node(&self) -> Option<Arc<Node>> {
        self.node.upgrade()
    }

    /// Calls `step` on a thread after each pause, until the node is dropped.
    pub(super) fn repeat(
        self: &Arc<Self>,
        name: &str,
        pause: Duration,
        mut step: impl FnMut(&Self) + Send + 'static,
    ) -> Result<()> {
        let service = Arc::clone(self);
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || {
            loop {
                thread::sleep(pause);
                if service.node.strong_count() == 0 {
                    return;
                }
                step(&service);
            }
        });
        thread
            .map(drop)
            .map_err(|error| Failure::new(format!("starting a thread: {error}")))
    }

    pub(super) fn has_program(&self) -> bool {
        self.program.get().is_some()
    }

    /// Returns true while a `Hold` exists.
    pub(super) fn is_held(&self) -> bool {
        !lock(&self.holds).is_empty()
    }

    pub fn hold(self: &Arc<Self>, reason: &str) -> Hold {
        lock(&self.holds).push(reason.to_owned());
        Hold {
            service: Arc::clone(self),
            reason: reason.to_owned(),
        }
    }

    /// Appends the text that `source` returns to every answer of /metrics.
    pub fn add_metrics(&self, source: impl Fn() -> String + Send + Sync + 'static) {
        lock(&self.metrics).push(Box::new(source));
    }

    /// Changes the note that `status` gets from this node.
    pub fn edit_note(&self, edit: impl FnOnce(&mut Note)) {
        let mut note = lock(&self.note);
        edit(&mut note);
        if let (Some(node), Ok(text)) = (self.node(), serde_json::to_string(&*note))
            && let Err(error) = node.set_note(&text)
        {
            log::warn!("the status of this host is outdated: {error}");
        }
    }

    /// Lets `source` edit the note now, and then every few seconds.
    pub fn add_note_source(&self, source: impl Fn(&mut Note) + Send + Sync + 'static) {
        self.edit_note(&source);
        lock(&self.note_sources).push(Box::new(source));
    }

    pub(super) fn refresh_note(&self) {
        lock(&self.note_sources)
            .iter()
            .for_each(|source| self.edit_note(source));
    }

    /// Sets what /active asks.
    pub fn set_program_probe(&self, probe: impl Fn() -> Result<()> + Send + Sync + 'static) {
        let _ = self.program.set(Box::new(probe));
    }

    /// The probe for load balancers. It never waits.
    pub(super) fn active(&self) -> Result<()> {
        self.program
            .get()
            .ok_or_else(|| Failure::new("this node runs no program"))?()
    }

    pub fn begin_stopping(&self) {
        self.stopping.store(true, Ordering::Release);
    }

    /// Whether a signal has come or the node has failed.
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire) || self.failure().is_some()
    }

    /// Why the node has failed, if it has.
    pub fn failure(&self) -> Option<Failure> {
        failure_of(&*self.node.upgrade()?)
    }

    /// The liveness probe. It also passes before the start and during the stop, so that a supervisor does not kill the
    /// process then.
    pub(super) fn live(&self) -> Result<()> {
        match self.node.upgrade() {
            Some(node) if !is_in(&node, NodeState::Stopped) && !self.stopping.load(Ordering::Acquire) => {
                Ok(node.probe(Probe::Live).map(drop)?)
            }
            _ => Ok(()),
        }
    }

    /// The membership probe. Returns the leader's address.
    pub fn member(&self) -> Result<String> {
        Ok(self.node.upgrade().ok_or_else(stopping)?.probe(Probe::Member)?)
    }

    /// The readiness probe. Returns the leader's address.
    pub(super) fn ready(&self) -> Result<String> {
        let node = self.node.upgrade().filter(|_| !self.stopping.load(Ordering::Acquire));
        let node = node.ok_or_else(stopping)?;
        // Before the node's start, only a hold knows what it waits for.
        if is_in(&node, NodeState::Stopped)
            && let Some(reason) = lock(&self.holds).last()
        {
            return Err(Failure::new(reason));
        }
        let leader = node.probe(Probe::Ready)?;
        match lock(&self.holds).last() {
            Some(reason) => Err(Failure::new(reason)),
            None if self.is_stopping() => Err(stopping()),
            None => Ok(leader),
        }
    }

    pub(super) fn metrics(&self) -> Result<String> {
        let mut text = dqlitepy::metrics(MetricsFormat::Prometheus)?;
        text.extend(lock(&self.metrics).iter().map(|source| source()));
        Ok(text)
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut holds = lock(&self.service.holds);
        if let Some(at) = holds.iter().position(|reason| *reason == self.reason) {
            holds.remove(at);
        }
    }
}

pub(super) fn is_in(node: &Node, state: NodeState) -> bool {
    node.status().is_ok_and(|status| status.state == state)
}

/// Why the node does not serve any more, if it has failed.
pub(super) fn failure_of(node: &Node) -> Option<Failure> {
    node.status().ok()?.error.map(Failure::new)
}

fn stopping() -> Failure {
    Failure::new("the node is stopping")
}
