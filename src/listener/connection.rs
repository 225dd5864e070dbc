//! Manages a client connection before it is handed to the dqlite engine, and after the engine has closed it.

use std::io;
use std::mem;
use std::time::{Duration, Instant};

use socket2::Socket;

use crate::sys::{Interest, Ready};
use crate::tls::{FIRST_BYTE, Fault, NEEDS_TLS, Reason, Tls};
use crate::wire::{self, Refused};

use super::context::Context;
use super::inbound::{Greeting, PARSE, Step};
use super::permissions::NOT_AUTHORISED;
use super::reserve;
use super::scrape;
use super::served;
use super::socket::{End, Read};

/// The maximum number of bytes by which the first request's buffer grows per read. The buffer is not allocated at once, because a
/// header may announce bytes that never arrive.
const GROWTH: usize = 4 << 10;

/// The error code with which a JOIN request is refused: SQLITE_ERROR.
const REFUSED: u64 = 1;

pub(super) struct Connection {
    id: u64,
    client: End,
    phase: Phase,
    /// Whether the connection counts towards the connection limit, which it does once it has been handed to the dqlite engine.
    is_counted: bool,
    manner: Encryption,
    /// The node is private, and serves this client only if it shows the key or a certificate.
    needs_key: bool,
    deadline: Option<Instant>,
}

/// Whether the connection meets the node's TLS requirement. This is `Unknown` until the client's first byte shows whether the
/// client uses TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encryption {
    Unknown {
        takes_plain: bool,
    },
    Accepted,
    /// The client does not use TLS although the node requires it. The first request is answered with an error.
    Unwanted,
}

enum Phase {
    /// The first request has not arrived completely.
    Greeting(Greeting),
    /// The connection has been handed to the dqlite engine, which serves it through a duplicate of the socket. Or `scrape`
    /// prepares its only answer.
    Served {
        /// The client has closed its sending side, and may be gone.
        ended: bool,
    },
    /// The connection is closing, and the listener is sending its final message. `last_words` is that message, and `sent` is the
    /// number of bytes written so far.
    Flushing { last_words: Vec<u8>, sent: usize },
    /// The final message is sent, and the listener waits for the client to close.
    Lingering,
}

/// The action that the event loop must take on a connection after an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Keep the connection open and wait for its next event.
    Wait,
    Close,
}

impl Connection {
    pub(super) fn new(id: u64, client: Socket, cx: &Context) -> io::Result<Self> {
        let takes_plain = cx.takes_plain(&client);
        Ok(Self {
            id,
            needs_key: cx.private.as_ref().is_some_and(|it| !it.serves_user_of(&client)),
            client: End::new(client, id, &cx.epoll)?,
            phase: Phase::Greeting(Greeting::default()),
            is_counted: false,
            manner: Encryption::Unknown { takes_plain },
            deadline: Some(cx.now + cx.limits.handshake),
        })
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Returns true until the first request has arrived and passed the checks.
    pub(super) fn in_handshake(&self) -> bool {
        matches!(self.phase, Phase::Greeting(_))
    }

    /// Returns true if all has been said, and only the client has not closed yet.
    pub(super) fn lingers(&self) -> bool {
        matches!(self.phase, Phase::Lingering)
    }

    pub(super) fn is_counted(&self) -> bool {
        self.is_counted
    }

    /// Returns true if the dqlite engine is serving this connection and the client has shut down its sending side.
    pub(super) fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Served { ended: true })
    }

    /// Returns true if the client must be disconnected after a certificate reload, because its certificate no longer grants the
    /// rights that it got in the handshake.
    pub(super) fn is_locked_out(&self, tls: Option<&Tls>) -> bool {
        self.client.is_locked_out(tls)
    }

    /// Handles an epoll event of this connection.
    pub(super) fn client_ready(&mut self, ready: Ready, cx: &mut Context) -> Next {
        if ready.broken() {
            return Next::Close;
        }
        match &mut self.phase {
            Phase::Greeting(_) => self.greet(cx),
            Phase::Served { ended } => {
                *ended |= ready.ended();
                Next::Wait
            }
            Phase::Flushing { .. } => self.flush(cx),
            Phase::Lingering => self.ignore(),
        }
    }

    /// Reads and checks the connection's first request. Then answers the request, refuses it, or hands the connection to the
    /// dqlite engine.
    fn greet(&mut self, cx: &mut Context) -> Next {
        while let Phase::Greeting(greeting) = &mut self.phase {
            if let (Encryption::Unknown { takes_plain }, Some(first)) = (self.manner, greeting.buffer().first()) {
                self.manner = match (*first == FIRST_BYTE, &cx.tls) {
                    (true, Some(tls)) => {
                        let came = mem::take(greeting.buffer());
                        match tls.accept().map(|session| self.client.encrypt(session, &came)) {
                            Ok(Ok(())) => Encryption::Accepted,
                            Ok(Err(fault)) => return self.fail(&fault, cx),
                            Err(_) => return Next::Close,
                        }
                    }
                    (true, None) => return self.refuse(PARSE, "this node does not use TLS", cx),
                    (false, _) if takes_plain => Encryption::Accepted,
                    (false, _) => Encryption::Unwanted,
                };
                continue;
            }
            if let (Some(key), Some(private)) = (greeting.take_key(), &cx.private) {
                self.needs_key &= !private.has_key(&key);
            }
            if let Some(member) = greeting.destination() {
                if let Some(private) = cx.private.as_ref().filter(|_| !self.needs_key) {
                    private.relay(self.client.socket(), member);
                }
                return Next::Close;
            }
            let step = greeting.step(cx.limits.first_request);
            // A lost member learns of a recovery without a certificate, because its own may no longer be accepted.
            if step == Step::Request
                && let Some(identity) = greeting.leader_mark().and_then(&cx.recovery)
            {
                return self.refuse(NOT_AUTHORISED, &identity, cx);
            }
            let is_valid_request = !matches!(step, Step::More(_) | Step::Refused(_) | Step::Stranger);
            if self.manner == Encryption::Unwanted && is_valid_request {
                cx.count_handshake(Some(Reason::Plain));
                let message = format!(
                    "{NEEDS_TLS}: give the command --tls-secret, or the client a certificate (DQLITEPY_TLS_CERT and DQLITEPY_TLS_KEY)"
                );
                return self.refuse(NOT_AUTHORISED, &message, cx);
            }
            if is_valid_request {
                if let Some(private) = &cx.private
                    && self.needs_key
                    && self.client.session().is_none()
                {
                    let message = private.refusal();
                    if private.is_worth_logging(self.client.socket()) {
                        cx.tell_refused(&message);
                    }
                    return self.refuse(NOT_AUTHORISED, &message, cx);
                }
                let permitted = match self.client.rights() {
                    Ok(rights) => greeting
                        .check_rights(rights)
                        .and_then(|()| greeting.check(|header, body| cx.shared.hold.check(header, body)))
                        .and_then(|()| greeting.check(|header, body| cx.occupancy().check(header, body))),
                    Err(fault) => return self.fail(&fault, cx),
                };
                match permitted {
                    Err(_) if matches!(step, Step::Link { .. }) => {
                        cx.tell_refused("a certificate for clients was used for a raft connection");
                        return turn_away(cx);
                    }
                    Err(Refused { code, message }) => return self.refuse(code, &message, cx),
                    // The pools may have changed during the handshake.
                    Ok(()) if self.client.is_locked_out(cx.tls.as_deref()) => return turn_away(cx),
                    Ok(()) => {}
                }
            }
            match step {
                Step::More(lacking) => {
                    let buffer = greeting.buffer();
                    buffer.reserve_exact(lacking.min(GROWTH));
                    match self.client.read(buffer, lacking) {
                        Read::Some => {}
                        Read::Nothing => return Next::Wait,
                        Read::End => return Next::Close,
                        Read::Failed(fault) => return self.fail(&fault, cx),
                    }
                }
                // Clients take the refusal of some other requests for the sign of go-dqlite.
                Step::Request if cx.is_full() && greeting.asks_for_leader() => {
                    let Refused { code, message } = reserve::refusal(cx.most);
                    cx.tell_refused(&message);
                    return self.refuse(code, &message, cx);
                }
                Step::Request | Step::Join { .. } | Step::Refused(_) if cx.is_full() => return turn_away(cx),
                Step::Request => return self.hand_over(cx),
                Step::Link { id, address, cluster } if (cx.admit)(id, &address, cluster) => {
                    return self.hand_over(cx);
                }
                Step::Join { id, leader } => {
                    let mut answer = Vec::new();
                    match (cx.join)(id, &leader) {
                        Ok(()) => wire::encode_empty(&mut answer),
                        Err(refused) => wire::encode_failure(REFUSED, refused.message(), &mut answer),
                    }
                    return self.part(answer, cx);
                }
                Step::Metrics { format } => {
                    if self.client.watch(Interest::END, &cx.epoll).is_err() || !scrape::begin(self.id, format, cx) {
                        return turn_away(cx);
                    }
                    self.phase = Phase::Served { ended: false };
                    return Next::Wait;
                }
                Step::Link { .. } | Step::Stranger => return turn_away(cx),
                Step::Refused(Refused { code, message }) => return self.refuse(code, &message, cx),
            }
        }
        Next::Wait
    }

    fn refuse(&mut self, code: u64, message: &str, cx: &mut Context) -> Next {
        cx.count_refused();
        let mut failure = Vec::new();
        wire::encode_failure(code, message, &mut failure);
        self.part(failure, cx)
    }

    /// Ends a connection whose TLS handshake failed, leaving the client time to read the alert.
    fn fail(&mut self, fault: &Fault, cx: &mut Context) -> Next {
        cx.count_refused();
        cx.count_handshake(Some(fault.reason));
        cx.tell_refused(fault);
        self.part(Vec::new(), cx)
    }

    /// Hands the socket to the dqlite engine, which does all reading and writing from now on. The listener only watches for the
    /// client to close the connection.
    fn hand_over(&mut self, cx: &mut Context) -> Next {
        let rights = match self.client.rights() {
            Ok(rights) => rights,
            Err(fault) => return self.fail(&fault, cx),
        };
        let Phase::Greeting(greeting) = &mut self.phase else {
            return Next::Close;
        };
        let session = self.client.session().cloned();
        if let (Some(session), Some(tls)) = (&session, &cx.tls) {
            tls.note_client(&session.lock());
            cx.count_handshake(None);
        }
        let copy = match self.client.copy() {
            Ok(copy) if self.client.watch(Interest::END, &cx.epoll).is_ok() => copy,
            _ => return turn_away(cx),
        };
        let first = mem::take(greeting.buffer());
        let check = served::check(self.id, rights, cx);
        // Without an engine the connection is closed, which a client takes as a reason to look for another node.
        match (cx.engine)(copy, &first, check, session) {
            Ok(()) => {
                self.phase = Phase::Served { ended: false };
                self.is_counted = true;
                cx.served += 1;
                self.deadline = None;
                Next::Wait
            }
            Err(_) => Next::Close,
        }
    }

    /// Sends a final message and then closes the connection.
    pub(super) fn part(&mut self, last_words: Vec<u8>, cx: &mut Context) -> Next {
        self.phase = Phase::Flushing {
            last_words: self.client.seal(last_words),
            sent: 0,
        };
        self.set_deadline(cx.limits.drain, cx);
        self.flush(cx)
    }

    fn flush(&mut self, cx: &mut Context) -> Next {
        let Phase::Flushing { last_words, sent } = &mut self.phase else {
            return Next::Wait;
        };
        while let Some(rest) = last_words.get(*sent..).filter(|rest| !rest.is_empty()) {
            match self.client.write(rest) {
                Ok(0) => return self.watch(Interest::WRITE_LEVEL, cx),
                Ok(count) => *sent += count,
                Err(_) => return Next::Close,
            }
        }
        // Closed in our direction only: the client's end, which may have come already, is then the last thing.
        self.client.end_writes();
        self.phase = Phase::Lingering;
        self.set_deadline(cx.limits.linger, cx);
        self.watch(Interest::READ_LEVEL, cx)
    }

    fn watch(&self, interest: Interest, cx: &Context) -> Next {
        match self.client.watch(interest, &cx.epoll) {
            Ok(()) => Next::Wait,
            Err(_) => Next::Close,
        }
    }

    fn ignore(&self) -> Next {
        match self.client.read_plain(&mut Vec::with_capacity(GROWTH), GROWTH) {
            Read::Some | Read::Nothing => Next::Wait,
            Read::End | Read::Failed(_) => Next::Close,
        }
    }

    fn set_deadline(&mut self, after: Duration, cx: &mut Context) {
        let deadline = cx.now + after;
        self.deadline = Some(deadline);
        cx.wake_at(deadline);
    }
}

fn turn_away(cx: &Context) -> Next {
    cx.count_refused();
    Next::Close
}
