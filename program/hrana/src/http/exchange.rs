//! Takes an authorized request to its stream, on this member or another one.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use dqlitepy::Node;
use dqlitepy_hrana_requests::{self as requests, Route, STEPS};
use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{Request, StatusCode};
use tokio::task::spawn_blocking;

use super::body::{Received, Upload};
use super::forward::Forwarder;
use crate::answer::Answer;
use crate::baton::Baton;
use crate::budget::Budget;
use crate::fault::{Fault, Result};
use crate::limits::{BUFFER_BYTES, REQUEST};
use crate::streams::{self, Pool};
use crate::tls::Certificates;
use crate::token::Rights;

/// The parts of the server that need a running node.
pub(crate) struct Backend {
    pub(crate) pool: Arc<Pool>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) forwarder: Forwarder,
}

pub(super) struct Exchange<'a> {
    pub(super) backend: &'a Backend,
    pub(super) route: Route,
    pub(super) rights: Rights,
    pub(super) is_forwarded: bool,
    /// The remaining connections are reserved for open transactions.
    pub(super) is_crowded: bool,
}

impl Backend {
    pub(crate) fn new(
        node: &Arc<Node>,
        directory: &str,
        certificates: Arc<Certificates>,
        memory_limit: usize,
    ) -> dqlitepy::Result<Self> {
        let budget = Budget::new(BUFFER_BYTES.min(memory_limit / 8));
        let address = dqlitepy::directory_addresses(format!("{directory}/info.yaml"))?.concat();
        Ok(Self {
            pool: Arc::new(Pool::new(
                node,
                dqlitepy::generate_node_id(&address)?,
                Arc::clone(&budget),
                memory_limit,
            )),
            budget,
            forwarder: Forwarder::new(directory, certificates),
        })
    }
}

impl Exchange<'_> {
    pub(super) async fn answer(&self, request: Request<Incoming>) -> Result<(StatusCode, Bytes)> {
        let (head, body) = request.into_parts();
        let mut upload = Upload::new(body);
        let budget = &self.backend.budget;
        let outcome = match upload.receive(self.route, &self.rights, budget).await {
            Ok(received) => self.deliver(&head, received, &mut upload.baton).await,
            Err(fault) => Err(fault),
        };
        let fault = match outcome {
            Err(fault) if upload.in_transaction() && fault.code != Baton::invalid().code => fault,
            outcome => return outcome,
        };
        // After any status but 200, clients forget their transaction, and would commit its next statements without the first ones.
        let requests = upload.count_requests().await?.clamp(1, 2 * STEPS);
        let mut answer = Answer::new(self.route, budget.reservation(true));
        for _ in 0..if self.route == Route::Cursor { 1 } else { requests } {
            answer.error(&fault);
        }
        Ok((StatusCode::OK, answer.finish(upload.baton.as_ref())))
    }

    async fn deliver(
        &self,
        head: &Parts,
        received: Received,
        baton: &mut Option<Baton>,
    ) -> Result<(StatusCode, Bytes)> {
        let (backend, Received { json, pipeline, room }) = (self.backend, received);
        let closes = matches!(pipeline.requests.last(), Some(requests::Request::Close));
        let in_transaction = baton.as_ref().is_some_and(|it| it.in_transaction);
        if self.is_crowded && !in_transaction {
            return Err(Fault::new(
                "TOO_MANY_STREAMS",
                "the request did not run, because too many others are running or waiting",
            ));
        }
        let reservation = || backend.budget.reservation(in_transaction);
        let (forwarder, is_new) = (&backend.forwarder, baton.as_ref().is_none_or(|it| it.home.is_none()));
        // Without an answer from its home, the transaction must not continue.
        let elsewhere = baton
            .as_mut()
            .and_then(|it| it.home.take_if(|it| it.member != backend.pool.member));
        let members = match elsewhere {
            Some(_) if self.is_forwarded => return Ok((StatusCode::MISDIRECTED_REQUEST, Bytes::new())),
            Some(home) => vec![home.member],
            // A new transaction could outlast this member.
            None if is_new && !closes && !self.is_forwarded && backend.pool.is_stopping() => {
                forwarder.peers().reachable
            }
            None => Vec::new(),
        };
        for member in members {
            if let Some(answer) = forwarder
                .send(member, is_new, head, json.clone(), reservation())
                .await?
            {
                return Ok(answer);
            }
        }
        drop(json);
        let deadline = Instant::now() + REQUEST;
        let _delays_stop = (!closes).then(|| Arc::clone(&backend.pool.continuing));
        let (admission, turn) = backend
            .pool
            .admit(baton.as_ref(), &self.rights, &pipeline.requests, deadline)
            .await?;
        let mut answer = Answer::new(self.route, reservation());
        let (pool, rights, baton) = (Arc::clone(&backend.pool), self.rights.clone(), baton.clone());
        let guards_transactions = self.route == Route::Cursor || head.uri.path().starts_with("/v2/");
        let work = spawn_blocking(move || -> Result<_> {
            let mut stream = pool.open(admission, &rights, baton.as_ref())?;
            streams::run(
                &mut stream,
                pipeline.requests,
                &mut answer,
                deadline,
                guards_transactions,
            );
            drop(room);
            stream.may_hold_lock = !turn.only_reads;
            let (baton, stream) = pool.settle(stream)?;
            Ok((answer.finish(baton.as_ref()), stream, turn))
        });
        // If the client has gone, nobody awaits the stream. It is dropped then, which rolls its transaction back.
        let (answer, stream, _turn) = work.await.map_err(Fault::unknown)??;
        if let Some(stream) = stream {
            backend.pool.keep(stream);
        }
        Ok((StatusCode::OK, answer))
    }
}
