//! Sends requests to one node and receives its responses, in order.

mod ahead;
pub(super) mod cluster_id;
mod deferred;
mod flags;
mod flow;
mod greeting;
pub(super) mod interrupt;
pub(super) mod queries;
pub(super) mod recovery;
pub(super) mod shared_state;
pub(super) mod stall;
pub(super) mod successor;
#[cfg(test)]
mod tests;
mod transport;

use std::io;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

pub use dqlitepy_session_rules::broken::Broken;

use crate::limits;
use crate::memory;
use crate::metrics::{Count, Metrics};
use crate::net::{Cause, Stream, Waker, was_refused};
use crate::wire::{ConnectionReport, HEADER_LEN, Header, Malformed, Request, Response, VERSION, When, WorkerTerms};
use successor::{FindSuccessor, Leader, Probe};

/// The initial size of a connection's receive buffer, in bytes. A buffer that has grown beyond `KEPT` shrinks back to this size.
const BUFFER: usize = 64 << 10;
const KEPT: usize = 1 << 20;
/// The maximum size in bytes of a message body that `take_body` copies. A larger body is handed over by moving the whole buffer.
/// A typical batch of rows (about 64 KiB) is below the limit.
const COPIED: usize = 128 << 10;

const WOKEN: &str = "the call was ended by another thread";

/// A connection to one node. It must not be used after a call has returned [`Broken`].
pub struct Conn {
    stream: Stream,
    /// The metrics that count this connection's traffic, if any.
    metrics: Option<Arc<Metrics>>,
    /// Encoded requests that are not sent yet. The protocol version is sent together with the first one.
    out: Vec<u8>,
    buffer: Vec<u8>,
    /// The part of `buffer` that was received and not consumed.
    filled: Range<usize>,
    /// The position of the last message's body in `buffer`.
    last: Range<usize>,
    leader: Option<Leader>,
    /// The size of the largest response that is accepted, in bytes.
    most: u64,
    /// The number of requests queued in `out`.
    requests_queued: u64,
    /// The number of requests fully or partly sent since OPEN.
    requests_sent: u64,
    /// The Raft log index from the node's latest `Response::Version`, or 0 if there was none. Set by `note_version`.
    version: u64,
    watch: shared_state::Watch,
    /// The cached id of the node's cluster, or None until the node has been asked.
    cluster: Option<u64>,
    /// Whether the node runs this library, and not go-dqlite. Set by `read_profile`.
    pub is_ours: bool,
    pub worker_terms: Option<WorkerTerms>,
    reports_changes: bool,
    /// Whether the answer to an INTERRUPT has yet to be read, and discarded.
    awaits_empty: bool,
    /// Whether the last message was an error which says that the transaction is still open. [protocol 2]
    pub has_kept_transaction: bool,
    /// The size of the report at the end of the last message, or 0.
    report_len: usize,
    /// The newest report of the connection's state, until the session takes it. [protocol 5.19]
    pub report: Option<ConnectionReport>,
    /// Whether the node has sent any report. Such a node can also restore the reported values.
    pub has_reported: bool,
    next_flags: u8,
    /// Whether the leader can answer instead. A call then gives up early enough to ask it.
    pub(crate) has_fallback: bool,
    /// Whether the last request runs a statement, whose silence is no sign of a fault.
    runs_statement: bool,
    /// Whether a call stopped waiting because another node leads, while this connection was still open.
    pub is_abandoned: bool,
    is_distant: OnceLock<bool>,
    early: Vec<greeting::EarlyAnswer>,
    /// The type and size of the request that `send_ahead` has sent.
    ahead: Option<(u8, usize)>,
    deferred: deferred::Deferred,
}

/// An owned message body, moved out of the connection's buffer.
#[derive(Default)]
pub struct Body {
    bytes: Vec<u8>,
    start: usize,
}

impl From<Vec<u8>> for Body {
    fn from(bytes: Vec<u8>) -> Self {
        Self { bytes, start: 0 }
    }
}

impl Body {
    #[inline]
    pub fn as_slice(&self) -> &[u8] {
        &self.bytes[self.start..]
    }
}

/// A response that is read in pieces, because it may be too large to hold in memory.
pub struct Incoming<'a> {
    conn: &'a mut Conn,
    header: Header,
    left: u64,
}

impl Incoming<'_> {
    pub fn header(&self) -> Header {
        self.header
    }

    /// Returns the next bytes of the body, or an empty slice at its end.
    pub fn piece(&mut self, deadline: Instant) -> Result<&[u8], Broken> {
        if self.left == 0 {
            return Ok(&[]);
        }
        self.conn.make_room();
        self.conn.fill(1, deadline)?;
        let there = &mut self.conn.filled;
        let size = usize::try_from(self.left).map_or(there.len(), |left| there.len().min(left));
        let start = there.start;
        there.start += size;
        self.left -= size as u64;
        Ok(&self.conn.buffer[start..start + size])
    }
}

impl Conn {
    pub fn new(stream: Stream) -> Self {
        Self {
            stream,
            metrics: None,
            out: VERSION.to_le_bytes().to_vec(),
            buffer: Vec::new(),
            filled: 0..0,
            last: 0..0,
            leader: None,
            most: limits::RESPONSE,
            requests_queued: 0,
            requests_sent: 0,
            version: 0,
            watch: shared_state::Watch::default(),
            cluster: None,
            is_ours: false,
            worker_terms: None,
            reports_changes: false,
            awaits_empty: false,
            has_kept_transaction: false,
            report_len: 0,
            report: None,
            has_reported: false,
            next_flags: 0,
            has_fallback: false,
            runs_statement: false,
            is_abandoned: false,
            is_distant: OnceLock::new(),
            early: Vec::new(),
            ahead: None,
            deferred: deferred::Deferred::default(),
        }
    }

    /// Makes calls that wait for a response fail once another node has replaced the leader at `address`. The other nodes must be
    /// asked about this, because a leader that is unreachable or suspended cannot report that it has lost the leadership.
    pub fn ends_with_lead_of(&mut self, address: &str, finder: &Arc<impl FindSuccessor + 'static>) {
        self.leader = Some(Leader {
            address: address.to_owned(),
            term: None,
            finder: finder.clone(),
        });
    }

    /// Records that leader's term, so that a leader of an earlier term is not taken for its successor.
    pub fn note_term(&mut self, term: Option<u64>) {
        if let Some(leader) = &mut self.leader {
            leader.term = term;
        }
    }

    /// Creates a connection that counts itself and its traffic in `metrics`.
    pub fn counted(stream: Stream, metrics: Arc<Metrics>) -> Self {
        metrics.add(Count::Connections, 1);
        Self {
            metrics: Some(metrics),
            ..Self::new(stream)
        }
    }

    fn count(&self, what: Count, bytes: usize) {
        if let Some(metrics) = &self.metrics {
            metrics.add(what, bytes as u64);
        }
    }

    /// Returns a handle with which another thread can wake a call that waits on this connection.
    pub fn waker(&self) -> Waker {
        self.stream.waker()
    }

    /// Sets the size of the largest response that is accepted.
    #[inline]
    pub fn take_at_most(&mut self, bytes: u64) {
        self.most = bytes.min(limits::RESPONSE);
    }

    /// Sends a request and waits for its response.
    #[inline]
    pub fn call(&mut self, request: &Request<'_>, deadline: Instant) -> Result<Response<'_>, Broken> {
        self.send(request, deadline)?;
        self.answer(request.name(), deadline)
    }

    /// Returns the body of the last response received.
    pub(super) fn last_body(&self) -> &[u8] {
        self.buffer.get(self.last.clone()).unwrap_or_default()
    }

    /// Queues a request for the next `flush`. The caller must read the response to every queued request. After an error, all
    /// queued requests are dropped.
    pub fn queue(&mut self, request: &Request<'_>, when: When) -> Result<(), Broken> {
        if self.has_request_ahead() {
            return Err(ahead::out_of_order(request));
        }
        self.make_room_for(request)?;
        request.encode_when(when, &mut self.out);
        self.put_flags();
        self.requests_queued += 1;
        Ok(())
    }

    /// Like `call`, but the node runs the request only if the condition `when` holds.
    pub fn call_when(&mut self, request: &Request<'_>, when: When, deadline: Instant) -> Result<Response<'_>, Broken> {
        if self.has_request_ahead() {
            self.catch_up(request)?;
        } else {
            self.queue(request, when)?;
            self.flush(request.name(), deadline)?;
        }
        self.answer(request.name(), deadline)
    }

    fn make_room_for(&mut self, request: &Request<'_>) -> Result<(), Broken> {
        self.runs_statement = matches!(request, Request::Query { .. } | Request::QuerySql { .. });
        let room = request.room();
        let size = room + self.deferred.encoded.len();
        // Refuse an oversized request here. The node would close the connection, and the caller would then retry in vain.
        let refusal = if room as u64 > limits::REQUEST_AT_PORT && !self.stream.has_shortcut() {
            too_long(room)
        } else if self.out.try_reserve(size).is_err() {
            no_memory(false, size, request.name())
        } else {
            return Ok(());
        };
        self.keep_unsent_reset();
        self.drop_queued();
        Err(refusal)
    }

    fn drop_queued(&mut self) {
        self.out.clear();
        self.requests_queued = 0;
    }

    fn note_sent(&mut self) {
        self.count(Count::BytesSent, self.out.len());
        self.requests_sent += self.requests_queued;
        self.drop_queued();
    }

    /// Returns the number of requests sent since OPEN, which is also the sequence number of the last one.
    #[inline]
    pub fn requests_sent(&self) -> u64 {
        self.requests_sent
    }

    /// Records the Raft log index from the node's latest `Response::Version`. `unchanged_version` later compares it with the
    /// node's current index.
    #[inline]
    pub fn note_version(&mut self, index: u64) {
        self.version = index;
    }

    /// Returns the number of queued bytes.
    #[inline]
    pub fn queued(&self) -> usize {
        self.out.len()
    }

    /// Receives the response to the oldest unanswered request.
    pub fn answer(&mut self, name: &str, deadline: Instant) -> Result<Response<'_>, Broken> {
        let (header, body) = self.receive(deadline)?;
        Response::decode(header, &self.buffer[body]).map_err(|fault| garbled(name, &fault))
    }

    /// Like `call`, but for QUERY and QUERY_SQL requests, whose failure responses are encoded differently.
    #[inline]
    pub fn query(&mut self, request: &Request<'_>, deadline: Instant) -> Result<Response<'_>, Broken> {
        self.send(request, deadline)?;
        self.next_part(deadline)
    }

    /// Receives the next part of a result whose previous part announced more rows.
    pub fn next_part(&mut self, deadline: Instant) -> Result<Response<'_>, Broken> {
        let (header, body) = self.receive(deadline)?;
        Response::decode_query(header, &self.buffer[body]).map_err(|fault| garbled("a query", &fault))
    }

    /// Sends a request and waits for the header of its response. The caller must then read the whole body.
    pub fn begin(&mut self, request: &Request<'_>, deadline: Instant) -> Result<Incoming<'_>, Broken> {
        self.send(request, deadline)?;
        let header = self.header(deadline)?;
        self.filled.start += HEADER_LEN;
        Ok(Incoming {
            conn: self,
            header,
            left: header.body_len(),
        })
    }

    /// Moves the last message's body into `into`. A small body is copied; for a large one the whole buffer is moved.
    pub fn take_body(&mut self, into: &mut Body) -> Result<(), Broken> {
        let last = std::mem::take(&mut self.last);
        if last.len() <= COPIED {
            into.bytes.clear();
            into.bytes.shrink_to(COPIED);
            into.bytes.extend_from_slice(&self.buffer[last]);
            into.start = 0;
            return Ok(());
        }
        let rest = &self.buffer[self.filled.clone()];
        let copied = memory::copy(rest, "what came behind the rows");
        let rest = copied.map_err(|_| no_memory(true, self.filled.len(), "what came behind the rows"))?;
        into.bytes = std::mem::take(&mut self.buffer);
        into.bytes.truncate(last.end);
        into.start = last.start;
        self.filled = 0..rest.len();
        self.buffer = rest.into_vec();
        Ok(())
    }

    /// Sends a request without waiting. The caller must read the response.
    pub fn send(&mut self, request: &Request<'_>, deadline: Instant) -> Result<(), Broken> {
        if self.has_request_ahead() {
            return self.catch_up(request);
        }
        if self.was_sent_early(request) {
            return Ok(());
        }
        self.make_room_for(request)?;
        request.encode(&mut self.out);
        self.put_flags();
        self.requests_queued += 1;
        if self.took_shortcut() {
            return Ok(());
        }
        self.flush(request.name(), deadline)
    }

    /// Tries to pass the queued request directly to a node in this process, bypassing the socket. Returns true if the node has
    /// accepted the request. The response is then often in the buffer already.
    fn took_shortcut(&mut self) -> bool {
        if !self.stream.has_shortcut() || !self.filled.is_empty() || self.out.len() > BUFFER {
            return false;
        }
        self.make_room();
        if self.buffer.is_empty() {
            if self.buffer.try_reserve_exact(BUFFER).is_err() {
                return false;
            }
            self.buffer.resize(BUFFER, 0);
        }
        let Some(came) = self.stream.ask(&self.out, &mut self.buffer) else {
            return false;
        };
        self.filled = 0..came;
        self.count(Count::BytesReceived, came);
        self.note_sent();
        if self.stream.is_woken() {
            self.discard_failure();
        }
        true
    }

    /// Discards the response in the receive buffer if it is a FAILURE. Call it after an interrupt. The next read then fails with
    /// `Cause::Woken`, as it would on a socket. Otherwise it would return SQLite's error for an interrupted statement.
    fn discard_failure(&mut self) {
        let header = self.buffer[self.filled.clone()].first_chunk().map(Header::parse);
        if header.is_some_and(Header::is_failure) {
            self.filled = 0..0;
        }
    }

    /// Sends the queued requests. All earlier requests must have been answered.
    pub fn flush(&mut self, name: &str, deadline: Instant) -> Result<(), Broken> {
        if self.awaits_empty && (!self.filled.is_empty() || self.stream.speaks() == Some(true)) {
            self.skip_empty(deadline)
                .inspect_err(|_| self.drop_queued())
                .map_err(|broken| Broken { sent: false, ..broken })?;
        }
        self.check_silent()?;
        if self.has_deferred() {
            self.queue_deferred();
        }
        self.write_queued(name, deadline)
    }

    /// Like `flush`, but passes the requests directly to a node in this process for as long as that node answers at once. Each
    /// request but the last must have an answer of one message.
    pub fn flush_directly(&mut self, name: &str, deadline: Instant) -> Result<(), Broken> {
        if !self.stream.has_shortcut() || !self.filled.is_empty() {
            return self.flush(name, deadline);
        }
        self.make_room();
        let mut passed = 0;
        while let Some(header) = self.out[passed..].first_chunk().map(Header::parse)
            && let Some(request) = self.out[passed..].get(..HEADER_LEN + header.body_len() as usize)
            && let Some(came) = self.stream.ask(request, &mut self.buffer[self.filled.end..])
        {
            passed += request.len();
            // After an interrupt the read fails, as in `discard_failure`. A later answer must not overtake one on the socket.
            if came == 0 || self.stream.is_woken() {
                break;
            }
            self.filled.end += came;
        }
        if passed == 0 {
            return self.flush(name, deadline);
        }
        self.count(Count::BytesReceived, self.filled.len());
        self.count(Count::BytesSent, passed);
        self.out.drain(..passed);
        if self.out.is_empty() {
            self.note_sent();
            return Ok(());
        }
        self.write_queued(name, deadline)
            .map_err(|broken| Broken { sent: true, ..broken })
    }

    fn write_queued(&mut self, name: &str, deadline: Instant) -> Result<(), Broken> {
        // A request that exceeds the socket's buffer waits here if the leader has vanished.
        let mut probe = Probe::default();
        let mut check = || match self.leader.as_ref().and_then(|it| probe.poll(it, deadline)) {
            Some(other) => Err(io::Error::new(io::ErrorKind::NotConnected, replaced_by(&other))),
            None => Ok(()),
        };
        let sent = self.stream.write_checking(&self.out, deadline, &mut check);
        self.note_sent();
        if self.out.capacity() > KEPT {
            self.out.shrink_to(BUFFER);
        }
        sent.map_err(|error| Broken {
            sent: !was_refused(&error),
            cause: Cause::of(&error),
            reason: format!("sending {name}: {error}"),
        })
    }

    /// Fails and drops the queued requests if the node has closed the connection or has sent unrequested data.
    fn check_silent(&mut self) -> Result<(), Broken> {
        // Seen before a byte was written, it is certain that the request did not run. What nobody has asked for, the last words
        // of a node that ends the connection for one, would be read as its answer.
        let spoke = match self.stream.was_just_heard() {
            _ if !self.filled.is_empty() => Some(true),
            true => None,
            false => self
                .stream
                .speaks()
                .filter(|has_data| !(*has_data && self.awaits_empty)),
        };
        let (cause, reason) = match spoke {
            None => return Ok(()),
            // A socket that another thread has shut looks like one that the node has closed.
            Some(_) if self.stream.is_woken() => (Cause::Woken, WOKEN),
            Some(true) => (Cause::Other, "the node says what nobody has asked for"),
            Some(false) => (Cause::Closed, "the node has closed the connection"),
        };
        self.drop_queued();
        Err(Broken {
            sent: false,
            cause,
            reason: self.stream.refusal().unwrap_or_else(|| reason.to_owned()),
        })
    }

    /// Receives the next message. Returns its header and the position of its body in the buffer, both without a report.
    fn receive(&mut self, deadline: Instant) -> Result<(Header, Range<usize>), Broken> {
        let mut header = self.header(deadline)?;
        let length = usize::try_from(header.body_len()).unwrap_or(usize::MAX);
        if header.body_len().saturating_sub(self.report_len as u64) > self.most {
            let reason = match (&header.words.to_le_bytes(), header.kind) {
                (b"HTTP", b'/') => "this port answers with HTTP; use the port of the node's own address".to_owned(),
                _ => format!(
                    "the node announced a response of {length} bytes, more than the {} to be taken",
                    self.most
                ),
            };
            return Err(Broken {
                sent: true,
                cause: Cause::TooLong,
                reason,
            });
        }
        self.fill(HEADER_LEN + length, deadline)?;
        let mut body = self.filled.start + HEADER_LEN..self.filled.start + HEADER_LEN + length;
        self.filled.start = body.end;
        if self.report_len != 0
            && let Some(report) = self.buffer[body.clone()].last_chunk()
        {
            (self.report, self.has_reported) = (Some(ConnectionReport::parse(report)), true);
            body.end -= ConnectionReport::LEN;
            header.words -= (ConnectionReport::LEN / 8) as u32;
        }
        self.last = body.clone();
        Ok((header, body))
    }

    /// Receives the header of the next message without consuming it.
    fn header(&mut self, deadline: Instant) -> Result<Header, Broken> {
        if self.awaits_empty {
            self.skip_empty(deadline)?;
        }
        if self.deferred.unanswered != 0 {
            self.receive_deferred(deadline)?;
        }
        self.make_room();
        self.fill(HEADER_LEN, deadline)?;
        let mut bytes = [0; HEADER_LEN];
        bytes.copy_from_slice(&self.buffer[self.filled.start..self.filled.start + HEADER_LEN]);
        self.has_kept_transaction = Header::keeps_transaction(&bytes);
        self.report_len = if ConnectionReport::follows(&bytes) {
            ConnectionReport::LEN
        } else {
            0
        };
        Ok(Header::parse(&bytes))
    }

    fn make_room(&mut self) {
        if self.filled.is_empty() {
            self.filled = 0..0;
            if self.buffer.len() > KEPT {
                self.buffer.truncate(BUFFER);
                self.buffer.shrink_to_fit();
            }
        }
    }

    /// Receives until `needed` bytes are buffered. The buffer grows step by step as data arrives, so that a false length in a
    /// message header cannot cause a huge allocation.
    fn fill(&mut self, needed: usize, deadline: Instant) -> Result<(), Broken> {
        while self.filled.len() < needed {
            if self.buffer.len() - self.filled.start < needed && self.filled.start > 0 {
                self.buffer.copy_within(self.filled.clone(), 0);
                self.filled = 0..self.filled.len();
            }
            if self.filled.end == self.buffer.len() {
                let larger = (self.buffer.len() * 2).clamp(BUFFER, needed.max(BUFFER));
                let room = self.buffer.try_reserve_exact(larger - self.buffer.len());
                room.map_err(|_| no_memory(true, larger, "the answer"))?;
                self.buffer.resize(larger, 0);
            }
            let came = self.read(deadline)?;
            self.filled.end += came;
            self.count(Count::BytesReceived, came);
        }
        Ok(())
    }

    /// Waits for data and reads what is available. While waiting, periodically checks whether the leader was replaced.
    fn read(&mut self, deadline: Instant) -> Result<usize, Broken> {
        let deadline = if self.has_fallback && !self.runs_statement {
            before_fallback(deadline)
        } else {
            deadline
        };
        let mut probe = Probe::default();
        loop {
            let slice = match self.leader {
                Some(_) => deadline.min(Instant::now() + probe.pause()),
                None => deadline,
            };
            let error = match self.stream.read_some(&mut self.buffer[self.filled.end..], slice) {
                Ok(count) => return Ok(count),
                Err(error) => error,
            };
            let cause = Cause::of(&error);
            let broken = |cause, reason| Broken {
                sent: !was_refused(&error),
                cause,
                reason,
            };
            return Err(match cause {
                Cause::TimedOut if slice < deadline => {
                    match self.leader.as_ref().and_then(|it| probe.poll(it, deadline)) {
                        Some(other) => {
                            self.is_abandoned = true;
                            broken(Cause::Closed, replaced_by(&other))
                        }
                        None => continue,
                    }
                }
                Cause::TimedOut => broken(cause, "no answer before the deadline".to_owned()),
                Cause::Closed => broken(cause, "the node closed the connection".to_owned()),
                Cause::Woken => broken(cause, WOKEN.to_owned()),
                Cause::TooLong | Cause::NoMemory | Cause::Other => broken(cause, format!("receiving: {error}")),
            });
        }
    }
}

/// Returns how long to wait for a node when another one could answer by `deadline`.
pub(super) fn before_fallback(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + limits::PROBE.min(deadline.saturating_duration_since(now) / 2)
}

fn replaced_by(successor: &str) -> String {
    format!("the node leads no more, {successor} does")
}

fn garbled(request: &str, fault: &Malformed) -> Broken {
    Broken {
        sent: true,
        cause: Cause::Other,
        reason: format!("the answer to {request} makes no sense: {fault}"),
    }
}

#[cold]
fn too_long(bytes: usize) -> Broken {
    Broken {
        sent: false,
        cause: Cause::TooLong,
        reason: format!(
            "the statement and its parameters have {bytes} bytes, and a node's port takes {} at most",
            limits::REQUEST_AT_PORT
        ),
    }
}

/// Returns the error for a failed allocation. Running out of memory must not abort the host process.
fn no_memory(sent: bool, bytes: usize, what: &str) -> Broken {
    Broken {
        sent,
        cause: Cause::NoMemory,
        reason: memory::none_for(bytes, what).message().to_owned(),
    }
}
