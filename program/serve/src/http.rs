//! The HTTP pages of `serve`: the status page, /metrics for Prometheus, and /livez, /healthz, /readyz and /active for probes.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::Duration;

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::terminal::log_metrics;
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::service::{Service, lock};
use super::status::StatusPage;

/// Connections that may wait for their request. A further one closes the oldest, so that idle ones cannot block a probe.
const WAITING: usize = 64;
/// Requests that are answered at a time, besides those for /livez and /active.
const ANSWERING: usize = 32;
/// The longest request, and how long it may take to arrive.
const REQUEST: usize = 8 << 10;
const PATIENCE: Duration = Duration::from_secs(5);
/// The time for a whole connection, after which a client that does not read loses its answer.
const CONNECTION: Duration = Duration::from_secs(30);
/// The most header fields that a request may have.
const HEADERS: usize = 256;

/// Keeps a browser from loading anything but the status page's own files.
const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
    base-uri 'none'; form-action 'none'";

const TEXT: &str = "text/plain; charset=utf-8";
const OK: StatusCode = StatusCode::OK;
const UNAVAILABLE: StatusCode = StatusCode::SERVICE_UNAVAILABLE;

/// The status, the content type and the body.
type Page = (StatusCode, &'static str, String);

struct Server {
    /// None for `status --http`, which has only the status page.
    service: Option<Arc<Service>>,
    /// None at an address that has only /active.
    status: Option<Arc<StatusPage>>,
    /// Connections to any other address than 127.0.0.1 get only /active.
    is_local: bool,
    /// The connections that may still send a request, oldest first.
    waiting: Mutex<VecDeque<Weak<TcpStream>>>,
    answering: AtomicUsize,
}

/// Serves the pages in the background, and returns the bound address. Without `status` it serves only /active.
pub(super) fn open(
    place: &str,
    service: Option<Arc<Service>>,
    status: Option<Arc<StatusPage>>,
    is_local: bool,
) -> Result<SocketAddr> {
    let failed = |error: io::Error| Failure::new(format!("--http {place}: {error}"));
    let listener = TcpListener::bind(place).map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => Failure::new(format!(
            "--http {place}: the port is in use by another socket. What to do: choose another port, or stop what listens there"
        )),
        _ => failed(error),
    })?;
    let address = listener.local_addr().map_err(failed)?;
    let server = Arc::new(Server {
        service,
        status,
        is_local,
        waiting: Mutex::default(),
        answering: AtomicUsize::new(0),
    });
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .thread_name("http")
        .build()
        .map_err(failed)?;
    listener.set_nonblocking(true).map_err(failed)?;
    let listener = runtime.block_on(async { listener.try_into() }).map_err(failed)?;
    thread::Builder::new()
        .name("http-accept".to_owned())
        .spawn(move || runtime.block_on(server.accept(listener)))
        .map_err(failed)?;
    Ok(address)
}

impl Server {
    async fn accept(self: Arc<Self>, listener: tokio::net::TcpListener) {
        loop {
            match listener.accept().await.and_then(|(socket, _)| socket.into_std()) {
                Ok(socket) => drop(tokio::spawn(timeout(
                    CONNECTION,
                    Arc::clone(&self).serve(Arc::new(socket)),
                ))),
                // No descriptor is left: the queue of connections waits.
                Err(_) => sleep(Duration::from_millis(100)).await,
            }
            tokio::task::yield_now().await;
        }
    }

    /// Answers one request.
    async fn serve(self: Arc<Self>, socket: Arc<TcpStream>) -> io::Result<()> {
        self.make_room_for(&socket);
        let is_local = socket.local_addr()?.ip().to_canonical() == Ipv4Addr::LOCALHOST;
        let has_all_pages = self.status.is_some() && (is_local || !self.is_local);
        let io = TokioIo::new(tokio::net::TcpStream::from_std(socket.try_clone()?)?);
        let connection = Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(PATIENCE)
            .max_buf_size(REQUEST)
            .max_headers(HEADERS)
            .keep_alive(false)
            .half_close(true)
            .title_case_headers(true)
            .serve_connection(
                io,
                service_fn(move |request| Arc::clone(&self).answer(request, has_all_pages)),
            );
        connection.await.map_err(io::Error::other)
    }

    fn make_room_for(&self, socket: &Arc<TcpStream>) {
        let mut waiting = lock(&self.waiting);
        waiting.retain(|it| it.strong_count() > 0);
        if waiting.len() >= WAITING
            && let Some(oldest) = waiting.pop_front().and_then(|it| it.upgrade())
        {
            // A request that has arrived is still read and answered.
            let _ = oldest.shutdown(Shutdown::Read);
        }
        waiting.push_back(Arc::downgrade(socket));
    }

    async fn answer(self: Arc<Self>, request: Request<Incoming>, has_all_pages: bool) -> io::Result<Response<String>> {
        let is_busy = self.answering.load(Ordering::SeqCst) >= ANSWERING;
        let (status, kind, body) = match request.uri().path() {
            _ if ![Method::GET, Method::HEAD].contains(request.method()) => {
                (StatusCode::METHOD_NOT_ALLOWED, TEXT, "only GET and HEAD\n".to_owned())
            }
            path @ "/active" => self.page(path),
            _ if !has_all_pages => (
                StatusCode::NOT_FOUND,
                TEXT,
                "this address has only /active\n".to_owned(),
            ),
            // A busy process is alive.
            "/livez" if is_busy && self.service.is_some() => (OK, TEXT, "ok\n".to_owned()),
            _ if is_busy => (UNAVAILABLE, TEXT, "too many requests\n".to_owned()),
            _ => {
                self.answering.fetch_add(1, Ordering::SeqCst);
                let work = move || {
                    let page = self.page(request.uri().path());
                    self.answering.fetch_sub(1, Ordering::SeqCst);
                    page
                };
                spawn_blocking(work).await?
            }
        };
        Response::builder()
            .status(status)
            .header("Content-Type", kind)
            .header("Allow", "GET, HEAD")
            .header("Content-Security-Policy", CONTENT_POLICY)
            .header("X-Content-Type-Options", "nosniff")
            .header("Cache-Control", "no-store")
            .body(body)
            .map_err(io::Error::other)
    }

    fn page(&self, path: &str) -> Page {
        if let Some((kind, content)) = self.status.as_ref().and_then(|status| status.file(path)) {
            return (OK, kind, content);
        }
        let Some(service) = &self.service else {
            return (StatusCode::NOT_FOUND, TEXT, "there are / and /status.json\n".to_owned());
        };
        let verdict = |passed: Result<String>| match passed {
            Ok(text) => (OK, TEXT, text),
            Err(failure) => (UNAVAILABLE, TEXT, format!("{failure}\n")),
        };
        let leads = |leader: String| format!("ok, {leader} leads\n");
        match path {
            "/metrics" => match service.metrics() {
                Ok(text) => (OK, "text/plain; version=0.0.4; charset=utf-8", text + &log_metrics()),
                Err(failure) => (StatusCode::INTERNAL_SERVER_ERROR, TEXT, format!("{failure}\n")),
            },
            "/livez" => verdict(service.live().map(|()| "ok\n".to_owned())),
            "/active" => verdict(service.active().map(|()| "ok\n".to_owned())),
            "/healthz" => verdict(service.member().map(leads)),
            "/readyz" => verdict(service.ready().map(leads)),
            _ => {
                let pages = "there are /, /status.json, /metrics, /livez, /healthz, /readyz and /active\n";
                (StatusCode::NOT_FOUND, TEXT, pages.to_owned())
            }
        }
    }
}
