//! Accepts connections. Clients and members share the port, and a member names its own protocol in the TLS handshake.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rustls::server::Acceptor;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::LazyConfigAcceptor;

use super::connections::SOCKET_BUFFER;
use super::routes::{Front, Peer};
use crate::limits::REQUEST;
use crate::tls::MEMBER_PROTOCOL;

const TLS_HANDSHAKE: u8 = 0x16;
/// How long the rest of a refused request is discarded. Closing with unread bytes would keep the client from reading the error.
const LINGER: Duration = Duration::from_secs(2);

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// Clients have to connect to the address `clients`. At any other one, only members are served.
pub(crate) async fn accept(listener: TcpListener, front: Arc<Front>, clients: IpAddr) {
    loop {
        match listener.accept().await {
            Ok((socket, _)) => front.connections.spawn(serve(socket, Arc::clone(&front), clients)),
            // The process may lack descriptors for a moment.
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

async fn serve(socket: TcpStream, front: Arc<Front>, clients: IpAddr) -> io::Result<()> {
    let takes_clients = clients.is_unspecified() || socket.local_addr()?.ip().to_canonical() == clients;
    socket.set_nodelay(true)?;
    // This frees the answer of a client that does not read. Without the option, the limit for idle connections does.
    let _ = SockRef::from(&socket).set_tcp_user_timeout(Some(REQUEST));
    // Boxed futures take memory only while they run, and not in each idle connection.
    let (mut socket, peer) = Box::pin(identify(socket, &front)).await?;
    if peer != Peer::Member && !takes_clients {
        return Ok(());
    }
    let front = &*front;
    let service =
        service_fn(move |request| Box::pin(async move { Ok::<_, Infallible>(front.respond(request, peer).await) }));
    // An error concerns only this client, and hyper has answered it if possible.
    let _ = Builder::new()
        .max_buf_size(SOCKET_BUFFER)
        .serve_connection(TokioIo::new(&mut socket), service)
        .await;
    front.connections.set_deadline(Some(Instant::now() + LINGER));
    tokio::io::copy(&mut socket, &mut tokio::io::sink()).await.map(drop)
}

async fn identify(socket: TcpStream, front: &Front) -> io::Result<(Box<dyn Socket>, Peer)> {
    let mut first = [0];
    socket.peek(&mut first).await?;
    let for_clients = front.certificates.for_clients();
    if first != [TLS_HANDSHAKE] {
        return Ok((Box::new(socket), for_clients.map_or(Peer::Client, |_| Peer::LacksTls)));
    }
    let start = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
    let is_member = start
        .client_hello()
        .alpn()
        .is_some_and(|mut all| all.any(|it| it == MEMBER_PROTOCOL));
    let (config, peer) = match is_member {
        true => (front.certificates.for_members(), Peer::Member),
        false => (for_clients.ok_or_else(no_certificate)?, Peer::Client),
    };
    Ok((Box::new(start.into_stream(config).await?), peer))
}

/// The client sees only a failed handshake, so the log explains it.
fn no_certificate() -> io::Error {
    static LOGGED: Once = Once::new();
    LOGGED.call_once(|| {
        log::warn!(
            "a client has tried HTTPS at the port of --sql. What to do: give it an http:// URL, or add --sql-cert"
        );
    });
    io::ErrorKind::Unsupported.into()
}
