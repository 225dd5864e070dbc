//! Encrypts a blocking stream with TLS.

use std::io;

use parking_lot::Mutex;

use crate::error::{Detail, Error, Kind, Result};
use crate::net::key::IS_PRIVATE;
use crate::tls::{Fault, NEEDS_TLS, NOT_ACCEPTED, Reason, Session, Tls};

/// The size of one read: a whole TLS record with its overhead.
const INCOMING: usize = (16 << 10) + 512;

/// The unencrypted socket under a TLS session.
pub(super) trait Raw {
    fn receive(&self, buffer: &mut [u8]) -> io::Result<usize>;
    /// Like `receive`, without waiting.
    fn receive_now(&self, buffer: &mut [u8]) -> io::Result<usize>;
    fn send(&self, bytes: &[u8]) -> io::Result<()>;
}

pub(super) struct Secure(Mutex<State>);

struct State {
    session: Session,
    incoming: Box<[u8]>,
    /// The TLS error that ended the session.
    fault: Option<Fault>,
}

/// Performs the TLS handshake with the node at `host`. Returns None if the node does not speak TLS and `tls` allows falling back
/// to plaintext.
pub(super) fn shake_hands(socket: &impl Raw, tls: &Tls, host: &str) -> Result<Option<Session>> {
    tls.refresh();
    let mut session = tls.dial(host)?;
    let failure = match exchange(socket, &mut session) {
        Ok(()) => {
            tls.count(None);
            return Ok(Some(session));
        }
        Err(failure) => failure,
    };
    let reason = fault(&failure).map_or(Reason::Protocol, |fault| fault.reason);
    // Nodes that do not know TLS close the connection, or say in plain text that they do not know it.
    let is_plain = reason == Reason::Plain || ended(&failure);
    tls.count(Some(if is_plain { Reason::Plain } else { reason }));
    if is_plain && tls.accepts_plain() {
        return Ok(None);
    }
    let (kind, detail) = match failure.kind() {
        _ if fault(&failure).is_some() => (Kind::Invalid, Detail::TlsHandshake),
        io::ErrorKind::TimedOut => (Kind::Timeout, Detail::None),
        _ => (Kind::Retry, Detail::None),
    };
    let message = match failure.kind() {
        _ if ended(&failure) => "the node closed the connection, as nodes without TLS do".to_owned(),
        io::ErrorKind::TimedOut => "no answer before the deadline".to_owned(),
        _ => failure.to_string(),
    };
    Err(Error::new(kind, format!("TLS handshake: {message}")).with_detail(detail))
}

fn exchange(socket: &impl Raw, session: &mut Session) -> io::Result<()> {
    let mut incoming = [0; 4 << 10];
    loop {
        socket.send(&session.take_outgoing())?;
        if !session.is_handshaking() {
            return Ok(());
        }
        let came = socket.receive(&mut incoming)?;
        let taken = session.receive(&incoming[..came]);
        if taken.is_err() {
            // The node is told why; it may have gone.
            let _ = socket.send(&session.take_outgoing());
        }
        taken.map_err(io::Error::other)?;
    }
}

fn ended(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
    )
}

fn fault(error: &io::Error) -> Option<&Fault> {
    error.get_ref()?.downcast_ref()
}

/// Returns true if TLS failed before the node had sent any data, for example because it rejected our certificate. The node has
/// then run none of the requests.
pub fn was_refused(error: &io::Error) -> bool {
    fault(error).is_some_and(|fault| fault.is_first)
}

/// Returns true if `error` reports mismatched TLS settings, a rejected certificate or a private node, so that a retry is useless.
/// Only the text identifies a refusal after the handshake, because it arrives as an ordinary error response or a broken connection.
pub fn is_tls_mismatch(error: &Error) -> bool {
    let says = |text| error.message().contains(text);
    says(NEEDS_TLS) || says(IS_PRIVATE) || says(NOT_ACCEPTED) || error.detail() == Detail::TlsHandshake
}

impl Secure {
    pub(super) fn new(session: Session) -> Self {
        Self(Mutex::new(State {
            session,
            incoming: vec![0; INCOMING].into_boxed_slice(),
            fault: None,
        }))
    }

    /// Waits for decrypted data and reads it into `buffer`. Returns the number of bytes read, which is 0 only if `buffer` is
    /// empty.
    pub(super) fn read(&self, socket: &impl Raw, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.0.lock();
        loop {
            let came = state.session.read(buffer);
            if came > 0 || buffer.is_empty() {
                return Ok(came);
            }
            if state.session.has_ended() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            state.take_in(socket, |buffer| socket.receive(buffer))?;
        }
    }

    /// Encrypts `bytes`, and passes the records to `send`.
    pub(super) fn write(
        &self,
        socket: &impl Raw,
        bytes: &[u8],
        mut send: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut state = self.0.lock();
        // A piece at a time, so that no second copy of a long request is made.
        for piece in bytes.chunks(INCOMING * 16) {
            state.session.write(piece);
            if let Err(error) = send(&state.session.take_outgoing()) {
                // A node that ends the connection says why before.
                while state.take_in(socket, |buffer| socket.receive_now(buffer)).is_ok() {}
                return Err(state.fault.clone().map_or(error, io::Error::other));
            }
        }
        Ok(())
    }

    /// Polls the TLS stream without blocking. Returns Some(true) if decrypted data is available, Some(false) if the stream has
    /// ended, and None otherwise. `peek` must report the same three states for the raw socket. Bytes found on the socket are
    /// decrypted before they count as data, because some TLS records carry no application data.
    pub(super) fn speaks(&self, socket: &impl Raw, peek: impl Fn() -> Option<bool>) -> Option<bool> {
        let mut state = self.0.lock();
        loop {
            if state.session.has_data() {
                return Some(true);
            }
            if state.session.has_ended() || !peek()? {
                return Some(false);
            }
            if state.take_in(socket, |buffer| socket.receive_now(buffer)).is_err() {
                return Some(false);
            }
        }
    }

    /// Returns the TLS error that ended the session, if any.
    pub(super) fn fault(&self) -> Option<Fault> {
        self.0.lock().fault.clone()
    }

    /// Passes TLS's close notification to `send`, which should not block.
    pub(super) fn end(&self, send: impl FnOnce(&[u8])) {
        let mut state = self.0.lock();
        state.session.end();
        send(&state.session.take_outgoing());
    }
}

impl State {
    fn take_in(&mut self, socket: &impl Raw, receive: impl FnOnce(&mut [u8]) -> io::Result<usize>) -> io::Result<()> {
        if let Some(fault) = &self.fault {
            return Err(io::Error::other(fault.clone()));
        }
        let came = receive(&mut self.incoming)?;
        if let Err(fault) = self.session.receive(&self.incoming[..came]) {
            self.fault = Some(fault.clone());
            return Err(io::Error::other(fault));
        }
        if self.session.wants_to_send() {
            socket.send(&self.session.take_outgoing())?;
        }
        Ok(())
    }
}
