//! Asks a node for its profile. On a connection to another host, the same round trip also lists the members and opens the database.

use std::time::{Duration, Instant};

use dqlitepy_os::time_zone;

use super::cluster_id::Identity;
use super::{Broken, Conn, garbled};
use crate::wire::{HEADER_LEN, Profile, Request, Response, Setup, When, has_host_mark, zone};

const NOT_LEADER: u64 = 10250;

/// An answer that has arrived before its caller asks for it.
pub(super) struct EarlyAnswer {
    /// The type of its request.
    kind: u8,
    message: Vec<u8>,
}

impl Conn {
    /// Returns true if the node is on another host, so that round trips cost more than requests.
    pub fn is_distant(&self) -> bool {
        *self.is_distant.get_or_init(|| !self.stream.is_within_host())
    }

    /// Returns the network's shortest round trip to the node, or to a proxy before it. Sends no request.
    pub fn round_trip(&self) -> Duration {
        self.stream.round_trip()
    }

    /// Returns true if the node knows `When::AfterSuccess`, and is not in this process, where single requests are faster.
    pub fn gains_from_chains(&self) -> bool {
        self.is_ours && !self.stream.has_shortcut()
    }

    /// Sends the first requests of a session at once. The next call of each type gets the stored answer.
    pub(crate) fn greet_and_open(&mut self, open: &Request<'_>, deadline: Instant) -> Result<(), Broken> {
        let requests = [Request::Leader, Request::Cluster { format: 1 }, *open];
        self.queue_marked(Profile::encode_request)?;
        self.queue(&requests[1], When::Always)?;
        self.queue_open(open)?;
        self.flush(Request::Leader.name(), deadline)?;
        for request in requests {
            let (header, body) = self.receive(deadline)?;
            let is_first = request == Request::Leader;
            // A follower refuses OPEN, and may lead by the time that the session asks. After a listener's refusal, as of a full
            // node, the connection is closed, and the session could not ask for the reason again.
            let answer = Response::decode(header, &self.buffer[body.clone()]);
            let is_final =
                matches!(answer, Ok(Response::Failure { code: NOT_LEADER, message }) if message != b"not leader");
            if is_first || is_final || !header.is_failure() {
                // Keep the answer's report too, because the header announces it.
                let whole = body.start - HEADER_LEN..self.filled.start;
                let (kind, message) = (request.kind(), self.buffer[whole].to_vec());
                self.early.push(EarlyAnswer { kind, message });
            }
            // A node that turns the connection away answers once.
            if is_first && header.is_failure() {
                break;
            }
        }
        self.requests_sent = 0;
        Ok(())
    }

    /// If `request` was sent in advance, makes its answer the next one and returns true.
    pub(super) fn was_sent_early(&mut self, request: &Request<'_>) -> bool {
        let found = self.early.iter().position(|it| it.kind == request.kind());
        let Some(at) = found.filter(|_| self.filled.is_empty()) else {
            return false;
        };
        let message = self.early.swap_remove(at).message;
        self.buffer.resize(self.buffer.len().max(message.len()), 0);
        self.filled = 0..message.len();
        self.buffer[..message.len()].copy_from_slice(&message);
        true
    }

    /// Calls OPEN. Both sides number the requests after it from 1.
    pub fn open(&mut self, request: &Request<'_>, deadline: Instant) -> Result<Response<'_>, Broken> {
        if !self.was_sent_early(request) {
            self.queue_open(request)?;
            if !self.took_shortcut() {
                self.flush(request.name(), deadline)?;
            }
            self.requests_sent = 0;
        }
        self.early.clear();
        self.answer(request.name(), deadline)
    }

    /// A client that names a node on its host adds its time zone, because it reads there but writes on the leader's host.
    fn queue_open(&mut self, open: &Request<'_>) -> Result<(), Broken> {
        let start = self.out.len();
        self.queue(open, When::Always)?;
        if matches!(open, Request::Open { vfs, .. } if has_host_mark(vfs)) {
            zone::append(time_zone::encoded(), start, &mut self.out);
        }
        Ok(())
    }

    fn queue_marked(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> Result<(), Broken> {
        self.make_room_for(&Request::Leader)?;
        encode(&mut self.out);
        self.requests_queued += 1;
        Ok(())
    }

    /// Sends a LEADER request that also asks for the node's `Profile`. Call `read_profile` next.
    pub(crate) fn ask_for_profile(&mut self, deadline: Instant) -> Result<Response<'_>, Broken> {
        match self.was_sent_early(&Request::Leader) {
            true => self.answer(Request::Leader.name(), deadline),
            false => self.call_marked(Profile::encode_request, deadline),
        }
    }

    /// Sends the LEADER request that `encode` writes.
    pub(super) fn call_marked(
        &mut self,
        encode: impl FnOnce(&mut Vec<u8>),
        deadline: Instant,
    ) -> Result<Response<'_>, Broken> {
        let name = Request::Leader.name();
        self.queue_marked(encode)?;
        if !self.took_shortcut() {
            self.flush(name, deadline)?;
        }
        self.answer(name, deadline)
    }

    /// With `writes`, the node also tests its disk.
    pub(crate) fn ask_for_note(
        &mut self,
        writes: bool,
        deadline: Instant,
    ) -> Result<(Option<String>, Option<Setup>), Broken> {
        let encode: fn(&mut Vec<u8>) = if writes {
            Profile::encode_check_request
        } else {
            Profile::encode_note_request
        };
        self.call_marked(encode, deadline)?;
        Profile::decode_note(self.last_body()).map_err(|fault| garbled("LEADER", &fault))
    }

    /// Decodes the profile in the last answer, and notes the node's cluster and whether it runs this library.
    pub(crate) fn read_profile(&mut self) -> Result<Option<Profile>, Broken> {
        let profile = Profile::decode(self.last_body()).map_err(|fault| garbled("LEADER", &fault))?;
        self.is_ours = profile.is_some();
        self.worker_terms = profile.as_ref().and_then(|it| it.worker_terms);
        self.reports_changes = profile.as_ref().is_some_and(|it| it.reports_changes);
        let identity = profile.as_ref().and_then(|profile| Identity::parse(&profile.identity));
        self.cluster = Some(identity.map_or(0, |it| it.id.short()));
        Ok(profile)
    }

    /// Returns true if the node serves CHANGES and FOOTPRINT. Asks for its profile, unless that has been read.
    pub fn reports_changes(&mut self, deadline: Instant) -> Result<bool, Broken> {
        self.cluster(0, deadline).map(|_| self.reports_changes)
    }

    /// Returns the 64-bit id (`ClusterId::short`) of the node's cluster, or 0 if the node knows none. The answer is cached. A
    /// cached 0 may be outdated, because a node learns the id only some time after it starts. The node is therefore asked again
    /// if the cached value is 0 and the caller expects an id (`expected` is not 0).
    pub fn cluster(&mut self, expected: u64, deadline: Instant) -> Result<u64, Broken> {
        if self.cluster.is_none_or(|cluster| cluster == 0 && expected != 0) {
            self.ask_for_profile(deadline)?;
            self.read_profile()?;
        }
        Ok(self.cluster.unwrap_or(0))
    }
}
