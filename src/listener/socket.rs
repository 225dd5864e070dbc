//! Reads and writes a client's socket without blocking, with or without TLS.

use std::io;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use parking_lot::Mutex;

use socket2::Socket;

use crate::sys::{self, Epoll, Interest};
use crate::tls::{Fault, Rights, Session, SharedSession, Tls};

/// The buffer size for reading TLS data before the connection is handed to the dqlite engine. It is small because handshakes are
/// short.
const INCOMING: usize = 4 << 10;

/// A client's non-blocking socket, with its epoll token.
pub(super) struct End {
    socket: Socket,
    token: u64,
    /// The TLS session, or None for a plain connection.
    session: Option<SharedSession>,
}

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Read {
    Some,
    Nothing,
    /// The stream has ended, normally or with an error.
    End,
    /// The TLS handshake failed.
    Failed(Fault),
}

impl End {
    pub(super) fn new(socket: Socket, token: u64, epoll: &Epoll) -> io::Result<Self> {
        epoll.add(&socket, token, Interest::READ_LEVEL)?;
        Ok(Self {
            socket,
            token,
            session: None,
        })
    }

    pub(super) fn watch(&self, interest: Interest, epoll: &Epoll) -> io::Result<()> {
        epoll.modify(&self.socket, self.token, interest)
    }

    pub(super) fn socket(&self) -> &Socket {
        &self.socket
    }

    /// Duplicates the descriptor, for the dqlite engine.
    pub(super) fn copy(&self) -> io::Result<OwnedFd> {
        self.socket.try_clone().map(OwnedFd::from)
    }

    /// Appends up to `most` bytes to `buffer`, limited by its spare capacity. Both `most` and the spare capacity must be nonzero.
    pub(super) fn read(&self, buffer: &mut Vec<u8>, most: usize) -> Read {
        match &self.session {
            Some(session) => self.read_secure(&mut session.lock(), buffer, most),
            None => self.read_plain(buffer, most),
        }
    }

    /// Starts TLS on this connection. `came` holds the bytes that were already read from the client.
    pub(super) fn encrypt(&mut self, mut session: Session, came: &[u8]) -> Result<(), Fault> {
        session.receive(came)?;
        self.session = Some(Arc::new(Mutex::new(session)));
        Ok(())
    }

    pub(super) fn session(&self) -> Option<&SharedSession> {
        self.session.as_ref()
    }

    /// Returns the permissions that the client's certificate grants. A connection without TLS has all permissions.
    pub(super) fn rights(&self) -> Result<Rights, Fault> {
        let session = self.session.as_ref();
        session.map_or(Ok(Rights::Member), |session| session.lock().rights())
    }

    /// Returns true if the client must be disconnected after a certificate reload, because its certificate no longer grants the
    /// rights that it got in the handshake.
    pub(super) fn is_locked_out(&self, tls: Option<&Tls>) -> bool {
        let both = tls.zip(self.session.as_ref());
        both.is_some_and(|(tls, session)| !tls.still_grants(&mut session.lock()))
    }

    fn read_secure(&self, session: &mut Session, buffer: &mut Vec<u8>, most: usize) -> Read {
        loop {
            let start = buffer.len();
            buffer.resize(start + most.min(buffer.capacity() - start), 0);
            let came = session.read(&mut buffer[start..]);
            buffer.truncate(start + came);
            if came > 0 {
                return Read::Some;
            }
            if session.has_ended() {
                return Read::End;
            }
            let mut incoming = [0; INCOMING];
            let taken = match sys::receive(&self.socket, &mut incoming, false) {
                Ok(0) => return Read::End,
                Ok(count) => session.receive(&incoming[..count]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Read::Nothing,
                Err(_) => return Read::End,
            };
            // A fresh socket takes all of a handshake. Who does not read is no client.
            let answer = session.take_outgoing();
            let is_sent = answer.is_empty() || self.write(&answer).is_ok_and(|sent| sent == answer.len());
            match taken {
                Err(fault) => return Read::Failed(fault),
                Ok(()) if !is_sent => return Read::End,
                Ok(()) => {}
            }
        }
    }

    /// Returns the bytes to send for the connection's final message. With TLS, the message is encrypted and followed by
    /// `close_notify`.
    pub(super) fn seal(&self, last_words: Vec<u8>) -> Vec<u8> {
        let Some(session) = &self.session else {
            return last_words;
        };
        let mut session = session.lock();
        session.write(&last_words);
        session.end();
        session.take_outgoing()
    }

    /// Like `read`, without decrypting.
    pub(super) fn read_plain(&self, buffer: &mut Vec<u8>, most: usize) -> Read {
        match sys::receive_more(&self.socket, buffer, most) {
            Ok(0) => Read::End,
            Ok(_) => Read::Some,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Read::Nothing,
            Err(_) => Read::End,
        }
    }

    /// Writes without blocking or encrypting. Returns the number of bytes written, which is 0 if the socket's buffer is full.
    pub(super) fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        match sys::send_now(&self.socket, bytes) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
            written => written,
        }
    }

    /// Shuts down the sending side. The socket can still be read.
    pub(super) fn end_writes(&self) {
        let _ = self.socket.shutdown(Shutdown::Write);
    }
}

impl Drop for End {
    fn drop(&mut self) {
        // The engine and a forked child may hold copies of the descriptor, and then closing ours alone would not end the
        // connection.
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}

#[cfg(test)]
mod tests;
