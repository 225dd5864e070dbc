//! The HTTP pages of `serve`: /metrics for Prometheus, and /livez, /healthz and /readyz for probes.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use super::service::{Service, lock};
use crate::failure::{Failure, Result};

/// Connections that may wait for their request. A further one closes the oldest, so that idle ones cannot block a probe.
const WAITING: usize = 64;
/// Requests that are answered at a time, besides those for /livez.
const ANSWERING: usize = 32;
/// The longest request, and how long it may take to arrive.
const REQUEST: usize = 8 << 10;
const PATIENCE: Duration = Duration::from_secs(5);

const TEXT: &str = "text/plain; charset=utf-8";
const OK: &str = "200 OK";
const UNAVAILABLE: &str = "503 Service Unavailable";

/// The status, the content type and the body.
type Page = (&'static str, &'static str, String);

struct Server {
    service: Arc<Service>,
    /// The oldest first.
    waiting: Mutex<VecDeque<Arc<TcpStream>>>,
    answering: AtomicUsize,
}

/// Serves the pages in the background, and returns where. `place` is a port, which means loopback only, or an address.
pub(super) fn open(place: &str, service: Arc<Service>) -> Result<SocketAddr> {
    let place = match place.parse::<u16>() {
        Ok(port) => format!("127.0.0.1:{port}"),
        Err(_) => place.to_owned(),
    };
    let failed = |error: io::Error| Failure::new(format!("--http {place}: {error}"));
    let listener = TcpListener::bind(&place).map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    let server = Arc::new(Server {
        service,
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
        let request = request?;
        let mut words = request.split(' ');
        let (method, target) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        let path = target.split('?').next().unwrap_or_default();
        let is_busy = self.answering.fetch_add(1, Ordering::SeqCst) >= ANSWERING;
        let page = match method {
            // A busy process is alive.
            "GET" | "HEAD" if is_busy && path == "/livez" => (OK, TEXT, "ok\n".to_owned()),
            "GET" | "HEAD" if is_busy => (UNAVAILABLE, TEXT, "too many requests\n".to_owned()),
            "GET" | "HEAD" => self.page(path),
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
                Ok(text) => (OK, "text/plain; version=0.0.4; charset=utf-8", text),
                Err(failure) => ("500 Internal Server Error", TEXT, format!("{failure}\n")),
            },
            "/livez" => verdict(self.service.live().map(|()| "ok\n".to_owned())),
            "/healthz" => verdict(self.service.member().map(leads)),
            "/readyz" => verdict(self.service.ready().map(leads)),
            _ => {
                let pages = "there are /metrics, /livez, /healthz and /readyz\n";
                ("404 Not Found", TEXT, pages.to_owned())
            }
        }
    }
}

fn send(mut connection: &TcpStream, (status, kind, body): Page, with_body: bool) -> io::Result<()> {
    connection.set_write_timeout(Some(PATIENCE))?;
    let answer = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {}\r\nAllow: GET, HEAD\r\nConnection: close\r\n\r\n{}",
        body.len(),
        if with_body { &body } else { "" }
    );
    connection.write_all(answer.as_bytes())
}

/// The first line of a request, when its head has arrived.
fn read_request(mut connection: &TcpStream) -> io::Result<String> {
    let deadline = Instant::now() + PATIENCE;
    let mut head = Vec::new();
    let mut piece = [0; 1024];
    while !head.windows(4).any(|end| end == b"\r\n\r\n") {
        let left = deadline.saturating_duration_since(Instant::now());
        if head.len() > REQUEST || left.is_zero() {
            return Err(io::ErrorKind::InvalidData.into());
        }
        connection.set_read_timeout(Some(left))?;
        match connection.read(&mut piece)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => head.extend_from_slice(&piece[..count]),
        }
    }
    let line = head.split(|byte| *byte == b'\r').next().unwrap_or_default();
    Ok(String::from_utf8_lossy(line).into_owned())
}
