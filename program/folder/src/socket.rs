//! Listens for the preloaded library and for `run --attach`, and answers each connection on a thread of its own.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::threads::SpawnDetached;

use crate::answers::Answers;
use crate::client::Client;
use crate::folder::Folder;
use crate::host::lock;
use crate::ordinary;
use crate::plain::COPY_STEP;
use crate::protocol::{self, Message};
use crate::record::Record;

/// How long a client may take to send its request. It may be suspended, or starved on a busy host.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long an alarm may wait for a `run --attach` that does not read.
const ALARM_PATIENCE: Duration = Duration::from_secs(1);
/// How many threads stay for later connections.
const MOST_IDLE: usize = 4;

pub(crate) struct Socket {
    pub(crate) folder: Arc<Folder>,
    pub(crate) answers: Arc<Answers>,
    pub(crate) record: Record,
}

/// Each thread answers the connection that it has accepted, because starting a thread takes longer than most answers.
struct Listener {
    socket: Socket,
    connections: UnixListener,
    /// How many threads wait for a connection. At least one does, because an answer may take any time.
    idle: Mutex<usize>,
}

impl Listener {
    fn add_thread(self: &Arc<Self>) -> io::Result<()> {
        let (listener, thread) = (Arc::clone(self), thread::Builder::new().name("run-answer".to_owned()));
        thread.spawn_detached(move || listener.serve())
    }

    fn accept(self: &Arc<Self>) -> io::Result<UnixStream> {
        let (stream, _) = self.connections.accept()?;
        let mut idle = lock(&self.idle);
        match *idle {
            1 => self.add_thread()?,
            _ => *idle -= 1,
        }
        Ok(stream)
    }

    fn serve(self: &Arc<Self>) {
        loop {
            let Ok(stream) = self.accept() else {
                // No descriptor or thread is left.
                thread::sleep(Duration::from_millis(100));
                continue;
            };
            let _ = self.socket.answer(&Arc::new(stream));
            let mut idle = lock(&self.idle);
            if *idle == MOST_IDLE {
                return;
            }
            *idle += 1;
        }
    }
}

impl Socket {
    pub(crate) fn listen(self) -> Result<()> {
        let name = self.record.socket.clone();
        let failed = |error: io::Error| Failure::new(format!("listening at the socket @{name}: {error}"));
        let listener = SocketAddr::from_abstract_name(&name).and_then(|at| UnixListener::bind_addr(&at));
        let listener = Arc::new(Listener {
            connections: listener.map_err(failed)?,
            socket: self,
            idle: Mutex::new(1),
        });
        listener.add_thread().map_err(failed)
    }

    fn answer(&self, stream: &Arc<UnixStream>) -> io::Result<()> {
        let mut link = &**stream;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_write_timeout(Some(COPY_STEP))?;
        // Hashes are compared, so that the time taken tells nothing about the token.
        let hash = |token: &str| ring::digest::digest(&ring::digest::SHA256, token.as_bytes());
        let Message::Token(token) = Message::receive(&mut link)? else {
            return Err(protocol::unexpected());
        };
        let (secret, fence) = token.split_once(',').unwrap_or((&token, ""));
        if hash(secret).as_ref() != hash(&self.record.token).as_ref() {
            return Err(protocol::unexpected());
        }
        let request = Message::receive(&mut link)?;
        stream.set_read_timeout(Some(COPY_STEP))?;
        let answer = || crate::fence::scope(fence, || self.answers.answer(&request, &mut Client(stream)));
        match &request {
            // The sender waits for the end of the connection, so that its warning precedes its exit.
            Message::Warning(text) => log::warn!("{text}"),
            Message::Outside(path) => self.answers.outside.add(path, path.as_ref()),
            Message::AwaitFiles | Message::FileSignal { .. } => {
                ordinary::answer(self.answers.barrier.get(), &request, Client(link))?;
            }
            Message::Attach => self.attend(stream)?,
            _ => match answer() {
                Message::Descriptor => {}
                Message::Database(mut parameters) if self.answers.barrier.get().is_some() => {
                    parameters.push(protocol::AWAITS_FILES.to_owned());
                    Message::Database(parameters).send(&mut link)?;
                }
                reply => reply.send(&mut link)?,
            },
        }
        Ok(())
    }

    /// Sends alarms until the attached program has ended, and then those that its last actions cause.
    fn attend(&self, stream: &Arc<UnixStream>) -> io::Result<()> {
        stream.set_read_timeout(None)?;
        stream.set_write_timeout(Some(ALARM_PATIENCE))?;
        self.answers.guard.warn_again();
        self.folder.alarms.attach(stream);
        let _ = io::copy(&mut &**stream, &mut io::sink());
        self.answers.finish();
        self.folder.alarms.detach(stream);
        Message::Done.send(&mut &**stream)
    }
}
