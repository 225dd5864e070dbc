//! Starts and stops the server.

use std::io;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use dqlitepy::Node;
use dqlitepy_base::failure::{Failure, Result};
use rustix::process::{Resource, getrlimit, setrlimit};
use socket2::SockRef;

use crate::http::{Backend, Connections, Front, accept};
use crate::limits::{BUFFER_BYTES, CONNECTIONS, IDLE_TRANSACTION};
use crate::metrics;
use crate::options::SqlOptions;
use crate::tls::Certificates;
use crate::token::Verifier;

/// With this much stack, the library runs a short statement on the calling thread.
const STACK: usize = 8 << 20;
/// The node accepts its full number of clients with so many descriptors, and the server too.
const DESCRIPTORS: u64 = 8192;
/// The time that a load balancer gets to notice a stop.
const NOTICE: Duration = Duration::from_secs(3);

pub struct SqlServer {
    front: Arc<Front>,
    directory: String,
    /// The address to which other members forward requests. ":PORT" means the node's host.
    pub address_for_members: String,
}

impl SqlServer {
    /// Listens at `address`, and answers with 503 until `open`. Call it before the node starts, which counts the descriptors.
    pub fn listen(options: &SqlOptions, address: &str, directory: &str, node_address: &str) -> Result<Self> {
        let public = options.sql_cert.as_deref().zip(options.sql_key.as_deref());
        let front = Arc::new(Front {
            verifier: Verifier::new(directory.as_ref())?,
            certificates: Arc::new(Certificates::new(directory.as_ref(), public)?),
            connections: Connections::new(CONNECTIONS.min(raise_descriptor_limit() as usize / 4)),
            backend: OnceLock::new(),
            is_stopping: AtomicBool::new(false),
        });
        let failed = |error| Failure::new(format!("listening for SQL at {address}: {error}"));
        let places: Vec<SocketAddr> = address.to_socket_addrs().map_err(failed)?.collect();
        if public.is_none() && !options.sql_plain && !places.iter().all(|it| it.ip().is_loopback()) {
            return Err(Failure::new(format!(
                "--sql {address} would send tokens and data over the network without encryption. What to do: add --sql-cert and \
                 --sql-key, or --sql-plain if you trust the network"
            )));
        }
        let for_all = TcpListener::bind(&*places).map_err(failed)?;
        let at = for_all.local_addr().map_err(failed)?;
        let for_members = listener_for_members(at, node_address);
        let address_for_members = match at.ip().is_unspecified() || for_members.is_some() {
            true => format!(":{}", at.port()),
            false => at.to_string(),
        };
        start_threads(&front, for_all, for_members).map_err(failed)?;
        log::info!("SQL: {}://{at}", public.map_or("http", |_| "https"));
        Ok(Self {
            front,
            directory: directory.to_owned(),
            address_for_members,
        })
    }

    /// Begins to run requests on the started node. `memory_limit` is in bytes.
    pub fn open(&self, node: &Arc<Node>, memory_limit: Option<usize>) -> Result<()> {
        let bytes = memory_limit.map_or(BUFFER_BYTES, |limit| BUFFER_BYTES.min(limit / 8));
        let backend = Backend::new(node, &self.directory, Arc::clone(&self.front.certificates), bytes)?;
        self.front.backend.get_or_init(|| backend);
        Ok(())
    }

    pub fn metrics(&self) -> impl Fn() -> String + Send + Sync + use<> {
        let front = Arc::clone(&self.front);
        move || {
            let (sessions, buffered) = front
                .backend
                .get()
                .map_or((0, 0), |it| (it.pool.sessions(), it.budget.used()));
            metrics::text(front.connections.count(), sessions, buffered)
        }
    }

    /// Serves until a load balancer has turned away, and then lets running requests and open transactions finish.
    pub fn drain(&self) {
        self.front.is_stopping.store(true, Ordering::Relaxed);
        let Some(backend) = self.front.backend.get() else {
            return;
        };
        let was_active = |time| {
            self.front
                .connections
                .last_activity()
                .is_some_and(|at| at.elapsed() < time)
        };
        wait_while(NOTICE, || was_active(NOTICE / 3));
        backend.pool.close();
        wait_while(IDLE_TRANSACTION, || {
            backend.pool.has_work() || was_active(Duration::from_millis(100))
        });
    }
}

/// Behind a proxy on each host, the server listens on loopback. The other members still have to reach it.
fn listener_for_members(clients: SocketAddr, node_address: &str) -> Option<TcpListener> {
    let mut places = clients
        .ip()
        .is_loopback()
        .then(|| node_address.to_socket_addrs().ok())??;
    let place = SocketAddr::new(places.find(|it| !it.ip().is_loopback())?.ip(), clients.port());
    let warn = |error: &io::Error| log::warn!("other members cannot forward SQL to {place}: {error}");
    TcpListener::bind(place).inspect_err(warn).ok()
}

fn start_threads(front: &Arc<Front>, for_all: TcpListener, for_members: Option<TcpListener>) -> io::Result<()> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder
        .enable_all()
        .thread_name("sql")
        .thread_stack_size(STACK)
        .build()?;
    for (listener, takes_clients) in for_members.map(|it| (it, false)).into_iter().chain([(for_all, true)]) {
        let _context = runtime.enter();
        listener.set_nonblocking(true)?;
        SockRef::from(&listener).listen(CONNECTIONS as i32)?;
        runtime.spawn(accept(listener.try_into()?, Arc::clone(front), takes_clients));
    }
    let named = |name: &str| thread::Builder::new().name(name.to_owned());
    named("sql-sockets").spawn(move || runtime.block_on(std::future::pending::<()>()))?;
    let repeat = |name: &str, task: fn(&Front)| {
        let front = Arc::clone(front);
        let thread = named(name).spawn(move || {
            loop {
                thread::sleep(Duration::from_millis(500));
                task(&front);
            }
        });
        thread.map(drop)
    };
    repeat("sql-expiry", |front| {
        front.connections.expire();
        if let Some(backend) = front.backend.get() {
            backend.pool.expire();
        }
    })?;
    // A file that blocks must not keep an idle transaction's lock.
    repeat("sql-reload", |front| {
        front.verifier.reload();
        front.certificates.reload();
    })
}

/// Returns the limit that is in effect afterwards.
fn raise_descriptor_limit() -> u64 {
    let mut limit = getrlimit(Resource::Nofile);
    let present = limit.current.unwrap_or(DESCRIPTORS);
    let wanted = limit.maximum.map_or(DESCRIPTORS, |it| it.min(DESCRIPTORS));
    limit.current = Some(wanted);
    if present < wanted && setrlimit(Resource::Nofile, limit).is_ok() {
        wanted
    } else {
        present
    }
}

fn wait_while(longest: Duration, condition: impl Fn() -> bool) {
    let began = Instant::now();
    while condition() && began.elapsed() < longest {
        thread::sleep(Duration::from_millis(20));
    }
}
