//! Receives and decodes a request's body within the limits.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dqlitepy_hrana_requests::{Pipeline, Refusal, Route, Shape, decode};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use crate::baton::Baton;
use crate::budget::{Budget, Reservation};
use crate::fault::{Fault, Result};
use crate::limits::{MESSAGE_BYTES, REQUEST};
use crate::token::Rights;

/// So many bytes are read in any case, because they contain the baton.
const START_BYTES: usize = 4096;
/// How long the refusal of a request that announces too many bytes waits for the baton.
const START_WAIT: Duration = Duration::from_secs(1);
/// A larger body is decoded on another thread, so that the other connections do not wait.
const QUICK_BYTES: usize = 32 << 10;

pub(super) struct Upload {
    body: Incoming,
    deadline: Instant,
    shape: Shape,
    /// The request's baton, as soon as it is known.
    pub(super) baton: Option<Baton>,
}

pub(super) struct Received {
    pub(super) json: Bytes,
    pub(super) pipeline: Pipeline,
    pub(super) room: Reservation,
}

impl Upload {
    pub(super) fn new(body: Incoming) -> Self {
        Self {
            body,
            deadline: Instant::now() + REQUEST,
            shape: Shape::default(),
            baton: None,
        }
    }

    pub(super) fn in_transaction(&self) -> bool {
        self.baton.as_ref().is_some_and(|it| it.in_transaction)
    }

    pub(super) async fn receive(&mut self, route: Route, rights: &Rights, budget: &Arc<Budget>) -> Result<Received> {
        let (json, room) = self.read(rights, budget).await?;
        let copy = json.clone();
        let pipeline = match json.len() <= QUICK_BYTES {
            true => decode(route, &copy),
            false => spawn_blocking(move || decode(route, &copy))
                .await
                .map_err(Fault::unavailable)?,
        };
        let pipeline = pipeline.map_err(refused)?;
        self.baton = pipeline
            .baton
            .as_ref()
            .map(|it| Baton::parse(it.as_bytes(), rights))
            .transpose()?;
        Ok(Received { json, pipeline, room })
    }

    async fn read(&mut self, rights: &Rights, budget: &Arc<Budget>) -> Result<(Bytes, Reservation)> {
        let announced = usize::try_from(self.body.size_hint().lower()).unwrap_or(usize::MAX);
        let start_by = check_size(announced).map_or_else(|_| Instant::now() + START_WAIT, |()| self.deadline);
        let mut json = Vec::new();
        while json.len() < START_BYTES {
            match self.next(start_by).await {
                Ok(Some(part)) => json.extend_from_slice(&part),
                Ok(None) => break,
                Err(fault) => return check_size(announced).and(Err(fault)),
            }
        }
        self.baton = Baton::at_start(&json, rights);
        let mut room = budget.reservation(self.in_transaction());
        loop {
            let bytes = announced.max(self.shape.bytes);
            check_size(bytes)?;
            // The decoded request exists first beside its JSON, and then beside the library's copy.
            room.grow_to(2 * bytes + self.shape.overhead().map_err(refused)?)?;
            json.reserve(bytes - json.len());
            match self.next(self.deadline).await? {
                Some(part) => json.extend_from_slice(&part),
                None => return Ok((json.into(), room)),
            }
        }
    }

    /// Discards the rest of the body, and returns the number of its requests.
    pub(super) async fn count_requests(&mut self) -> Result<usize> {
        while self.next(self.deadline).await?.is_some() {}
        Ok(self.shape.requests)
    }

    async fn next(&mut self, deadline: Instant) -> Result<Option<Bytes>> {
        if self.body.is_end_stream() {
            return Ok(None);
        }
        let frame = timeout_at(deadline, self.body.frame()).await;
        let frame = frame.map_err(|_| {
            Fault::new(
                "REQUEST_TIMEOUT",
                format!("the request did not arrive within {REQUEST:?}"),
            )
        })?;
        let frame = frame
            .transpose()
            .map_err(|error| refused(Refusal::Malformed(error.to_string())))?;
        let part = frame.map(|it| it.into_data().unwrap_or_default());
        Ok(part.inspect(|part| self.shape.add(part)))
    }
}

fn check_size(bytes: usize) -> Result<()> {
    if bytes > MESSAGE_BYTES {
        return Err(Fault::new(
            "REQUEST_TOO_LARGE",
            format!("the request exceeds {} MiB", MESSAGE_BYTES >> 20),
        ));
    }
    Ok(())
}

fn refused(refusal: Refusal) -> Fault {
    match refusal {
        Refusal::Malformed(reason) => Fault::new("PROTOCOL_ERROR", format!("the request is malformed: {reason}")),
        Refusal::BeyondLimit(excess) => Fault::new("LIMIT_EXCEEDED", format!("the request has {excess}")),
    }
}
