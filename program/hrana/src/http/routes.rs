//! Checks a request's origin, path and token, before its body is read.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use dqlitepy_hrana_requests::Route;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{ALLOW, AUTHORIZATION, CONNECTION, CONTENT_TYPE, HeaderValue, ORIGIN, WWW_AUTHENTICATE};
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use serde_json::json;

use super::connections::Connections;
use super::exchange::{Backend, Exchange};
use crate::fault::{Fault, Result};
use crate::metrics;
use crate::tls::Certificates;
use crate::token::{Rights, Verifier};

const PROBES: [&str; 3] = ["/v2", "/v3", "/health"];

/// The state that all connections share.
pub(crate) struct Front {
    pub(crate) verifier: Verifier,
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) connections: Arc<Connections>,
    pub(crate) backend: Backend,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Peer {
    Client,
    /// A client that speaks plain HTTP to a port with HTTPS.
    LacksTls,
    Member,
}

impl Front {
    pub(super) async fn respond(&self, request: Request<Incoming>, peer: Peer) -> Response<Full<Bytes>> {
        let (began, is_post) = (Instant::now(), request.method() == Method::POST);
        let allowed = if PROBES.contains(&request.uri().path()) {
            "GET, HEAD"
        } else {
            "POST"
        };
        let (status, body) = self.route(request, peer).await.unwrap_or_else(|fault| {
            // Some clients show `message`, and others `error`.
            let body = json!({"message": fault.message, "error": fault.message, "code": fault.code});
            (fault.status(), format!("{body}\n").into())
        });
        if is_post && peer != Peer::Member {
            metrics::count_request(status.as_u16(), began.elapsed());
        }
        let mut response = Response::new(Full::new(body));
        *response.status_mut() = status;
        let mut set = |name, value| response.headers_mut().insert(name, HeaderValue::from_static(value));
        set(CONTENT_TYPE, "application/json");
        if status == StatusCode::UNAUTHORIZED {
            set(WWW_AUTHENTICATE, "Bearer");
        }
        if status == StatusCode::METHOD_NOT_ALLOWED {
            set(ALLOW, allowed);
        }
        // Only members and clients with a token keep their connection.
        if status != StatusCode::OK || !(is_post || peer == Peer::Member) || self.backend.pool.is_stopping() {
            set(CONNECTION, "close");
        }
        response
    }

    async fn route(&self, request: Request<Incoming>, peer: Peer) -> Result<(StatusCode, Bytes)> {
        if peer == Peer::LacksTls {
            return Err(Fault::new("PROTOCOL_ERROR", "this port needs https://"));
        }
        if request.headers().contains_key(ORIGIN) {
            return Err(Fault::new(
                "FORBIDDEN",
                "web pages may not send SQL; call this server from your backend",
            ));
        }
        let route = match request.uri().path() {
            "/v2/pipeline" | "/v3/pipeline" => Route::Pipeline,
            "/v3/cursor" => Route::Cursor,
            path if PROBES.contains(&path) && ![Method::GET, Method::HEAD].contains(request.method()) => {
                return Err(Fault::new("METHOD_NOT_ALLOWED", "this path needs GET"));
            }
            "/health" if self.backend.pool.is_stopping() => {
                return Err(Fault::new("UNAVAILABLE", "the member is stopping"));
            }
            path if PROBES.contains(&path) => return Ok((StatusCode::OK, "{}\n".into())),
            _ => {
                let message = "send SQL to /v3/pipeline. Give a client an http:// or https:// URL without a path: the token names the database";
                return Err(Fault::new("NOT_FOUND", message));
            }
        };
        if request.method() != Method::POST {
            return Err(Fault::new("METHOD_NOT_ALLOWED", "this path needs POST"));
        }
        let exchange = Exchange {
            backend: &self.backend,
            route,
            rights: self.rights(request.headers())?,
            is_forwarded: peer == Peer::Member,
            is_crowded: self.connections.is_crowded(),
        };
        self.connections.during(exchange.answer(request)).await
    }

    fn rights(&self, headers: &HeaderMap) -> Result<Rights> {
        let rights = match headers
            .get(AUTHORIZATION)
            .and_then(|it| it.to_str().ok()?.split_once(' '))
        {
            Some((scheme, token)) if scheme.eq_ignore_ascii_case("Bearer") => self.verifier.rights(token.trim()),
            _ => Err("the header `Authorization: Bearer TOKEN` is missing; `dqlitepy token` prints a token"),
        };
        rights.map_err(|reason| Fault::new("UNAUTHORIZED", reason))
    }
}
