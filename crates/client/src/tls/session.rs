//! Encrypts and decrypts one connection, without I/O.

use std::io::{BufRead, IoSlice, Read, Write};
use std::sync::Arc;

use dqlitepy_trust::certificate::Facts;
use dqlitepy_trust::{Pools, Rights, Usage};
use rustls::pki_types::UnixTime;
use rustls::{Connection, HandshakeKind};

use super::explain::explain;
use super::fault::{Fault, Reason};
use super::loaded::Identity;

/// The TLS state of one connection. Its memory use is bounded, because rustls limits handshake messages to 64 KiB. After the
/// handshake, the session buffers at most the input of one `receive` call plus one TLS record.
pub struct Session {
    connection: Connection,
    /// The trusted certificates that determine the peer's rights. None for an outgoing connection.
    accepted: Option<Arc<Pools>>,
    identity: Arc<Identity>,
    /// The peer's rights, and when they were granted.
    rights: Option<(Rights, UnixTime)>,
    /// A buffer of decrypted bytes, drained from rustls so that rustls accepts more input. `read` has already returned the first
    /// `self.taken` bytes.
    waiting: Vec<u8>,
    taken: usize,
    ended: bool,
    /// Whether the peer has sent application data. With TLS 1.3, a client learns only then that its certificate was accepted.
    heard: bool,
}

impl Session {
    pub(super) fn new(mut connection: Connection, identity: Arc<Identity>, accepted: Option<Arc<Pools>>) -> Self {
        // Outgoing data is bounded by its writers.
        connection.set_buffer_limit(None);
        Self {
            connection,
            accepted,
            identity,
            rights: None,
            waiting: Vec::new(),
            taken: 0,
            ended: false,
            heard: false,
        }
    }

    /// Processes encrypted bytes from the peer. Afterwards `take_outgoing` may return a reply to send. After a failure, that
    /// reply is the TLS alert.
    pub fn receive(&mut self, mut bytes: &[u8]) -> Result<(), Fault> {
        while !bytes.is_empty() && !self.ended {
            // The session refuses input only while it holds decrypted bytes, and those are taken out below.
            if self.connection.read_tls(&mut bytes).is_err() {
                return Err(Fault::protocol("a record without an end"));
            }
            let processed = self.connection.process_new_packets();
            let state = processed.map_err(|error| self.explain(&error))?;
            self.ended |= state.peer_has_closed();
            if state.plaintext_bytes_to_read() > 0 {
                self.heard = true;
                if !bytes.is_empty() {
                    self.set_aside(state.plaintext_bytes_to_read());
                }
            }
        }
        Ok(())
    }

    fn explain(&self, error: &rustls::Error) -> Fault {
        let mut fault = explain(error, !self.heard, self.accepted.is_some());
        // An alert cannot name an algorithm.
        if let (Reason::Refused, Some(flaw)) = (fault.reason, &self.identity.flaw) {
            fault.message = format!("{}. The certificate of this side {flaw}", fault.message);
        }
        fault
    }

    fn set_aside(&mut self, size: usize) {
        self.waiting.drain(..self.taken);
        self.taken = 0;
        let start = self.waiting.len();
        self.waiting.resize(start + size, 0);
        let came = self.connection.reader().read(&mut self.waiting[start..]).unwrap_or(0);
        self.waiting.truncate(start + came);
    }

    /// Moves decrypted bytes to `into`, and returns their number.
    pub fn read(&mut self, into: &mut [u8]) -> usize {
        if self.taken < self.waiting.len() {
            let rest = &self.waiting[self.taken..];
            let size = rest.len().min(into.len());
            into[..size].copy_from_slice(&rest[..size]);
            self.taken += size;
            if self.taken == self.waiting.len() {
                self.waiting = Vec::new();
                self.taken = 0;
            }
            return size;
        }
        self.connection.reader().read(into).unwrap_or(0)
    }

    /// Returns true if `read` would return bytes.
    pub fn has_data(&mut self) -> bool {
        self.taken < self.waiting.len() || self.connection.reader().fill_buf().is_ok_and(|data| !data.is_empty())
    }

    /// Encrypts `bytes` and queues them for the peer. `take_outgoing` returns the encrypted bytes.
    pub fn write(&mut self, bytes: &[u8]) {
        // Without a limit it takes all of them.
        let _ = self.connection.writer().write_all(bytes);
    }

    /// Encrypts several buffers into as few TLS records as possible, and queues them for the peer.
    pub fn write_vectored(&mut self, bytes: &[IoSlice<'_>]) {
        // As above.
        let _ = self.connection.writer().write_vectored(bytes);
    }

    /// Moves as many outgoing bytes to `into` as fit, and returns their number.
    pub fn send_into(&mut self, mut into: &mut [u8]) -> usize {
        let room = into.len();
        while self.connection.wants_write() && !into.is_empty() {
            if self.connection.write_tls(&mut into).unwrap_or(0) == 0 {
                break;
            }
        }
        room - into.len()
    }

    /// Removes and returns all outgoing bytes.
    pub fn take_outgoing(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        while self.connection.wants_write() && self.connection.write_tls(&mut bytes).is_ok() {}
        bytes
    }

    pub fn wants_to_send(&self) -> bool {
        self.connection.wants_write()
    }

    pub fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Returns true if the peer has sent `close_notify`.
    pub fn has_ended(&self) -> bool {
        self.ended
    }

    /// Queues a `close_notify` alert for the peer.
    pub fn end(&mut self) {
        self.connection.send_close_notify();
    }

    /// Returns the rights that the peer's certificate grants. The handshake must be complete. For a resumed session the
    /// certificate is verified again, because it may have expired or may no longer be trusted.
    pub fn rights(&mut self) -> Result<Rights, Fault> {
        if let Some((known, _)) = self.rights {
            return Ok(known);
        }
        let Some(pools) = &self.accepted else {
            return Ok(Rights::Member);
        };
        let is_new = self.connection.handshake_kind() != Some(HandshakeKind::Resumed);
        let now = UnixTime::now();
        let rights = match self.connection.peer_certificates() {
            Some(_) if is_new && pools.has_only_members() => Rights::Member,
            _ => self.verify(pools, now).map_err(|error| explain(&error, false, true))?,
        };
        self.rights = Some((rights, now));
        Ok(rights)
    }

    /// Returns true if the peer keeps its rights after the trusted certificates have been replaced with `pools`. Always returns
    /// true for a cluster member, so that replacing the CA does not interrupt replication. Validity dates are checked as of the
    /// time when the rights were granted, so a certificate that has expired since then still passes.
    pub(super) fn is_granted_by(&self, pools: &Arc<Pools>) -> bool {
        match (self.rights, &self.accepted) {
            (Some((rights, at)), Some(before)) if rights != Rights::Member && !Arc::ptr_eq(before, pools) => {
                self.verify(pools, at).is_ok_and(|now| now >= rights)
            }
            _ => true,
        }
    }

    /// Returns the peer's certificate if it has fewer rights than a member.
    pub(super) fn client_certificate(&self) -> Option<Facts> {
        self.rights.filter(|(rights, _)| *rights != Rights::Member)?;
        Facts::read(self.connection.peer_certificates()?.first()?)
    }

    fn verify(&self, pools: &Pools, now: UnixTime) -> Result<Rights, rustls::Error> {
        let chain = self.connection.peer_certificates().unwrap_or_default();
        let (own, rest) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        pools.rights(own, rest, now, Usage::Client)
    }
}
