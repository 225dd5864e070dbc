//! Starts and stops a node together with its backup and its HTTP pages, for `serve` and `run`.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use dqlitepy::{Node, NodeState, Probe, generate_node_id};
use dqlitepy_base::failure::{Cause, Failure, Result};
use dqlitepy_base::terminal::notify;
use dqlitepy_connect::{TlsSecrets, tls_files};

use super::http_places::HttpPlaces;
use super::options::ServerOptions;
use super::service::{Hold, Service, failure_of, is_in};
use super::status::{StatusPage, Vantage};
use super::{http, manager, note, secret};
use crate::backup::NodeBackup;

/// The time after which a start logs what it waits for.
const START: Duration = Duration::from_secs(2);
/// The interval at which that message is repeated.
const REPEAT: Duration = Duration::from_secs(30);
/// So long it is normal that a new node waits, because an operator sets the hosts up one after the other.
const SETUP: Duration = Duration::from_secs(600);
/// How much more time systemd is asked for while a log is loaded.
const EXTEND_US: u32 = 60_000_000;
/// How often a thread that waits for a call checks whether to interrupt it.
const POLL: Duration = Duration::from_millis(100);

pub struct Server<'a> {
    pub node: Arc<Node>,
    pub service: Arc<Service>,
    pub address: String,
    /// How long a new node that is refused the store of its backup stays unready before its start fails.
    pub patience: Duration,
    /// A load balancer on another host asks /active.
    pub has_balancer: bool,
    directory: &'a str,
    options: &'a ServerOptions,
    backup: NodeBackup,
    starting: Option<Hold>,
}

impl<'a> Server<'a> {
    /// Checks the options and creates the node, without starting it.
    pub fn new(directory: &'a str, options: &'a ServerOptions) -> Result<Self> {
        options.check_parent(directory.as_ref())?;
        let address = address(directory, options)?;
        tls_files::protect_keys(directory.as_ref());
        let secrets = options.tls_secret.as_ref().map(TlsSecrets::read).transpose()?;
        if let Some(secrets) = &secrets {
            tls_files::install_secret(secrets, directory.as_ref())?;
        }
        let backup = NodeBackup::prepare(&options.backup, directory, &address, &options.cluster)?;
        let node = Arc::new(create(directory, options, &address)?);
        let service = Service::new(&node);
        service.add_metrics(backup.metrics());
        note::publish(&service, options)?;
        if let Some((file, secrets)) = options.tls_secret.clone().zip(secrets) {
            secret::follow(&service, file, secrets, directory.into())?;
        }
        Ok(Self {
            patience: Duration::MAX,
            has_balancer: false,
            starting: Some(service.hold("the node is starting")),
            node,
            service,
            address,
            directory,
            options,
            backup,
        })
    }

    /// Starts the HTTP pages, the node and the backup. Returns false if a signal or a failure of the node came first.
    pub fn start(&mut self) -> Result<bool> {
        self.start_with(|_| Ok(()), &|| ())
    }

    /// Like `start`, and calls `listen` when the host has its address, and `runs` when the node has started in its directory.
    pub(super) fn start_with(&mut self, listen: impl FnOnce(&Self) -> Result<()>, runs: &dyn Fn()) -> Result<bool> {
        manager::report(&self.service)?;
        if self.options.service {
            manager::await_address(self.options.bind.as_ref().unwrap_or(&self.address), &self.service);
            if self.service.is_stopping() {
                return Ok(false);
            }
        }
        listen(self)?;
        // Before the start, which may wait for other members for a long time: the probes say so meanwhile.
        if let Some(place) = &self.options.http {
            let vantage = Vantage::Member {
                service: Arc::clone(&self.service),
                directory: self.directory.to_owned(),
                address: self.address.clone(),
            };
            let status = StatusPage::start(vantage, self.backup.overview());
            let status = status.map_err(|error| Failure::new(format!("starting a thread: {error}")))?;
            let node = (&*self.address, self.options.bind.as_deref().unwrap_or(&self.address));
            let places = HttpPlaces::new(place, self.has_balancer.then_some(node));
            let mut at = http::open(
                &places.pages,
                Some(Arc::clone(&self.service)),
                Some(status),
                places.is_local,
            )?;
            if places.is_local && at.ip().is_unspecified() {
                log::info!(
                    "a load balancer can ask /active at the port {} of every interface",
                    at.port()
                );
                at.set_ip(std::net::Ipv4Addr::LOCALHOST.into());
            }
            let pages = format!(
                "HTTP: http://{at}/metrics, /livez, /healthz, /readyz and /active; the status page is http://{at}/"
            );
            log::info!("{pages}");
            // The kernel may have chosen the port.
            if let Some((host, _)) = places.balancer.as_ref().and_then(|it| it.rsplit_once(':')) {
                self.open_for_balancer(host, at.port());
            }
        }
        let is_stopping = || self.service.is_stopping();
        let held = RefCell::new(None::<(String, Hold)>);
        let waiting = |reason: &str| {
            if held.borrow().as_ref().is_none_or(|(known, _)| known != reason) {
                log::warn!("{reason}");
                held.replace(Some((reason.to_owned(), self.service.hold(reason))));
            }
            notify(&format!("EXTEND_TIMEOUT_USEC={EXTEND_US}\nSTATUS={reason}"));
            !is_stopping()
        };
        let holds_clients = match self.backup.before_start(&self.node, &waiting) {
            Err(_) if is_stopping() => return Ok(false),
            waited => waited?,
        };
        self.service.edit_note(|note| note.holds_clients = holds_clients);
        held.take();
        let is_new = !std::path::Path::new(self.directory).join("info.yaml").exists();
        let with_advice = |failure: Failure| match manager::rejoining(&failure, self.directory.as_ref(), &self.address)
        {
            Some(advice) => Failure::with_cause(failure.cause, format!("{failure}. What to do: {advice}")),
            None => failure,
        };
        let is_running = start(&self.node, &self.service, is_new).map_err(with_advice)?;
        if is_running {
            runs();
        }
        let is_started = is_running && self.backup.start(&self.node, &is_stopping, self.patience, &waiting)?;
        self.service.edit_note(|note| note.holds_clients = false);
        self.service.add_note_source(self.backup.note_source());
        Ok(is_started)
    }

    /// Returns whether this failure of `start` gives the exit code 78. Most permanent failures do so only with `--service`.
    pub fn forbids_restart(&self, failure: &Failure) -> bool {
        failure.cause == Cause::NoBackup
            || (self.options.service && manager::is_permanent(failure, self.directory.as_ref(), &self.address))
    }

    /// Serves /active at the node's address too. The other pages stay on loopback, because they have no authentication.
    fn open_for_balancer(&self, host: &str, port: u16) {
        match http::open(&format!("{host}:{port}"), Some(Arc::clone(&self.service)), None, false) {
            Ok(at) => log::info!("a load balancer can ask http://{at}/active"),
            Err(failure) => log::warn!("other hosts reach /active only with --http 0.0.0.0:{port} ({failure})"),
        }
    }

    /// Ends the backup. Fails unless the last commit is in the store, or another member continues the backup.
    pub fn finish_backup(&mut self) -> Result<()> {
        self.backup.finish()
    }

    /// Like `finish_backup`, but never waits for longer than after a signal.
    pub(super) fn finish_backup_soon(&mut self) -> Result<()> {
        self.backup.hurry();
        self.backup.finish()
    }

    /// Tells the readiness probe, systemd and the log that the start is complete.
    pub fn announce(&mut self) -> Result<()> {
        self.starting = None;
        notify("READY=1\nSTATUS=the node serves");
        let cluster = if self.node.status()?.founded {
            ", in a new cluster"
        } else {
            ""
        };
        let serves = format!("the node at {} serves {}{cluster}", self.address, self.directory);
        log::info!("{serves}");
        Ok(())
    }

    /// Ends the backup, hands the leadership over and stops the node. Returns an error if the node has failed.
    pub fn stop(self) -> Result<i32> {
        self.backup.stop();
        stop(&self.node)
    }
}

/// The address that was given, or the one that the directory knows.
fn address(directory: &str, options: &ServerOptions) -> Result<String> {
    if let Some(address) = &options.address {
        return Ok(address.clone());
    }
    let known = dqlitepy::directory_addresses(format!("{directory}/info.yaml")).ok();
    known.map(|addresses| addresses.join(",")).ok_or_else(|| {
        let inner = std::path::Path::new(directory).join(".dqlitepy");
        if inner.join("info.yaml").exists() {
            return Failure::new(format!(
                "{directory} is a folder of `dqlitepy run`. What to do: name its data directory, {}",
                inner.display()
            ));
        }
        Failure::new(format!(
            "{directory} belongs to no node yet. What to do: say --address HOST:PORT, where other members and clients reach this node"
        ))
    })
}

fn create(directory: &str, options: &ServerOptions, address: &str) -> Result<Node> {
    let id = options.id.map_or_else(|| generate_node_id(address), Ok)?;
    // Only a node with a list waits for its name to resolve. A list of the node alone changes nothing else.
    let lists_itself =
        options.cluster.is_empty() && !address.ends_with(":0") && address.starts_with(char::is_alphabetic);
    let cluster = if lists_itself { address } else { &options.cluster };
    let node = Node::new(id, address, directory, &[cluster])?;
    // DQLITEPY_SHARED is meant for an application in the same environment.
    node.set_shared(false)?;
    node.set_start_timeout(START)?;
    for (key, value) in options.settings() {
        node.set_option(key, &value)?;
    }
    super::extensions::add(&node, options)?;
    Ok(node)
}

/// Waits until the node serves, however long the other members take; false if a signal or a failure came first.
fn start(node: &Node, service: &Service, is_new: bool) -> Result<bool> {
    let (began, mut logged) = (Instant::now(), None::<(Instant, bool)>);
    loop {
        // The start goes on in the background; starting again waits for it.
        let waiting = match call_unless(node, Node::launch_and_join, || service.is_stopping()) {
            // Unlike the node's status, a probe returns the cause of the failure too.
            _ if is_in(node, NodeState::Failed) => return Ok(node.probe(Probe::Live).map(|_| false)?),
            _ if service.is_stopping() => return Ok(false),
            Err(failure) if failure.is_unanswered() => failure,
            done => return done.map(|()| true),
        };
        let is_loading = !waiting.lacks_other_nodes();
        if logged.is_none_or(|(at, was_loading)| at.elapsed() >= REPEAT || was_loading != is_loading) {
            logged = Some((Instant::now(), is_loading));
            let seconds = began.elapsed().as_secs();
            let level = if is_new && began.elapsed() < SETUP {
                log::Level::Info
            } else {
                log::Level::Warn
            };
            // The library's message speaks of a deadline, which is only this loop's interval.
            match is_loading {
                true => log::info!("the node is still loading its data after {seconds} s"),
                false if is_in(node, NodeState::Joining) => {
                    let advice = "check that the members of --cluster run, and that this host reaches their ports";
                    // The library's message may end with advice of its own.
                    log::log!(level, "{}", waiting.message);
                    log::log!(level, "the node waits for other hosts. What to do: {advice}");
                }
                false => log::log!(level, "{waiting}"),
            }
        }
        match is_loading {
            true => notify(&format!("EXTEND_TIMEOUT_USEC={EXTEND_US}\nSTATUS=loading the data")),
            // Otherwise `systemctl start`, and the boot of this host, would wait for the other hosts.
            false => notify("READY=1\nSTATUS=waiting for the other members"),
        }
    }
}

/// Stops the node. The result is an error if the node has failed, so that the supervisor starts it again.
fn stop(node: &Node) -> Result<i32> {
    notify("STOPPING=1\nSTATUS=handing over");
    if is_in(node, NodeState::Running) {
        log::info!("stopping: another member takes over first, if there is one");
        match node.handover().map_err(Failure::from) {
            Err(failure) if failure.cause == Cause::NoLeader => log::warn!("no handover, because there is no leader"),
            Err(failure) if failure.cause == Cause::Retry => {
                log::info!(
                    "no member takes over, which is normal if all are stopping, and loses no commit ({failure})"
                );
            }
            Err(failure) => log::warn!("{failure}"),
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
    log::info!("stopped");
    notify("STATUS=stopped");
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
