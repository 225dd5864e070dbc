//! The HTTP pages of `serve`: the status page, /metrics for Prometheus, and /livez, /healthz, /readyz and /active for probes.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::terminal::log_metrics;

use super::service::{Service, lock};
use super::status::StatusPage;

/// Connections that may wait for their request. A further one closes the oldest, so that idle ones cannot block a probe.
const WAITING: usize = 64;
/// Requests that are answered at a time, besides those for /livez and /active.
const ANSWERING: usize = 32;
/// The longest request, and how long it may take to arrive.
const REQUEST: usize = 8 << 10;
const PATIENCE: Duration = Duration::from_secs(5);
/// The most header fields that a request may have.
const HEADERS: usize = 256;

/// Keeps a browser from loading anything but the status page's own files, and from guessing another content type.
const BROWSER_RULES: &str = "Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; \
    connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'\r\nX-Content-Type-Options: nosniff\r\n\
    Cache-Control: no-store";

const TEXT: &str = "text/plain; charset=utf-8";
const OK: &str = "200 OK";
const UNAVAILABLE: &str = "503 Service Unavailable";

/// The status, the content type and the body.
type Page = (&'static str, &'static str, String);

struct Request {
    method: String,
    /// The target without its query.
    path: String,
}

struct Server {
    service: Arc<Service>,
    /// None at an address that has only /active.
    status: Option<Arc<StatusPage>>,
    /// Connections to any other address than 127.0.0.1 get only /active.
    is_local: bool,
    /// The connections that wait for their request, oldest first.
    waiting: Mutex<VecDeque<Arc<TcpStream>>>,
    answering: AtomicUsize,
}

/// Serves the pages in the background, and returns the bound address. Without `status` it serves only /active.
pub(super) fn open(
    place: &str,
    service: Arc<Service>,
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
    thread::Builder::new()
        .name("http-accept".to_owned())
        .spawn(move || server.accept(&listener))
        .map_err(failed)?;
    Ok(address)
}

impl Server {
    fn accept(self: &Arc<Self>, listener: &TcpListener) {
        for connection in listener.incoming() {
            let Ok(connection) = connection.map(Arc::new) else {
                // No descriptor is left: the queue of connections waits.
                thread::sleep(Duration::from_millis(100));
                continue;
            };
            let mut waiting = lock(&self.waiting);
            if waiting.len() >= WAITING
                && let Some(oldest) = waiting.pop_front()
            {
                // Its thread still reads a request that has arrived, and answers it.
                let _ = oldest.shutdown(Shutdown::Read);
            }
            let (server, served) = (Arc::clone(self), Arc::clone(&connection));
            let thread = thread::Builder::new().name("http".to_owned());
            if thread.spawn(move || drop(server.answer(&served))).is_ok() {
                waiting.push_back(connection);
            }
        }
    }

    /// Answers one request.
    fn answer(&self, connection: &Arc<TcpStream>) -> io::Result<()> {
        let request = read_request(connection);
        lock(&self.waiting).retain(|other| !Arc::ptr_eq(other, connection));
        let Some(Request { method, path }) = request? else {
            let page = ("400 Bad Request", TEXT, "this is no HTTP/1 request\n".to_owned());
            return send(connection, page, true);
        };
        let is_busy = self.answering.fetch_add(1, Ordering::SeqCst) >= ANSWERING;
        let is_local = || {
            connection
                .local_addr()
                .is_ok_and(|at| at.ip().to_canonical() == Ipv4Addr::LOCALHOST)
        };
        let page = match method.as_str() {
            "GET" | "HEAD" if path != "/active" && (self.status.is_none() || self.is_local && !is_local()) => {
                ("404 Not Found", TEXT, "this address has only /active\n".to_owned())
            }
            // A busy process is alive.
            "GET" | "HEAD" if is_busy && path == "/livez" => (OK, TEXT, "ok\n".to_owned()),
            "GET" | "HEAD" if is_busy && path != "/active" => (UNAVAILABLE, TEXT, "too many requests\n".to_owned()),
            "GET" | "HEAD" => self.page(&path),
            _ => ("405 Method Not Allowed", TEXT, "only GET and HEAD\n".to_owned()),
        };
        let sent = send(connection, page, method != "HEAD");
        self.answering.fetch_sub(1, Ordering::SeqCst);
        sent
    }

    fn page(&self, path: &str) -> Page {
        let verdict = |passed: Result<String>| match passed {
            Ok(text) => (OK, TEXT, text),
            Err(failure) => (UNAVAILABLE, TEXT, format!("{failure}\n")),
        };
        let leads = |leader: String| format!("ok, {leader} leads\n");
        match path {
            "/metrics" => match self.service.metrics() {
                Ok(text) => (OK, "text/plain; version=0.0.4; charset=utf-8", text + &log_metrics()),
                Err(failure) => ("500 Internal Server Error", TEXT, format!("{failure}\n")),
            },
            "/livez" => verdict(self.service.live().map(|()| "ok\n".to_owned())),
            "/active" => verdict(self.service.active().map(|()| "ok\n".to_owned())),
            "/healthz" => verdict(self.service.member().map(leads)),
            "/readyz" => verdict(self.service.ready().map(leads)),
            _ => match self.status.as_ref().and_then(|status| status.file(path)) {
                Some((kind, content)) => (OK, kind, content),
                None => {
                    let pages = "there are /, /status.json, /metrics, /livez, /healthz, /readyz and /active\n";
                    ("404 Not Found", TEXT, pages.to_owned())
                }
            },
        }
    }
}

fn send(mut connection: &TcpStream, (status, kind, body): Page, with_body: bool) -> io::Result<()> {
    connection.set_write_timeout(Some(PATIENCE))?;
    let answer = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {}\r\nAllow: GET, HEAD\r\n{BROWSER_RULES}\r\n\
         Connection: close\r\n\r\n{}",
        body.len(),
        if with_body { &body } else { "" }
    );
    connection.write_all(answer.as_bytes())
}

/// Waits for the head of a request. Returns None if it is not valid HTTP/1.
fn read_request(mut connection: &TcpStream) -> io::Result<Option<Request>> {
    let deadline = Instant::now() + PATIENCE;
    let mut head = Vec::new();
    let mut piece = [0; 1024];
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if head.len() > REQUEST || left.is_zero() {
            return Err(io::ErrorKind::InvalidData.into());
        }
        connection.set_read_timeout(Some(left))?;
        match connection.read(&mut piece)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => head.extend_from_slice(&piece[..count]),
        }
        let mut headers = [httparse::EMPTY_HEADER; HEADERS];
        let mut parsed = httparse::Request::new(&mut headers);
        match parsed.parse(&head) {
            Ok(httparse::Status::Partial) => {}
            Ok(httparse::Status::Complete(_)) => {
                let path = parsed.path.and_then(|target| target.split('?').next());
                return Ok(parsed.method.zip(path).map(|(method, path)| Request {
                    method: method.to_owned(),
                    path: path.to_owned(),
                }));
            }
            Err(_) => return Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(bytes: &[u8]) -> io::Result<Option<String>> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        TcpStream::connect(listener.local_addr()?)?.write_all(bytes)?;
        let request = read_request(&listener.accept()?.0)?;
        Ok(request.map(|request| format!("{} {}", request.method, request.path)))
    }

    #[test]
    fn requests_are_parsed_or_refused() -> io::Result<()> {
        let long = format!("GET /livez?a=b HTTP/1.1\r\nCookie: {}\r\n\r\n", "x".repeat(3000));
        assert_eq!(parsed(long.as_bytes())?.as_deref(), Some("GET /livez"));
        assert_eq!(parsed(b"HEAD / HTTP/1.0\n\n")?.as_deref(), Some("HEAD /"));
        // The first bytes of TLS are refused without waiting for the end of a head.
        assert_eq!(parsed(b"\x16\x03\x01")?, None);
        assert_eq!(parsed(b"GET / HTTP/1.1\r\nno colon\r\n\r\n")?, None);
        assert!(parsed(b"GET / HTTP/1.1\r\n").is_err());
        Ok(())
    }
}
