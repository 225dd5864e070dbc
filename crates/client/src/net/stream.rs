//! Provides a byte stream over TCP or a Unix socket. Its calls have deadlines, and another thread can interrupt them.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

pub use dqlitepy_session_rules::broken::Cause;
use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};

use crate::error::{Error, Kind, Result};
use crate::net::Address;
use crate::net::key;
use crate::net::neighbour::{self, Owner};
use crate::net::secure::{Raw, Secure, shake_hands};
use crate::sys;
use crate::tls::{Session, Tls};

/// The idle time before the first TCP keepalive probe, and the interval between probes. The connection fails if the peer stays
/// silent for the time `UNACKNOWLEDGED`. On a kernel that ignores `TCP_USER_TIMEOUT`, it fails after `PROBES` unanswered probes.
const KEEPALIVE: Duration = Duration::from_secs(3);
const PROBES: u32 = 3;

/// The `TCP_USER_TIMEOUT`: how long data or a keepalive probe may stay unacknowledged. It bounds how long a vanished client keeps
/// its database locks (tests-c/locks.c). go-dqlite uses the same value, so both ends time out together.
pub const UNACKNOWLEDGED: Duration = Duration::from_secs(30);

/// The maximum number of unsent bytes that the kernel buffers for a raft connection, instead of the default of 4 MB. A fast
/// network sends these 256 KiB in a few milliseconds.
const UNSENT: u32 = 256 << 10;

/// The time, in ns, for which a connection is assumed to be open after data has arrived. A request sent within this time skips
/// the check for a closed connection. This adds little risk: the time is about one network latency, so the FIN of a peer that
/// closed so recently might still be in transit, and the check would miss it too.
const JUST: u64 = 20_000;

/// The timeout for sending a TLS control message, which carries no application data.
const ANSWER: Duration = Duration::from_secs(1);

/// A direct path to a node in this process, which bypasses the socket.
pub trait Shortcut: Send + Sync {
    /// Passes one whole request directly to the in-process node. Returns the number of response bytes written to `answer`; any
    /// remaining bytes arrive on the socket. Returns None if the node declined, in which case the caller must send the request
    /// through the socket.
    ///
    /// `sent` is the total number of bytes written to `socket` so far. The node declines unless it has read them all.
    fn ask(&self, socket: BorrowedFd<'_>, sent: u64, request: &[u8], answer: &mut [u8]) -> Option<usize>;
    /// Returns the node's last applied Raft log index, or None if the index cannot be read without sending a request.
    ///
    /// If `needs_lease` is true, also returns None unless the node holds a leader lease. A lease is a short period in which the
    /// leader knows that no other leader can be elected.
    fn settled(&self, needs_lease: bool) -> Option<u64>;
}

/// A connection to a node. One thread reads or writes at a time; any thread may interrupt it with a [`Waker`].
pub struct Stream {
    shared: Arc<Shared>,
    tcp: bool,
    /// The socket's current receive timeout in ms, or 0 if the next blocking read must set it.
    receive_timeout: AtomicU32,
    /// Whether bytes have arrived since the last write, which means that the next read continues a response.
    continuing: AtomicBool,
    /// When data last arrived, in ns since the stream was created (`began`).
    heard: AtomicU64,
    began: Instant,
    /// The total number of bytes written to the socket.
    sent: AtomicU64,
    shortcut: Option<Box<dyn Shortcut>>,
    /// Boxed, because a query moves its connection a dozen times, and the state of TLS takes over 1 KB.
    secure: Option<Box<Secure>>,
}

/// A stream's unencrypted socket, with a deadline.
struct Below<'a>(&'a Stream, Instant);

impl Raw for Below<'_> {
    fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.receive(buffer, self.1)
    }

    fn receive_now(&self, buffer: &mut [u8]) -> io::Result<usize> {
        // A deadline that has passed.
        self.0.receive(buffer, self.0.began)
    }

    fn send(&self, bytes: &[u8]) -> io::Result<()> {
        self.0.send(bytes, self.1, &mut || Ok(()))
    }
}

struct Shared {
    socket: OwnedFd,
    woken: AtomicBool,
}

/// Interrupts a stream's calls from another thread. Does not keep the connection open.
#[derive(Clone)]
pub struct Waker(Weak<Shared>);

/// Applies the socket options that every TCP connection of this library gets.
pub fn tune_tcp(socket: &impl AsFd) -> io::Result<()> {
    let socket = SockRef::from(socket);
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE)
        .with_interval(KEEPALIVE)
        .with_retries(PROBES);
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED))
}

/// Limits the unsent data that the kernel buffers for a raft connection. If this process crashes, the kernel sends that data
/// before it closes the connection, so a large buffer would delay the peer's detection of the crash.
pub fn keep_little_unsent(socket: &impl AsFd) -> io::Result<()> {
    SockRef::from(socket).set_tcp_notsent_lowat(UNSENT)
}

/// The timeout of the first TCP connection attempt, after which a second attempt begins. It is short because a host that is
/// closing the port may drop the SYN, and the kernel would wait a full second before resending it.
const AGAIN: Duration = Duration::from_millis(50);

type Check<'a> = &'a mut dyn FnMut() -> io::Result<()>;

/// The error of a failed attempt to connect.
pub struct Undialled {
    /// Whether every IP address of the host refused the connection.
    pub refused: bool,
    pub error: Error,
}

/// Resolves `address` and tries its IP addresses in turn. Returns the first TCP connection that succeeds before the deadline.
pub fn dial(address: &Address, deadline: Instant) -> std::result::Result<TcpStream, Undialled> {
    let candidates = address
        .resolve(deadline)
        .map_err(|error| Undialled { refused: false, error })?;
    dial_hosts(address, &candidates, deadline)
}

/// Like `dial`, but also performs the TLS handshake. Used for raft connections, whose TLS session is then handed to the engine.
pub fn dial_secured(
    address: &Address,
    tls: Option<&Tls>,
    deadline: Instant,
) -> std::result::Result<(TcpStream, Option<Session>), Undialled> {
    let stream = dial(address, deadline)?;
    let Some(tls) = tls else { return Ok((stream, None)) };
    match shake_hands(&Dialled(&stream, deadline), tls, &address.host()) {
        Ok(Some(session)) => {
            // The engine's own limits hold from here on.
            let _ = stream.set_read_timeout(None);
            Ok((stream, Some(session)))
        }
        Ok(None) => dial(address, deadline).map(|stream| (stream, None)),
        // A process that is just ending takes connections until its port is closed, which breaks them off; the next one is refused.
        Err(error) if error.kind() == Kind::Retry => Err(dial(address, deadline)
            .err()
            .unwrap_or(Undialled { refused: false, error })),
        Err(error) => Err(Undialled { refused: false, error }),
    }
}

/// A newly connected, blocking TCP socket, and the deadline for its TLS handshake.
struct Dialled<'a>(&'a TcpStream, Instant);

impl Raw for Dialled<'_> {
    fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.1.saturating_duration_since(Instant::now());
        self.0.set_read_timeout(Some(left.max(Duration::from_millis(1))))?;
        match (&mut &*self.0).read(buffer) {
            Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(io::ErrorKind::TimedOut.into()),
            other => other,
        }
    }

    fn receive_now(&self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }

    fn send(&self, bytes: &[u8]) -> io::Result<()> {
        (&mut &*self.0).write_all(bytes)
    }
}

fn dial_hosts(
    address: &Address,
    candidates: &[SocketAddr],
    deadline: Instant,
) -> std::result::Result<TcpStream, Undialled> {
    let mut failure: Option<io::Error> = None;
    let mut refusals = 0;
    for (index, candidate) in candidates.iter().enumerate() {
        let left = deadline.saturating_duration_since(Instant::now());
        // A host that swallows packets must not use up the time of the ones after it.
        let share = left / u32::try_from(candidates.len() - index).unwrap_or(1);
        if share.is_zero() {
            break;
        }
        match connect(candidate, share).and_then(settle) {
            Ok(stream) => return Ok(stream),
            Err(error) => {
                refusals += usize::from(error.kind() == io::ErrorKind::ConnectionRefused);
                failure = Some(error);
            }
        }
    }
    Err(Undialled {
        refused: refusals > 0 && refusals == candidates.len(),
        error: explain(address, failure.as_ref()),
    })
}

fn connect(candidate: &SocketAddr, limit: Duration) -> io::Result<TcpStream> {
    let attempt = |limit| -> io::Result<TcpStream> {
        let socket = Socket::new(Domain::for_address(*candidate), Type::STREAM, None)?;
        // It waits for whole milliseconds, and would end before the deadline.
        socket.connect_timeout(&(*candidate).into(), limit + Duration::from_millis(1))?;
        Ok(socket.into())
    };
    match attempt(limit.min(AGAIN)) {
        Err(error) if error.kind() == io::ErrorKind::TimedOut && limit > AGAIN => attempt(limit - AGAIN),
        outcome => outcome,
    }
}

/// Sets the socket options of a new connection. Fails if the socket has connected to itself. That happens if nobody listens on a
/// local destination port and the kernel picks the same port as the source port.
fn settle(stream: TcpStream) -> io::Result<TcpStream> {
    // A port that nobody listens on can be drawn as our own end's port, and then we talk to
    // ourselves.
    if stream.local_addr()? == stream.peer_addr()? {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    tune_tcp(&stream)?;
    Ok(stream)
}

impl Stream {
    /// Connects to a node, with TLS if `tls` is given.
    ///
    /// If the node has a loopback address and runs as the same user, connects to the node's Unix socket instead, without TLS,
    /// because the kernel identifies both processes. A client whose certificate has restricted rights always uses TCP, because
    /// the node would grant it all rights on the Unix socket.
    pub fn connect(address: &Address, tls: Option<&Tls>, deadline: Instant) -> Result<Self> {
        if tls.is_none()
            && let Some(connected) = key::connect(address, deadline)
        {
            let socket = connected.map_err(|error| explain(address, Some(&error)))?;
            return Ok(Self::new(socket.into(), false));
        }
        let hosts = address.resolve(deadline)?;
        let owner = if tls.is_some() {
            Owner::SameUser
        } else {
            Owner::SameUserOrRoot
        };
        let near = hosts.first().filter(|_| !tls.is_some_and(Tls::is_restricted));
        if let Some(socket) = near.and_then(|host| neighbour::connect(*host, owner)) {
            return Ok(Self::new(socket.into(), false));
        }
        let dial = || dial_hosts(address, &hosts, deadline).map_err(|failed| failed.error);
        match Self::new(dial()?.into(), true).secured(address, tls, deadline)? {
            Some(stream) => Ok(stream),
            None => Ok(Self::new(dial()?.into(), true)),
        }
    }

    /// Like `connect`, for a process that shares the node through its directory. Prefers the node's socket for workers.
    pub fn connect_as_worker(address: &Address, tls: Option<&Tls>, deadline: Instant) -> Result<Self> {
        if let Some(socket) = neighbour::connect_as_worker(&address.to_string())
            && let Some(stream) = Self::new(socket.into(), false).secured(address, tls, deadline)?
        {
            return Ok(stream);
        }
        Self::connect(address, tls, deadline)
    }

    /// Performs the TLS handshake if `tls` is given. Returns None if the node has no TLS, and `tls` allows a new connection without.
    fn secured(mut self, address: &Address, tls: Option<&Tls>, deadline: Instant) -> Result<Option<Self>> {
        let Some(tls) = tls else { return Ok(Some(self)) };
        let shaken = shake_hands(&Below(&self, deadline), tls, &address.host());
        let session = shaken.map_err(|error| error.at(format!("connecting to {address}")))?;
        self.secure = session.map(|session| Box::new(Secure::new(session)));
        Ok(self.secure.is_some().then_some(self))
    }

    /// Wraps a blocking Unix socket, such as a connection to the dqlite engine in this process.
    pub fn from_unix(stream: UnixStream) -> Self {
        Self::new(stream.into(), false)
    }

    /// Like `from_unix`, but requests can bypass the socket through `shortcut`.
    pub fn with_shortcut(stream: UnixStream, shortcut: Box<dyn Shortcut>) -> Self {
        let mut stream = Self::from_unix(stream);
        stream.shortcut = Some(shortcut);
        stream
    }

    fn new(socket: OwnedFd, tcp: bool) -> Self {
        Self {
            shared: Arc::new(Shared {
                socket,
                woken: AtomicBool::new(false),
            }),
            tcp,
            receive_timeout: AtomicU32::new(0),
            continuing: AtomicBool::new(false),
            heard: AtomicU64::new(0),
            began: Instant::now(),
            sent: AtomicU64::new(0),
            shortcut: None,
            secure: None,
        }
    }

    /// Returns true if both ends of the connection are on this host.
    pub(crate) fn is_within_host(&self) -> bool {
        let socket = SockRef::from(&self.shared.socket);
        let [own, peer] = [socket.local_addr(), socket.peer_addr()].map(|end| Some(end.ok()?.as_socket()?.ip()));
        !self.tcp || peer.is_some_and(|peer| peer.is_loopback() || Some(peer) == own)
    }

    pub(crate) fn round_trip(&self) -> Duration {
        sys::shortest_round_trip(&self.shared.socket)
    }

    pub(crate) fn is_tcp(&self) -> bool {
        self.tcp
    }

    pub(crate) fn has_shortcut(&self) -> bool {
        self.shortcut.is_some()
    }

    /// Returns the last applied log index of the in-process node behind this stream, if it is available. See
    /// [`Shortcut::settled`].
    pub fn settled(&self, needs_lease: bool) -> Option<u64> {
        self.shortcut.as_ref()?.settled(needs_lease)
    }

    /// Passes a whole request directly to the in-process node, bypassing the socket (see [`Shortcut::ask`]). Returns the number
    /// of response bytes written to `answer`, or None if the caller must send the request through the socket instead. All earlier
    /// requests must have been answered.
    pub fn ask(&self, request: &[u8], answer: &mut [u8]) -> Option<usize> {
        let shortcut = self.shortcut.as_ref()?;
        if self.is_woken() {
            return None;
        }
        shortcut.ask(
            self.shared.socket.as_fd(),
            self.sent.load(Ordering::Relaxed),
            request,
            answer,
        )
    }

    /// Reads at least one byte. [`Cause`] classifies the errors.
    pub fn read_some(&self, buffer: &mut [u8], deadline: Instant) -> io::Result<usize> {
        match &self.secure {
            Some(secure) => secure.read(&Below(self, deadline), buffer),
            None => self.receive(buffer, deadline),
        }
    }

    fn receive(&self, buffer: &mut [u8], deadline: Instant) -> io::Result<usize> {
        if self.tcp && self.continuing.load(Ordering::Relaxed) {
            // A sender with Nagle's algorithm keeps the tail of a long answer back until the head
            // is acknowledged, and a receiver delays that for 40 ms. Only the reads after the first
            // pay for this call.
            let _ = SockRef::from(&self.shared.socket).set_tcp_quickack(true);
        }
        loop {
            // A thread that blocks in recv on a Unix socket also wakes up when the other end has read the request. One that
            // blocks in poll does not.
            let there_is_time = match self.tcp {
                true => self.prepare_wait(deadline)?,
                false => sys::wait_readable(&self.shared.socket, deadline)?,
            };
            match sys::receive(&self.shared.socket, buffer, there_is_time && self.tcp) {
                Ok(0) if !buffer.is_empty() => {
                    return Err(self.ended(io::ErrorKind::UnexpectedEof.into()));
                }
                Ok(count) => {
                    self.continuing.store(true, Ordering::Relaxed);
                    self.heard.store(self.age(), Ordering::Relaxed);
                    return Ok(count);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    if !there_is_time {
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                    // The timeout that was set ran out; the next one fits what is left.
                    self.receive_timeout.store(0, Ordering::Relaxed);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(self.ended(error)),
            }
        }
    }

    /// Writes all of `bytes`. After an error it is unknown how many were sent.
    pub fn write_all(&self, bytes: &[u8], deadline: Instant) -> io::Result<()> {
        self.write_checking(bytes, deadline, &mut || Ok(()))
    }

    /// Like `write_all`, and calls `check` at intervals while the peer takes nothing. An error of `check` ends the write.
    pub(crate) fn write_checking(&self, bytes: &[u8], deadline: Instant, check: Check<'_>) -> io::Result<()> {
        match &self.secure {
            Some(secure) => secure.write(&Below(self, deadline), bytes, |sealed| {
                self.send(sealed, deadline, check)
            }),
            None => self.send(bytes, deadline, check),
        }
    }

    fn send(&self, mut bytes: &[u8], deadline: Instant, check: Check<'_>) -> io::Result<()> {
        self.continuing.store(false, Ordering::Relaxed);
        while !bytes.is_empty() {
            match sys::send_now(&self.shared.socket, bytes) {
                Ok(count) => {
                    self.sent.fetch_add(count as u64, Ordering::Relaxed);
                    bytes = bytes.get(count..).unwrap_or_default();
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    let slice = deadline.min(Instant::now() + crate::limits::LEADER_LOOK);
                    if !sys::wait_writable(&self.shared.socket, slice)? {
                        if slice == deadline {
                            return Err(io::ErrorKind::TimedOut.into());
                        }
                        check()?;
                    }
                }
                Err(error) => return Err(self.ended(error)),
            }
        }
        Ok(())
    }

    /// Returns true if data arrived so recently (within `JUST` ns) that the connection can be assumed to be open.
    pub(crate) fn was_just_heard(&self) -> bool {
        let heard = self.heard.load(Ordering::Relaxed);
        heard > 0 && self.age() - heard < JUST
    }

    /// Returns the time since the stream was created, in ns.
    fn age(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Returns Some(true) if unread data is available, Some(false) if the peer has closed the connection, and None
    /// otherwise.
    pub fn speaks(&self) -> Option<bool> {
        let peek = || sys::speaks(&self.shared.socket);
        match &self.secure {
            // A node that is busy may keep what the session has to say from going out; then the connection is of no use.
            Some(secure) => secure.speaks(&Below(self, Instant::now() + ANSWER), peek),
            None => peek(),
        }
    }

    /// Returns the TLS error with which the peer ended the connection, if any.
    pub fn refusal(&self) -> Option<String> {
        Some(self.secure.as_ref()?.fault()?.message)
    }

    /// Makes all current and future calls on this stream fail.
    #[cfg(test)]
    pub fn shutdown(&self) {
        self.shared.wake();
    }

    /// Returns true if another thread has interrupted the stream through a [`Waker`].
    pub(crate) fn is_woken(&self) -> bool {
        self.shared.woken.load(Ordering::Acquire)
    }

    pub fn waker(&self) -> Waker {
        Waker(Arc::downgrade(&self.shared))
    }

    /// Sets the socket's receive timeout so that it expires no later than `deadline`. Returns false if the deadline has passed.
    ///
    /// To save system calls, the current timeout is kept unless it exceeds the time left. A new timeout is the time left in ms,
    /// rounded down to a power of two. A read that times out before the deadline must therefore wait again.
    fn prepare_wait(&self, deadline: Instant) -> io::Result<bool> {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(false);
        }
        let left = u32::try_from(left.as_millis()).unwrap_or(u32::MAX).max(1);
        let set = self.receive_timeout.load(Ordering::Relaxed);
        if set == 0 || set > left {
            let fitting = 1 << left.ilog2();
            SockRef::from(&self.shared.socket).set_read_timeout(Some(Duration::from_millis(u64::from(fitting))))?;
            self.receive_timeout.store(fitting, Ordering::Relaxed);
        }
        Ok(true)
    }

    fn ended(&self, error: io::Error) -> io::Error {
        if self.is_woken() {
            io::ErrorKind::ConnectionAborted.into()
        } else {
            error
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        if let Some(secure) = &self.secure {
            secure.end(|bytes| drop(sys::send_now(&self.shared.socket, bytes)));
        }
        // A forked child holds a copy of the descriptor; closing ours alone would leave the peer
        // waiting.
        let _ = SockRef::from(&self.shared.socket).shutdown(Shutdown::Both);
    }
}

impl Shared {
    fn wake(&self) {
        self.woken.store(true, Ordering::Release);
        let _ = SockRef::from(&self.socket).shutdown(Shutdown::Both);
    }
}

impl Waker {
    pub fn is_alive(&self) -> bool {
        self.0.strong_count() > 0
    }

    /// Ends the connection as if the peer had closed it.
    pub fn disconnect(&self) {
        if let Some(shared) = self.0.upgrade() {
            // It may have ended already.
            let _ = SockRef::from(&shared.socket).shutdown(std::net::Shutdown::Both);
        }
    }

    /// Makes all current and future calls on the stream fail. Does nothing if the stream was dropped.
    pub fn wake(&self) {
        if let Some(shared) = self.0.upgrade() {
            shared.wake();
        }
    }
}

fn explain(address: &impl std::fmt::Display, error: Option<&io::Error>) -> Error {
    let kind = match error.map(io::Error::kind) {
        None | Some(io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock) => Kind::Timeout,
        _ => Kind::Retry,
    };
    let reason = match error {
        Some(error) if kind == Kind::Retry => error.to_string(),
        _ => "no answer before the deadline".to_owned(),
    };
    Error::new(kind, format!("connecting to {address}: {reason}"))
}

#[cfg(test)]
mod tests;
