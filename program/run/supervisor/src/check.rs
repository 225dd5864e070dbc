//! Implements `--check`, which asks the program whether it works.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use ureq::http::Uri;

const PATIENCE: Duration = Duration::from_secs(5);
/// The answer is read up to this size, because programs log a client that leaves early.
const LONGEST_ANSWER: u64 = 1 << 20;
const LONGEST_BODY: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(super) struct Check {
    address: String,
    /// None if a connection suffices.
    request: Option<String>,
}

impl Check {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let parse = || {
            let uri: Uri = text.parse().ok()?;
            let authority = uri
                .authority()
                .filter(|it| !it.as_str().contains('@') && !it.host().is_empty())?;
            let (host, path) = (authority.host(), uri.path());
            let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
            let request = match uri.scheme_str()? {
                "http" => Some(format!(
                    "GET {path}{query} HTTP/1.1\r\nHost: {authority}\r\nUser-Agent: dqlitepy\r\nAccept: */*\r\nConnection: close\r\n\r\n"
                )),
                "tcp" if path == "/" && query.is_empty() => None,
                _ => return None,
            };
            let port = uri
                .port_u16()
                .or((request.is_some() && authority.as_str() == host).then_some(80))?;
            Some(Self {
                address: format!("{host}:{port}"),
                request,
            })
        };
        parse()
            .ok_or("write http://HOST:PORT/PATH, or tcp://HOST:PORT for a program that speaks TLS or another protocol")
    }

    /// Uses no proxy and follows no redirection, because only this host's program counts.
    pub(super) fn run(&self) -> io::Result<()> {
        let mut connected = Err(io::Error::other("its name has no address"));
        for address in self.address.to_socket_addrs()? {
            connected = connected.or_else(|_| TcpStream::connect_timeout(&address, PATIENCE));
        }
        let (mut stream, Some(request)) = (connected?, &self.request) else {
            return Ok(());
        };
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(request.as_bytes())?;
        let (mut answer, mut line) = (BufReader::new((&stream).take(LONGEST_ANSWER)), String::new());
        answer.read_line(&mut line).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => io::Error::other(format!("no answer within {PATIENCE:?}")),
            _ => error,
        })?;
        stream.set_read_timeout(Some(Duration::from_millis(100)))?;
        // A stream of events has no end.
        let began = Instant::now();
        while began.elapsed() < LONGEST_BODY && answer.read(&mut [0; 8192]).is_ok_and(|size| size > 0) {}
        match line
            .strip_prefix("HTTP/")
            .and_then(|rest| rest.split_whitespace().nth(1)?.parse::<u16>().ok())
        {
            Some(200..400) => Ok(()),
            Some(status) => Err(io::Error::other(format!("status {status}"))),
            None => Err(io::Error::other("the answer is not HTTP")),
        }
    }
}
