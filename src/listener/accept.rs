//! Accepts connections, and rejects them cleanly when the process has no file descriptors left.

use std::io;
use std::time::{Duration, Instant};

use socket2::Socket;

use crate::net::Listening;
use crate::sys::{Epoll, EventFd, Interest};

/// How long to stop accepting after an `accept` error that an immediate retry would not fix.
const PAUSE: Duration = Duration::from_millis(100);

/// A listening socket, with a spare descriptor for when the process runs out of them.
pub(super) struct Acceptor {
    listener: Listening,
    token: u64,
    /// A spare descriptor. When the process runs out of descriptors, the acceptor closes this one so that it can accept a pending
    /// connection and close it at once. Otherwise the connection would stay pending, and epoll would report it again and again.
    reserve: Option<EventFd>,
    paused_until: Option<Instant>,
}

/// The result of one attempt to accept.
pub(super) enum Arrival {
    Connection(Socket),
    /// The connection was accepted and closed at once, because the process has no free file descriptor.
    TurnedAway,
    /// The client disconnected before the connection was accepted.
    Vanished,
    Nothing,
}

impl Acceptor {
    pub(super) fn new(listener: Listening, token: u64, epoll: &Epoll) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        epoll.add(&*listener, token, Interest::READ_LEVEL)?;
        Ok(Self {
            listener,
            token,
            reserve: Some(EventFd::new()?),
            paused_until: None,
        })
    }

    pub(super) fn paused_until(&self) -> Option<Instant> {
        self.paused_until
    }

    pub(super) fn accept(&mut self, now: Instant, epoll: &Epoll) -> Arrival {
        match self.listener.accept4(libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC) {
            Ok((stream, _)) => Arrival::Connection(stream),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Arrival::Nothing,
            Err(error) => match error.raw_os_error() {
                Some(libc::EMFILE | libc::ENFILE) => self.turn_away(now, epoll),
                // Errors of the network of the one connection, which accept(2) passes on, and a
                // peer that gave up.
                Some(
                    libc::ECONNABORTED
                    | libc::EINTR
                    | libc::EPROTO
                    | libc::EPERM
                    | libc::ENETDOWN
                    | libc::ENOPROTOOPT
                    | libc::EHOSTDOWN
                    | libc::ENONET
                    | libc::EHOSTUNREACH
                    | libc::ENETUNREACH
                    | libc::EOPNOTSUPP,
                ) => Arrival::Vanished,
                _ => self.pause(now, epoll),
            },
        }
    }

    fn turn_away(&mut self, now: Instant, epoll: &Epoll) -> Arrival {
        if self.reserve.take().is_some() {
            let accepted = self.listener.accept();
            let turned_away = accepted.is_ok();
            drop(accepted);
            self.reserve = EventFd::new().ok();
            if turned_away {
                return Arrival::TurnedAway;
            }
        }
        self.pause(now, epoll)
    }

    fn pause(&mut self, now: Instant, epoll: &Epoll) -> Arrival {
        if epoll.modify(&*self.listener, self.token, Interest::NOTHING).is_ok() {
            self.paused_until = Some(now + PAUSE);
        }
        Arrival::Nothing
    }

    /// Resumes accepting if the pause is over.
    pub(super) fn resume(&mut self, now: Instant, epoll: &Epoll) {
        if self.paused_until.is_some_and(|until| until <= now) {
            self.paused_until = None;
            self.reserve = self.reserve.take().or_else(|| EventFd::new().ok());
            if epoll.modify(&*self.listener, self.token, Interest::READ_LEVEL).is_err() {
                self.paused_until = Some(now + PAUSE);
            }
        }
    }
}

#[cfg(test)]
mod tests;
