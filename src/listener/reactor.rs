//! Runs the listener's thread, which waits for sockets and deadlines.

use std::collections::HashMap;
use std::io;
use std::mem;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use socket2::Socket;

use crate::error::{Error, Result};
use crate::net::{ListenSocket, tune_tcp};
use crate::sys::{self, Epoll, Events, Ready};
use crate::tls::Tls;

use super::accept::{Acceptor, Arrival};
use super::connection::{Connection, Next};
use super::context::{Context, Told, earliest, poses_as_worker};
use super::{Closed, ListenerState, Options, reserve};

/// The maximum number of events per call of epoll.
const EVENTS: usize = 256;

/// The maximum epoll timeout. If the host program closes the epoll descriptor, a wait in progress does not end. The thread
/// notices the closed descriptor only when it calls epoll again.
const LOOK: Duration = Duration::from_secs(5);

/// The maximum number of connections accepted in a row before existing ones are served.
const ACCEPTS: usize = 64;

/// The number of descriptors per connection: one for the listener and one for the dqlite engine.
const DESCRIPTORS: u64 = 2;

/// The epoll token of the wake-up eventfd. The tokens of the listening sockets follow, and then the connection ids.
const WAKE: u64 = 0;
const LISTENERS: u64 = 1;

pub(super) struct Reactor {
    cx: Context,
    acceptors: Vec<Acceptor>,
    connections: HashMap<u64, Connection>,
    /// The next connection id. Ids are never reused, so a late event for a closed connection is ignored.
    next_id: u64,
    /// The value of `Tls::generation` when the certificates of the open connections were last checked. That counter grows each
    /// time the node reloads its certificates.
    generation: u64,
}

impl Reactor {
    pub(super) fn new(listener: ListenSocket, options: Options, shared: Arc<ListenerState>) -> Result<Self> {
        let failed = |error: io::Error| Error::internal(format!("opening the listener: {error}"));
        let epoll = Epoll::new().map_err(failed)?;
        epoll
            .add(&shared.wake, WAKE, sys::Interest::READ_LEVEL)
            .map_err(failed)?;
        let acceptors: Vec<_> = (LISTENERS..)
            .zip(listener.into_sockets())
            .map(|(token, socket)| Acceptor::new(socket, token, &epoll))
            .collect::<io::Result<_>>()
            .map_err(failed)?;
        let affordable = sys::descriptor_limit() / 2 / DESCRIPTORS;
        let most = usize::try_from(affordable)
            .unwrap_or(usize::MAX)
            .min(options.limits.connections);
        Ok(Self {
            cx: Context {
                epoll,
                now: Instant::now(),
                limits: options.limits,
                admit: options.admit,
                join: options.join,
                recovery: options.recovery,
                metrics: options.metrics,
                engine: options.engine,
                tls: options.tls,
                private: options.private,
                told: Told::default(),
                served: 0,
                most,
                wake_at: None,
                shared,
            },
            next_id: LISTENERS + acceptors.len() as u64,
            acceptors,
            connections: HashMap::new(),
            generation: 0,
        })
    }

    pub(super) fn run(mut self) {
        let mut events = Events::with_capacity(EVENTS);
        while !self.cx.shared.stop.load(Ordering::Acquire) {
            // This fails only if somebody closed our descriptors; a loop without them would spin.
            if self.cx.epoll.wait(&mut events, Some(self.timeout())).is_err() {
                break;
            }
            self.cx.now = Instant::now();
            self.lock_out();
            for index in 0..events.len() {
                if let Some(ready) = events.get(index) {
                    self.handle(ready);
                }
            }
            if self.cx.wake_at.is_some_and(|at| at <= self.cx.now) {
                self.sweep();
            }
            for acceptor in &mut self.acceptors {
                acceptor.resume(self.cx.now, &self.cx.epoll);
            }
        }
        self.cx.shared.open.store(0, Ordering::Relaxed);
    }

    /// After a certificate reload, closes the connections of clients whose certificates no longer grant their rights.
    fn lock_out(&mut self) {
        let tls = self.cx.tls.as_deref();
        let generation = tls.map_or(0, Tls::generation);
        if mem::replace(&mut self.generation, generation) == generation {
            return;
        }
        let connections = self.connections.iter();
        let locked_out = connections.filter(|(_, connection)| connection.is_locked_out(tls));
        for id in locked_out.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.remove(id);
        }
    }

    /// Returns the epoll timeout: the time until the next deadline, but at most `LOOK`.
    fn timeout(&self) -> Duration {
        let paused = self.acceptors.iter().map(Acceptor::paused_until);
        let next = paused.fold(self.cx.wake_at, earliest);
        next.map_or(LOOK, |next| next.saturating_duration_since(Instant::now()).min(LOOK))
    }

    fn handle(&mut self, ready: Ready) {
        match ready.token {
            WAKE => {
                self.cx.shared.wake.clear();
                let left = mem::take(&mut *self.cx.shared.left.lock());
                for Closed {
                    id,
                    last_words,
                    lacked_room,
                } in left
                {
                    if lacked_room {
                        self.cx.tell_refused(reserve::refusal(self.cx.most).message);
                    }
                    self.serve(id, |connection, cx| connection.part(last_words, cx));
                }
            }
            token => match token
                .checked_sub(LISTENERS)
                .and_then(|index| usize::try_from(index).ok())
            {
                Some(index) if index < self.acceptors.len() => self.accept(index),
                _ => self.serve(token, |connection, cx| connection.client_ready(ready, cx)),
            },
        }
    }

    /// Runs `work` on one connection. A panic in it closes only that connection.
    fn serve(&mut self, id: u64, work: impl FnOnce(&mut Connection, &mut Context) -> Next) {
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };
        let cx = &mut self.cx;
        match panic::catch_unwind(AssertUnwindSafe(|| work(connection, cx))) {
            Ok(Next::Wait) => {}
            Ok(Next::Close) | Err(_) => self.remove(id),
        }
    }

    fn remove(&mut self, id: u64) {
        if self.connections.remove(&id).is_some_and(|gone| gone.is_counted()) {
            self.cx.served -= 1;
        }
        self.count_open();
    }

    fn count_open(&self) {
        let open = self.connections.len() as u64;
        self.cx.shared.open.store(open, Ordering::Relaxed);
    }

    fn accept(&mut self, index: usize) {
        for _ in 0..ACCEPTS {
            let Some(acceptor) = self.acceptors.get_mut(index) else {
                return;
            };
            match acceptor.accept(self.cx.now, &self.cx.epoll) {
                Arrival::Nothing => return,
                Arrival::Vanished => {}
                Arrival::TurnedAway => self.cx.count_refused(),
                Arrival::Connection(stream) if poses_as_worker(&stream) => self.cx.count_refused(),
                Arrival::Connection(stream) => self.admit(stream),
            }
        }
    }

    /// Registers a newly accepted connection. At the connection limit, first closes an existing connection that is half-closed or
    /// has not sent its first request. If there is still no room, closes the new connection.
    fn admit(&mut self, stream: Socket) {
        if self.cx.is_crowded() {
            let lingering = self.connections.iter().filter(|(_, connection)| connection.lingers());
            for id in lingering.map(|(id, _)| *id).collect::<Vec<_>>() {
                self.remove(id);
            }
        }
        if self.cx.served >= self.cx.most {
            self.evict(Connection::has_ended);
        }
        if self.connections.len() >= self.cx.capacity() + self.cx.limits.links && !self.evict(Connection::in_handshake)
        {
            // Left in the queue instead, it would keep out those that come when there is room.
            return self.cx.count_refused();
        }
        // Settings that fail on a connection that is already dead are of no interest.
        let _ = tune_tcp(&stream);
        let id = self.next_id;
        self.next_id += 1;
        if let Ok(connection) = Connection::new(id, stream, &self.cx) {
            self.cx.wake_at = earliest(self.cx.wake_at, connection.deadline());
            self.connections.insert(id, connection);
            self.cx.shared.accepted.fetch_add(1, Ordering::Relaxed);
            self.count_open();
        }
    }

    /// Closes the oldest connection that matches the predicate `kind`. Returns false if none matches. The oldest is chosen
    /// because legitimate clients send their first request at once: the longer a connection is silent, the more suspect it is.
    fn evict(&mut self, kind: fn(&Connection) -> bool) -> bool {
        let candidates = self.connections.iter().filter(|(_, connection)| kind(connection));
        let Some(oldest) = candidates.map(|(id, _)| *id).min() else {
            return false;
        };
        self.cx.count_refused();
        self.remove(oldest);
        true
    }

    /// Closes the connections whose deadline has passed, and schedules a wake-up for the earliest remaining deadline.
    fn sweep(&mut self) {
        let now = self.cx.now;
        let mut late = Vec::new();
        self.cx.wake_at = None;
        for (id, connection) in &self.connections {
            match connection.deadline() {
                Some(deadline) if deadline <= now => late.push((*id, connection.in_handshake())),
                other => self.cx.wake_at = earliest(self.cx.wake_at, other),
            }
        }
        for (id, silent) in late {
            if silent {
                self.cx.count_refused();
            }
            self.remove(id);
        }
    }
}
