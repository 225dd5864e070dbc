//! `dqlitepy serve`: runs a node as a service.

mod events;
mod http;
mod options;
mod service;

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use dqlitepy::{Node, NodeState, Probe, generate_node_id};
use sd_notify::NotifyState;

use crate::commands::backup::NodeBackup;
use crate::failure::{Failure, Result};
use crate::terminal::say;
pub(crate) use options::Serve;
use service::{Service, failure_of, is_in};

/// The time after which a start logs what it waits for.
const START: Duration = Duration::from_secs(2);
/// The interval at which that message is repeated.
const REPEAT: Duration = Duration::from_secs(30);
/// How much more time systemd is asked for while a log is loaded.
const EXTEND_US: u32 = 60_000_000;
/// How often the node's state is checked, in case the log has dropped the message about its failure.
const CHECK: Duration = Duration::from_secs(10);
/// How often a thread that waits for a call checks whether to interrupt it.
const POLL: Duration = Duration::from_millis(100);

/// Runs a node until a signal ends it, or until it fails.
pub(crate) fn serve(options: &Serve) -> Result<i32> {
    let address = address(options)?;
    let mut backup = NodeBackup::prepare(&options.backup, &options.directory, &address)?;
    let node = Arc::new(create(options, &address)?);
    backup.hold_clients(&node)?;
    let service = Service::new(&node);
    service.add_metrics(backup.metrics());
    let events = events::listen(Arc::clone(&service))?;
    let starting = service.hold("the node is starting");
    // Before the start, which may wait for other members for a long time: the probes say so meanwhile.
    if let Some(place) = &options.http {
        let at = http::open(place, Arc::clone(&service))?;
        let pages = format!("HTTP: http://{at}/metrics, /livez, /healthz and /readyz");
        say("info", &pages);
    }
    if start(&node, &service)? && backup.start(&node, &|| service.is_stopping())? {
        drop(starting);
        notify(&[NotifyState::Ready, NotifyState::Status("the node serves")]);
        let cluster = if node.status()?.founded {
            ", in a new cluster"
        } else {
            ""
        };
        let serves = format!("the node at {address} serves {}{cluster}", options.directory);
        say("info", &serves);
        supervise(&service, &events);
    }
    backup.stop();
    stop(&node)
}

/// The address that was given, or the one that the directory knows.
fn address(options: &Serve) -> Result<String> {
    if let Some(address) = &options.address {
        return Ok(address.clone());
    }
    let known = dqlitepy::directory_addresses(format!("{}/info.yaml", options.directory)).ok();
    known.map(|addresses| addresses.join(",")).ok_or_else(|| {
        Failure::new(format!(
            "{} belongs to no node yet. What to do: say --address HOST:PORT, where other members and clients reach this node",
            options.directory
        ))
    })
}

fn create(options: &Serve, address: &str) -> Result<Node> {
    let id = options.id.map_or_else(|| generate_node_id(address), Ok)?;
    // Only a node with a list waits for its name to resolve. A list of the node alone changes nothing else.
    let lists_itself =
        options.cluster.is_empty() && !address.ends_with(":0") && address.starts_with(char::is_alphabetic);
    let cluster = if lists_itself { address } else { &options.cluster };
    let node = Node::new(id, address, &options.directory, &[cluster])?;
    node.set_start_timeout(START)?;
    node.set_bootstrap(options.bootstrap.into())?;
    if let Some(id) = &options.cluster_id {
        node.set_cluster_id(id)?;
    }
    if let Some(bind) = &options.bind {
        node.set_bind_address(bind)?;
    }
    if let Some(voters) = options.voters {
        node.set_voters(voters)?;
    }
    if let Some(standbys) = options.standbys {
        node.set_standbys(standbys)?;
    }
    if let Some(domain) = options.failure_domain {
        node.set_failure_domain(domain)?;
    }
    if let Some(megabytes) = options.memory_limit_mb {
        node.set_memory_limit(megabytes.saturating_mul(1 << 20))?;
    }
    Ok(node)
}

/// Waits until the node serves, however long the other members take; false if a signal or a failure came first.
fn start(node: &Node, service: &Service) -> Result<bool> {
    let mut logged: Option<Instant> = None;
    loop {
        // The start goes on in the background; starting again waits for it.
        let waiting = match call_unless(node, Node::launch, || service.is_stopping()) {
            _ if service.is_stopping() => return Ok(false),
            Err(failure) if failure.is_temporary() => failure,
            done => return done.map(|()| true),
        };
        if logged.is_none_or(|logged| logged.elapsed() >= REPEAT) {
            logged = Some(Instant::now());
            say("warning", &waiting.message);
        }
        notify(&match waiting.lacks_other_nodes() {
            // Otherwise `systemctl start`, and the boot of this host, would wait for the other hosts.
            true => [NotifyState::Ready, NotifyState::Status("waiting for the other members")],
            false => [
                NotifyState::ExtendTimeoutUsec(EXTEND_US),
                NotifyState::Status("loading the data"),
            ],
        });
    }
}

/// Returns when a signal has come or the node has failed.
fn supervise(service: &Service, events: &Receiver<()>) {
    while !service.is_stopping() {
        let _ = events.recv_timeout(CHECK);
    }
}

/// Stops the node. The result is an error if the node has failed, so that the supervisor starts it again.
fn stop(node: &Node) -> Result<i32> {
    notify(&[NotifyState::Stopping, NotifyState::Status("handing over")]);
    if is_in(node, NodeState::Running) {
        say("info", "stopping: another member takes over first, if there is one");
        // A handover would wait for a leader until its deadline, and the others may be stopping too.
        match call_unless(node, Node::handover, || node.probe(Probe::Member).is_err()) {
            Err(failure) if failure.is_interrupt() => say("warning", "no handover, because there is no leader"),
            Err(failure) => say("warning", &failure.message),
            Ok(()) => {}
        }
    }
    let failure = failure_of(node);
    let stopped = if is_in(node, NodeState::Stopped) {
        Ok(())
    } else {
        node.shut_down()
    };
    failure.map_or_else(|| Ok(stopped?), Err)?;
    say("info", "stopped");
    Ok(0)
}

/// Makes a call on another thread, and interrupts it once `give_up` returns true.
fn call_unless(node: &Node, call: fn(&Node) -> dqlitepy::Result<()>, give_up: impl Fn() -> bool) -> Result<()> {
    thread::scope(|scope| {
        let (done, outcome) = mpsc::channel();
        let thread = thread::Builder::new().spawn_scoped(scope, move || drop(done.send(call(node))));
        thread.map_err(|error| Failure::new(format!("starting a thread: {error}")))?;
        let mut given_up = false;
        loop {
            match outcome.recv_timeout(POLL) {
                Ok(outcome) => return Ok(outcome?),
                Err(RecvTimeoutError::Disconnected) => return Err(Failure::new("the call ended without a result")),
                Err(RecvTimeoutError::Timeout) => given_up = given_up || give_up(),
            }
            // Repeatedly, because an interrupt ends only a call that has begun.
            if given_up {
                node.get_interrupt_handle().interrupt();
            }
        }
    })
}

/// Tells systemd, if it has started this process.
fn notify(state: &[NotifyState<'_>]) {
    let _ = sd_notify::notify(false, state);
}
