//! Starts and stops the server.

use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, ToSocketAddrs};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use dqlitepy::Node;
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_cluster::SqlState;
use rustix::process::{Resource, getrlimit, setrlimit};
use socket2::{Domain, SockFilter, Socket, Type};
use tokio::runtime::Handle;

use crate::http::{Backend, Connections, Front, accept};
use crate::limits::{CONNECTIONS, IDLE_CONNECTION, IDLE_TRANSACTION, REQUEST};
use crate::metrics;
use crate::options::SqlOptions;
use crate::tls::Certificates;
use crate::token::Verifier;

/// With this much stack, the library runs a short statement on the calling thread.
const STACK: usize = 8 << 20;
/// The node accepts its full number of clients with so many descriptors, and the server too.
const DESCRIPTORS: u64 = 8192;
/// The time that a load balancer gets to notice a stop. nginx avoids a member for up to 11 s after a refused connection, so two
/// more stops must take longer than that.
const NOTICE: Duration = Duration::from_secs(6);
/// The time in which a TCP handshake that has begun ends.
const HANDSHAKE: Duration = Duration::from_millis(200);

/// The bound port of a member that is starting. It refuses connections, so that load balancers try another member.
pub struct SqlPort {
    verifier: Verifier,
    certificates: Arc<Certificates>,
    connections: Arc<Connections>,
    /// The address of `--sql`. The sockets may have further ones, which are only for members.
    clients: IpAddr,
    sockets: Vec<Socket>,
    /// The address to which other members forward requests. ":PORT" means the node's host.
    pub address_for_members: String,
}

pub struct SqlServer {
    front: Arc<Front>,
    sockets: Vec<Socket>,
    runtime: Handle,
}

impl SqlPort {
    /// Binds the port. Call it before the node starts, because the start counts the open descriptors. The other members reach
    /// this host at `node_address`.
    pub fn bind(options: &SqlOptions, address: &str, directory: &str, node_address: &str) -> Result<Self> {
        let public = options.sql_cert.as_deref().zip(options.sql_key.as_deref());
        let certificates = Arc::new(Certificates::new(directory.as_ref(), public)?);
        let verifier = Verifier::new(&certificates)?;
        let failed = |error| Failure::new(format!("listening for SQL at {address}: {error}"));
        let places: Vec<SocketAddr> = address.to_socket_addrs().map_err(failed)?.collect();
        if public.is_none() && !options.sql_plain && !places.iter().all(|it| it.ip().is_loopback()) {
            return Err(Failure::new(format!(
                "--sql {address} would send tokens and data over the network without encryption. What to do: add --sql-cert and \
                 --sql-key, or --sql-plain if you trust the network"
            )));
        }
        let none = Err(io::ErrorKind::AddrNotAvailable.into());
        let (for_all, at) = places
            .iter()
            .fold(none, |bound, it| bound.or_else(|_| bind(*it)))
            .map_err(failed)?;
        let for_members = place_for_members(at, node_address);
        // A port that cannot be bound is announced too, so that the other members report it.
        let address_for_members = match at.ip().is_unspecified() || for_members.is_some() {
            true => format!(":{}", at.port()),
            false => at.to_string(),
        };
        log::info!("SQL: {}://{at}", public.map_or("http", |_| "https"));
        Ok(Self {
            verifier,
            certificates,
            connections: Connections::new(CONNECTIONS.min(raise_descriptor_limit() as usize / 4)),
            clients: at.ip().to_canonical(),
            sockets: match for_members {
                Some(place) => add_listener(for_all, at, place).map_err(failed)?,
                None => vec![for_all],
            },
            address_for_members,
        })
    }

    /// Begins to run requests on the started node. `memory_limit` is in bytes.
    pub fn listen(self, node: &Arc<Node>, directory: &str, memory_limit: usize) -> Result<SqlServer> {
        let front = Arc::new(Front {
            backend: Backend::new(node, directory, Arc::clone(&self.certificates), memory_limit)?,
            verifier: self.verifier,
            certificates: self.certificates,
            connections: self.connections,
        });
        let failed = |error| Failure::new(format!("listening for SQL at {}: {error}", self.address_for_members));
        Ok(SqlServer {
            runtime: start_threads(&front, &self.sockets, self.clients).map_err(failed)?,
            sockets: self.sockets,
            front,
        })
    }
}

impl SqlServer {
    pub fn state(&self) -> SqlState {
        SqlState {
            certificate_expiry: self.front.certificates.public_expiry(),
            token: self.front.verifier.soonest(),
            unreachable: self.front.backend.forwarder.peers().unreachable,
        }
    }

    /// Says why `SqlPort::bind` would refuse the present files. May block on disk I/O.
    pub fn start_problem(&self) -> Option<String> {
        let certificates = &self.front.certificates;
        let of_pools = || Some(Verifier::new(certificates).err()?.message);
        certificates.public_problem().or_else(of_pools)
    }

    pub fn metrics(&self) -> String {
        let Backend { pool, budget, .. } = &self.front.backend;
        metrics::text(
            self.front.connections.count(),
            pool.sessions(),
            budget.used(),
            &self.state(),
        )
    }

    /// Serves until a load balancer has turned away, and the open transactions have ended.
    pub fn drain(&self) {
        self.front.backend.pool.begin_stopping();
        wait_while(NOTICE, || self.was_active(Duration::from_secs(1)));
        wait_while(IDLE_TRANSACTION, || self.front.backend.pool.has_transactions());
    }

    /// Closes the port, and answers the requests that it has accepted.
    pub fn close(&self) {
        // Closing resets the connections that wait to be accepted, whose requests no proxy may repeat. So first drop new ones:
        // load TCP's flags, test SYN, drop the packet or keep it. The repeated SYN is then refused.
        let without_syn = [(0x30, 0, 13), (0x45, 1, 2), (0x06, 0, 0), (0x06, 0, u32::MAX)];
        let without_syn = without_syn.map(|(code, skip, value)| SockFilter::new(code, 0, skip, value));
        self.sockets.iter().for_each(|it| drop(it.attach_filter(&without_syn)));
        // The thread that accepts does the waiting, in case it lags.
        let _ = self
            .runtime
            .block_on(self.runtime.spawn(async { tokio::time::sleep(HANDSHAKE).await }));
        self.sockets.iter().for_each(|it| drop(it.shutdown(Shutdown::Read)));
        let Front {
            connections, backend, ..
        } = &*self.front;
        wait_while(REQUEST, || {
            connections.has_new() || self.was_active(HANDSHAKE) || backend.pool.has_buffers()
        });
        connections.expire(Instant::now() + IDLE_CONNECTION);
    }

    fn was_active(&self, within: Duration) -> bool {
        self.front
            .connections
            .last_activity()
            .is_some_and(|at| at.elapsed() < within)
    }
}

fn bind(place: SocketAddr) -> io::Result<(Socket, SocketAddr)> {
    let socket = Socket::new(Domain::for_address(place), Type::STREAM.nonblocking(), None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&place.into())?;
    // With this option, another socket could take the port until this one listens.
    socket.set_reuse_address(false)?;
    let at = socket.local_addr()?.as_socket().unwrap_or(place);
    Ok((socket, at))
}

/// Behind a proxy on each host, the server listens on loopback. The other members still have to reach it.
fn place_for_members(clients: SocketAddr, node_address: &str) -> Option<SocketAddr> {
    let mut places = clients
        .ip()
        .is_loopback()
        .then(|| node_address.to_socket_addrs().ok())??;
    Some(SocketAddr::new(
        places.find(|it| !it.ip().is_loopback())?.ip(),
        clients.port(),
    ))
}

/// Returns the sockets that cover both `at`, to which `first` is bound, and if possible `place`.
fn add_listener(first: Socket, at: SocketAddr, place: SocketAddr) -> io::Result<Vec<Socket>> {
    let warn = |error: &io::Error| log::warn!("other members cannot forward SQL to {place}: {error}");
    // A wildcard socket replaces `first`, because both cannot listen on one port, although some kernels let both bind.
    if includes(place, at) {
        drop(first);
        return Ok(vec![bind(place).inspect_err(warn).or_else(|_| bind(at))?.0]);
    }
    let second = bind(place).inspect_err(warn).map(|(socket, _)| socket);
    Ok([first].into_iter().chain(second).collect())
}

/// Returns true if a socket at `place` also gets the connections to `other`.
fn includes(place: SocketAddr, other: SocketAddr) -> bool {
    let only_v6 = || Socket::new(Domain::IPV6, Type::STREAM, None)?.only_v6();
    place.ip().is_unspecified()
        && (place.is_ipv4() == other.is_ipv4() || (place.is_ipv6() && only_v6().is_ok_and(|it| !it)))
}

fn start_threads(front: &Arc<Front>, sockets: &[Socket], clients: IpAddr) -> io::Result<Handle> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder
        .enable_all()
        .thread_name("sql")
        .thread_stack_size(STACK)
        .build()?;
    for socket in sockets {
        let _context = runtime.enter();
        socket.set_reuse_address(true)?;
        socket.listen(CONNECTIONS as i32)?;
        let listener = TcpListener::from(socket.try_clone()?);
        runtime.spawn(accept(listener.try_into()?, Arc::clone(front), clients));
    }
    let handle = runtime.handle().clone();
    let named = |name: &str| thread::Builder::new().name(name.to_owned());
    named("sql-sockets").spawn(move || runtime.block_on(std::future::pending::<()>()))?;
    let repeat = |name: &str, task: fn(&Front, &Handle)| {
        let (front, handle) = (Arc::clone(front), handle.clone());
        let thread = named(name).spawn(move || {
            loop {
                thread::sleep(Duration::from_millis(500));
                task(&front, &handle);
            }
        });
        thread.map(drop)
    };
    repeat("sql-expiry", |front, _| {
        front.connections.expire(Instant::now());
        front.backend.pool.expire();
    })?;
    repeat("sql-members", |Front { backend, .. }, runtime| {
        backend.forwarder.survey(backend.pool.member, runtime);
        // A stopping member needs current places for new streams.
        for _ in (0..9).take_while(|_| !backend.pool.is_stopping()) {
            thread::sleep(Duration::from_millis(500));
        }
    })?;
    // A file that blocks must not keep an idle transaction's lock.
    repeat("sql-reload", |front, _| {
        if front.certificates.reload() {
            front.verifier.renew(&front.certificates);
        }
    })?;
    Ok(handle)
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
