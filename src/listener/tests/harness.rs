//! Sets up test clients, and a listener that hands their connections to a fake dqlite engine.

use std::io::{self, Cursor, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use crate::engine::visit::Check;
use crate::error::Error;
use crate::listener::{self, Limits, Listener, Options};
use crate::net::{Address, listen};
pub(super) use crate::testing::wait_until;
use crate::wire::{self, Header, Request};

pub(super) const DEADLINE: Duration = Duration::from_secs(40);

/// The observations that the fake dqlite engine records for the test.
#[derive(Default)]
pub(super) struct Log {
    pub(super) connections: AtomicUsize,
    pub(super) ended: AtomicUsize,
    pub(super) blocked: AtomicBool,
    pub(super) received: Mutex<Vec<u8>>,
}

impl Log {
    pub(super) fn connections(&self) -> usize {
        self.connections.load(Ordering::SeqCst)
    }

    pub(super) fn ended(&self) -> usize {
        self.ended.load(Ordering::SeqCst)
    }
}

/// A connection that was handed to the fake dqlite engine, with the bytes that the listener had read.
pub(super) struct Taken {
    first: Cursor<Vec<u8>>,
    socket: TcpStream,
    _check: Check,
}

impl Read for Taken {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.first.read(buffer)? {
            0 => self.socket.read(buffer),
            count => Ok(count),
        }
    }
}

impl Write for Taken {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) type Behaviour = fn(&mut Taken, &Log);

/// A fake dqlite engine that records everything it receives and sends it back.
pub(super) fn echo(stream: &mut Taken, log: &Log) {
    let mut buffer = vec![0; 1 << 16];
    while let Ok(count @ 1..) = stream.read(&mut buffer) {
        log.received.lock().extend_from_slice(&buffer[..count]);
        if stream.write_all(&buffer[..count]).is_err() {
            return;
        }
    }
}

/// A fake dqlite engine that records everything it receives and never answers.
pub(super) fn listen_only(stream: &mut Taken, log: &Log) {
    let mut buffer = vec![0; 1 << 16];
    while let Ok(count @ 1..) = stream.read(&mut buffer) {
        log.received.lock().extend_from_slice(&buffer[..count]);
    }
}

/// Creates a fake dqlite engine that runs `behaviour` on a new thread for each connection.
fn stand_in(behaviour: Behaviour, log: &Arc<Log>) -> listener::Engine {
    let log = Arc::clone(log);
    Box::new(move |socket: OwnedFd, first: &[u8], check, _| {
        log.connections.fetch_add(1, Ordering::SeqCst);
        let socket = TcpStream::from(socket);
        socket.set_nonblocking(false).unwrap();
        let mut taken = Taken {
            first: Cursor::new(first.to_vec()),
            socket,
            _check: check,
        };
        let log = Arc::clone(&log);
        thread::spawn(move || {
            behaviour(&mut taken, &log);
            drop(taken);
            log.ended.fetch_add(1, Ordering::SeqCst);
        });
        Ok(())
    })
}

pub(super) struct Setup {
    pub(super) listener: Listener,
    pub(super) at: SocketAddr,
    pub(super) log: Arc<Log>,
}

impl Setup {
    pub(super) fn new(limits: Limits, behaviour: Behaviour) -> Self {
        let log = Arc::new(Log::default());
        let (listener, at) = open(stand_in(behaviour, &log), limits);
        Self { listener, at, log }
    }

    pub(super) fn client(&self) -> TcpStream {
        client(self.at)
    }

    /// Sends one request on a new connection and waits for the echo. The listener handles events in order, so afterwards it has
    /// seen everything that was sent before.
    pub(super) fn round_trip(&self) {
        let mut client = self.client();
        client.write_all(&hello(&[Request::Leader])).unwrap();
        client.read_exact(&mut [0; 24]).unwrap();
    }
}

/// Opens a listener on a free port. It admits Raft connections only from node 7 at 10.0.0.7:9001, and its `admit` callback panics
/// for node 13.
pub(super) fn open(engine: listener::Engine, limits: Limits) -> (Listener, SocketAddr) {
    let address = Address::parse_listen("127.0.0.1:0", "address").unwrap();
    let (listener, at) = listen(&address).unwrap();
    let options = Options {
        limits,
        admit: Box::new(|id, address, _| {
            assert_ne!(id, 13, "this panic is part of a test");
            id == 7 && address == "10.0.0.7:9001"
        }),
        join: Box::new(|id, _| {
            if id == 7 {
                Ok(())
            } else {
                Err(Error::misuse("not this node"))
            }
        }),
        engine,
        recovery: Box::new(|_| None),
        metrics: Arc::new(|_| Ok(Vec::new())),
        hold: std::sync::Arc::default(),
        private: None,
        tls: None,
    };
    (Listener::open(listener, options).unwrap(), at)
}

pub(super) fn client(at: SocketAddr) -> TcpStream {
    let client = TcpStream::connect(at).unwrap();
    client.set_nodelay(true).unwrap();
    client.set_read_timeout(Some(DEADLINE)).unwrap();
    client.set_write_timeout(Some(DEADLINE)).unwrap();
    client
}

/// Encodes the start of a connection: the protocol version followed by `requests`.
pub(super) fn hello(requests: &[Request<'_>]) -> Vec<u8> {
    let mut out = wire::VERSION.to_le_bytes().to_vec();
    out.extend(frames(requests));
    out
}

pub(super) fn frames(requests: &[Request<'_>]) -> Vec<u8> {
    let mut out = Vec::new();
    for request in requests {
        request.encode(&mut out);
    }
    out
}

pub(super) fn connect(id: u64, address: &str) -> Request<'_> {
    Request::Connect {
        id,
        address: address.as_bytes(),
    }
}

/// Encodes a message with an arbitrary header and body.
pub(super) fn raw(words: u32, kind: u8, schema: u8, body: &[u8]) -> Vec<u8> {
    let mut out = words.to_le_bytes().to_vec();
    out.extend([kind, schema, 0, 0]);
    out.extend(body);
    out
}

/// Reads until the peer closes or resets the connection.
pub(super) fn read_to_end(client: &mut TcpStream) -> Vec<u8> {
    let mut all = Vec::new();
    match client.read_to_end(&mut all) {
        Ok(_) => {}
        Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{error}"),
    }
    all
}

/// Asserts that `bytes` holds exactly one FAILURE, and returns its code and message.
pub(super) fn failure(bytes: &[u8]) -> (u64, String) {
    let (head, body) = bytes.split_first_chunk::<8>().expect("an answer");
    let header = Header::parse(head);
    assert_eq!((header.kind, header.body_len()), (0, body.len() as u64), "one FAILURE");
    let code = u64::from_le_bytes(*body.first_chunk().unwrap());
    let text = body[8..].split(|byte| *byte == 0).next().unwrap();
    (code, String::from_utf8(text.to_vec()).unwrap())
}
