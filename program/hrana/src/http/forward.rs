//! Sends a request to the member that has its stream or should get it, with the members' mutual TLS.
//!
//! A baton names only a member's number. The address comes from the cluster, so a client cannot direct a request elsewhere.

use std::collections::HashMap;
use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dqlitepy::{Client, generate_node_id};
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
use tokio::runtime::Handle;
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

pub(crate) struct Forwarder {
    directory: String,
    certificates: Arc<Certificates>,
    addresses: Mutex<HashMap<u64, String>>,
    lookups: Arc<Semaphore>,
    idle: Mutex<Vec<(u64, Instant, Link)>>,
    peers: Mutex<Peers>,
}

/// The other members' SQL ports, as `survey` has found them.
#[derive(Clone, Default)]
pub(crate) struct Peers {
    pub(super) reachable: Vec<u64>,
    failed: Vec<String>,
    has_leader: bool,
    /// A port that has failed twice in a row. One failure may come from a restart.
    pub(crate) unreachable: Option<String>,
}

impl Forwarder {
    pub(super) fn new(directory: &str, certificates: Arc<Certificates>) -> Self {
        Self {
            directory: directory.to_owned(),
            certificates,
            addresses: Mutex::default(),
            lookups: Arc::new(Semaphore::new(LOOKUPS)),
            idle: Mutex::default(),
            peers: Mutex::default(),
        }
    }

    pub(crate) fn peers(&self) -> Peers {
        lock(&self.peers).clone()
    }

    /// Connects to the SQL port of each running member except `own`. Blocks.
    pub(crate) fn survey(&self, own: u64, runtime: &Handle) {
        let (before, mut found) = (self.peers(), Peers::default());
        let Some((client, known)) = cluster(&self.directory, !before.has_leader) else {
            return;
        };
        found.has_leader = client.leader().is_ok();
        for node in known.split(',') {
            let Some(member) = generate_node_id(node).ok().filter(|it| *it != own) else {
                continue;
            };
            let Some(address) = sql_address(&client, node) else {
                continue;
            };
            if let Err(error) = runtime.block_on(self.connect(&address)) {
                if before.failed.contains(&address) {
                    found.unreachable = Some(address.clone());
                }
                if found.unreachable.is_some() && before.unreachable.is_none() {
                    log::warn!(
                        "SQL over HTTP loses the transactions that began at {address}, because this member cannot connect to it: \
                         {error}. What to do: let the members reach each other's port of --sql"
                    );
                }
                found.failed.push(address);
            } else {
                found.reachable.push(member);
            }
        }
        *lock(&self.peers) = found;
    }

    /// Returns the member's answer, or None if it certainly did not run the request. A stream that `is_new` could begin elsewhere,
    /// so it does not go to a member that is stopping or silent.
    pub(super) async fn send(
        &self,
        member: u64,
        is_new: bool,
        head: &Parts,
        json: Bytes,
        room: Reservation,
    ) -> Result<Option<(StatusCode, Bytes)>> {
        let link = match is_new {
            true => timeout(SILENCE, self.healthy_link(member)).await.ok().flatten(),
            false => self.link(member).await,
        };
        let Some(mut link) = link else {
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
                        log::warn!("SQL over HTTP has lost a stream, because another member answers at {address}");
                    }
                    Ok(None)
                }
                // The member has no leader, or has not seen a rotation yet.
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

    async fn healthy_link(&self, member: u64) -> Option<Link> {
        let mut link = self.link(member).await?;
        let probe = Request::get("/health").body(Full::default()).ok()?;
        let (head, body) = link.send_request(probe).await.ok()?.into_parts();
        body.collect().await.ok()?;
        (head.status == StatusCode::OK && link.ready().await.is_ok()).then_some(link)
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
        let link = self.connect(&address).await;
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
}

/// Returns a client, and the members' addresses that the directory knows. Choosing the certificate can cost refused connections.
fn cluster(directory: &str, chooses_certificate: bool) -> Option<(Client, String)> {
    let known = match chooses_certificate {
        true => dqlitepy_connect::prepare(directory, &Connect::default()).ok()?,
        false => dqlitepy::directory_cluster(directory).ok()?,
    };
    Some((
        dqlitepy_connect::client(&known, SILENCE.as_millis() as u32).ok()?,
        dqlitepy_connect::list::addresses(&known).join(","),
    ))
}

fn look_up(directory: &str, member: u64) -> Option<String> {
    let (client, known) = cluster(directory, true)?;
    let is_wanted = |address: &String| generate_node_id(address) == Ok(member);
    // The directory's list needs no leader, but can lack a new member.
    let node = known.split(',').map(str::to_owned).find(is_wanted);
    let node = node.or_else(|| client.members().ok()?.into_iter().map(|it| it.address).find(is_wanted))?;
    sql_address(&client, &node)
}

/// Asks a member where it takes forwarded requests.
fn sql_address(client: &Client, node: &str) -> Option<String> {
    let note: Note = serde_json::from_str(client.status(node).ok()?["note"].as_str()?).ok()?;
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
