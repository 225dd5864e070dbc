//! Takes an authorized request to its stream, on this member or another one.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use dqlitepy::Node;
use dqlitepy_hrana_requests::{Route, STEPS};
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
use crate::limits::REQUEST;
use crate::streams::{self, Pool};
use crate::tls::Certificates;
use crate::token::Rights;

/// The parts of the server that need a running node.
pub(crate) struct Backend {
    pub(crate) pool: Arc<Pool>,
    pub(crate) budget: Arc<Budget>,
    forwarder: Forwarder,
}

pub(super) struct Exchange<'a> {
    /// None while the node starts.
    pub(super) backend: Option<&'a Backend>,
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
        buffer_bytes: usize,
    ) -> dqlitepy::Result<Self> {
        let budget = Budget::new(buffer_bytes);
        let address = dqlitepy::directory_addresses(format!("{directory}/info.yaml"))?.concat();
        Ok(Self {
            pool: Arc::new(Pool::new(
                node,
                dqlitepy::generate_node_id(&address)?,
                Arc::clone(&budget),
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
        let budget = self.backend.map_or_else(|| Budget::new(0), |it| Arc::clone(&it.budget));
        let outcome = match (self.backend, upload.receive(self.route, &self.rights, &budget).await) {
            (Some(backend), Ok(received)) => self.deliver(backend, &head, received, &mut upload.baton).await,
            (Some(_), Err(fault)) => Err(fault),
            (None, _) => {
                // The request may be a ROLLBACK, and the client's next transaction must not join the abandoned one.
                if let Some(baton) = &mut upload.baton {
                    baton.home = None;
                }
                Err(Fault::unavailable("the member is starting"))
            }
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
        backend: &Backend,
        head: &Parts,
        received: Received,
        baton: &mut Option<Baton>,
    ) -> Result<(StatusCode, Bytes)> {
        let Received { json, pipeline, room } = received;
        let in_transaction = baton.as_ref().is_some_and(|it| it.in_transaction);
        if self.is_crowded && !in_transaction {
            return Err(Fault::new(
                "TOO_MANY_STREAMS",
                "the request did not run, because too many others are running or waiting",
            ));
        }
        let reservation = || backend.budget.reservation(in_transaction);
        if let Some(baton) = baton.as_mut()
            && let Some(home) = baton.home.filter(|home| home.member != backend.pool.member)
        {
            if self.is_forwarded {
                return Ok((StatusCode::MISDIRECTED_REQUEST, Bytes::new()));
            }
            // Without an answer from there, the transaction must not continue.
            baton.home = None;
            if let Some(answer) = backend.forwarder.send(home.member, head, json, reservation()).await? {
                return Ok(answer);
            }
        } else {
            drop(json);
        }
        let deadline = Instant::now() + REQUEST;
        let admission = backend.pool.admit(baton.as_ref()).await?;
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
            let (baton, stream) = pool.settle(stream)?;
            Ok((answer.finish(baton.as_ref()), stream))
        });
        // If the client has gone, nobody awaits the stream. It is dropped then, which rolls its transaction back.
        let (answer, stream) = work.await.map_err(Fault::unknown)??;
        if let Some(stream) = stream {
            backend.pool.keep(stream);
        }
        Ok((StatusCode::OK, answer))
    }
}
