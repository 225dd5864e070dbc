//! Sends a request to the member that has its stream, with the members' mutual TLS.
//!
//! A baton names only a member's number. The address comes from the cluster, so a client cannot direct a request elsewhere.

use std::collections::HashMap;
use std::error::Error;
use std::fmt::Display;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dqlitepy_base::lock;
use dqlitepy_cluster::Note;
use dqlitepy_connect::{Connect, SHARED_NAME};
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper::header::AUTHORIZATION;
use hyper::http::request::Parts;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::connections::SOCKET_BUFFER;
use crate::budget::Reservation;
use crate::fault::{Fault, Result};
use crate::limits::{IDLE_SESSION, REQUEST};
use crate::metrics;
use crate::tls::Certificates;

/// A host that is silent for so long counts as gone.
const SILENCE: Duration = Duration::from_secs(3);
const IDLE_LINKS: usize = 64;
/// Lookups block, and must leave threads for the requests that run here.
const LOOKUPS: usize = 32;

type Link = SendRequest<Full<Bytes>>;

pub(super) struct Forwarder {
    directory: String,
    certificates: Arc<Certificates>,
    addresses: Mutex<HashMap<u64, String>>,
    lookups: Arc<Semaphore>,
    idle: Mutex<Vec<(u64, Instant, Link)>>,
    warned: Mutex<Option<Instant>>,
}

impl Forwarder {
    pub(super) fn new(directory: &str, certificates: Arc<Certificates>) -> Self {
        Self {
            directory: directory.to_owned(),
            certificates,
            addresses: Mutex::default(),
            lookups: Arc::new(Semaphore::new(LOOKUPS)),
            idle: Mutex::default(),
            warned: Mutex::default(),
        }
    }

    /// Returns the member's answer, or None if it certainly did not run the request.
    pub(super) async fn send(
        &self,
        member: u64,
        head: &Parts,
        json: Bytes,
        room: Reservation,
    ) -> Result<Option<(StatusCode, Bytes)>> {
        let Some(mut link) = self.link(member).await else {
            return Ok(None);
        };
        let mut request = Request::new(Full::new(json));
        (*request.method_mut(), *request.uri_mut()) = (head.method.clone(), head.uri.clone());
        if let Some(token) = head.headers.get(AUTHORIZATION) {
            request.headers_mut().insert(AUTHORIZATION, token.clone());
        }
        metrics::FORWARDED.add(1);
        let exchange = async {
            match link.try_send_request(request).await {
                Ok(answer) if answer.status() == StatusCode::MISDIRECTED_REQUEST => {
                    // The next request asks for the address again.
                    if let Some(address) = lock(&self.addresses).remove(&member) {
                        self.warn(&address, "another member answers at that address");
                    }
                    Ok(None)
                }
                // The member is stopping, or has not seen a rotation yet.
                Ok(answer)
                    if [StatusCode::SERVICE_UNAVAILABLE, StatusCode::UNAUTHORIZED].contains(&answer.status()) =>
                {
                    Ok(None)
                }
                Ok(answer) => Ok(Some((answer.status(), collect(answer.into_body(), room).await?))),
                Err(mut error) => error.take_message().map(|_| None).ok_or_else(lost),
            }
        };
        let answer = timeout(REQUEST + 2 * SILENCE, exchange).await.map_err(|_| lost())??;
        let mut idle = lock(&self.idle);
        if idle.len() < IDLE_LINKS {
            idle.push((member, Instant::now(), link));
        }
        Ok(answer)
    }

    async fn link(&self, member: u64) -> Option<Link> {
        if let Some(link) = self.idle_link(member) {
            return Some(link);
        }
        let known = lock(&self.addresses).get(&member).cloned();
        if let Some(address) = known
            && let Ok(link) = self.connect(&address).await
        {
            return Some(link);
        }
        lock(&self.addresses).remove(&member);
        let permit = timeout(SILENCE, Arc::clone(&self.lookups).acquire_owned()).await.ok()?;
        let directory = self.directory.clone();
        let address = spawn_blocking(move || (look_up(&directory, member), permit))
            .await
            .ok()?
            .0?;
        let link = self
            .connect(&address)
            .await
            .inspect_err(|error| self.warn(&address, error));
        lock(&self.addresses).insert(member, address);
        link.ok()
    }

    fn idle_link(&self, member: u64) -> Option<Link> {
        let mut idle = lock(&self.idle);
        idle.retain(|(_, since, link)| since.elapsed() < IDLE_SESSION && !link.is_closed());
        let index = idle
            .iter()
            .rposition(|(to, _, link)| *to == member && link.is_ready())?;
        Some(idle.remove(index).2)
    }

    async fn connect(&self, address: &str) -> std::result::Result<Link, Box<dyn Error + Send + Sync>> {
        let socket = timeout(SILENCE, TcpStream::connect(address)).await??;
        socket.set_nodelay(true)?;
        let probes = TcpKeepalive::new().with_time(SILENCE / 3).with_interval(SILENCE / 3);
        SockRef::from(&socket).set_tcp_keepalive(&probes)?;
        SockRef::from(&socket).set_tcp_user_timeout(Some(SILENCE))?;
        let handshake = TlsConnector::from(self.certificates.to_members()).connect(SHARED_NAME.try_into()?, socket);
        let socket = TokioIo::new(timeout(SILENCE, handshake).await??);
        let (link, connection) = Builder::new().max_buf_size(SOCKET_BUFFER).handshake(socket).await?;
        tokio::spawn(connection);
        Ok(link)
    }

    fn warn(&self, address: &str, error: impl Display) {
        let mut warned = lock(&self.warned);
        if warned.is_none_or(|at| at.elapsed() > Duration::from_secs(60)) {
            *warned = Some(Instant::now());
            log::warn!(
                "SQL over HTTP loses the transactions that began at {address}, because this member cannot connect to it: {error}. \
                 What to do: let the members reach each other's port of --sql"
            );
        }
    }
}

/// Asks a member where it takes forwarded requests.
fn look_up(directory: &str, member: u64) -> Option<String> {
    let known = dqlitepy_connect::prepare(directory, &Connect::default()).ok()?;
    let client = dqlitepy_connect::client(&known, SILENCE.as_millis() as u32).ok()?;
    let is_wanted = |address: &String| dqlitepy::generate_node_id(address) == Ok(member);
    // The directory's list needs no leader, but can lack a new member.
    let node = known.split(',').map(str::to_owned).find(is_wanted);
    let node = node.or_else(|| client.members().ok()?.into_iter().map(|it| it.address).find(is_wanted))?;
    let note: Note = serde_json::from_str(client.status(&node).ok()?["note"].as_str()?).ok()?;
    let address = note.sql?;
    Some(match address.starts_with(':') {
        true => format!("{}{address}", node.rsplit_once(':')?.0),
        false => address,
    })
}

async fn collect(mut body: Incoming, mut room: Reservation) -> Result<Bytes> {
    let length = body.size_hint().exact().ok_or_else(lost)? as usize;
    room.grow_to(length).map_err(|fault| Fault::unknown(fault.message))?;
    let mut content = Vec::with_capacity(length);
    while let Some(frame) = body.frame().await {
        content.extend_from_slice(&frame.map_err(|_| lost())?.into_data().unwrap_or_default());
    }
    Ok(room.attach(content))
}

fn lost() -> Fault {
    Fault::unknown("the member that has its stream stopped answering")
}
