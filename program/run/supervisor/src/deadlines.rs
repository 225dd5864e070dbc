//! Carries the lease from `run` to the reapers, so that they end their processes in time even if `run` hangs.
//!
//! A client of the socket sends the secret of `run.json`. The active host answers with its token, and then with each new deadline.

use std::io::{self, ErrorKind, Read};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::sync::Arc;
use std::time::Duration;
use std::{env, thread};

use dqlitepy_common::threads::SpawnDetached;
use dqlitepy_folder::Record;
use dqlitepy_folder::protocol::{self, Message};
use dqlitepy_instance::{Deadlines, Order};
use rustix::process::{Signal, getpid, kill_process};

use super::activity::{Activity, Phase};
use super::grant::{Notice, deadlines_in};
use super::parts::LEASE_VARIABLE;
use super::{clock, descendants};

const PATIENCE: Duration = Duration::from_secs(60);
/// Timeouts do not count the time that a host is suspended, so the clock is read at least this often.
const LONGEST_WAIT: Duration = Duration::from_millis(200);
const SHORTEST_WAIT: Duration = Duration::from_millis(10);

/// What `run` says about its host.
pub(super) enum Standing {
    /// It has the lease with this token.
    Active(String),
    /// The host with this address has the lease.
    Waiting(String),
    Undecided,
}

fn address(socket: &str) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("{socket}/lease"))
}

pub(super) fn listen(record: &Record, activity: &Arc<Activity>) -> io::Result<()> {
    let listener = UnixListener::bind_addr(&address(&record.socket)?)?;
    let shared = (record.token.clone(), Arc::clone(activity));
    let accept = move || {
        for stream in listener.incoming() {
            let (secret, activity) = shared.clone();
            let spawn = |stream| thread::Builder::new().spawn_detached(move || answer(stream, &secret, &activity));
            if stream.and_then(spawn).is_err() {
                thread::sleep(LONGEST_WAIT);
            }
        }
    };
    thread::Builder::new()
        .name("run-deadlines".to_owned())
        .spawn(accept)
        .map(drop)
}

fn answer(mut stream: UnixStream, secret: &str, activity: &Activity) -> io::Result<()> {
    stream.set_read_timeout(Some(PATIENCE))?;
    // Hashes are compared, so that the time taken tells nothing about the secret.
    let hash = |text: &str| ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    if !matches!(Message::receive(&mut stream)?, Message::Token(it) if hash(&it).as_ref() == hash(secret).as_ref()) {
        return Err(protocol::unexpected());
    }
    match activity.phase() {
        Phase::Running(_, Some(grant)) if grant.is_valid() => {
            Message::Token(grant.token.clone()).send(&mut stream)?;
            stream.set_read_timeout(None)?;
            grant.attend(&Arc::new(stream));
            Ok(())
        }
        Phase::Waiting(holder) => Message::Stop(holder).send(&mut stream),
        _ => Message::Pass.send(&mut stream),
    }
}

/// Fails with `ConnectionRefused` if no `run --one-instance` listens.
pub(super) fn ask(socket: &str, user: u32, secret: &str) -> io::Result<(Standing, UnixStream)> {
    let mut stream = UnixStream::connect_addr(&address(socket)?)?;
    if rustix::net::sockopt::socket_peercred(&stream)?.uid.as_raw() != user {
        return Err(io::Error::other("its socket belongs to another user"));
    }
    stream.set_read_timeout(Some(PATIENCE))?;
    Message::Token(secret.to_owned()).send(&mut stream)?;
    let standing = match Message::receive(&mut stream)? {
        Message::Token(token) => Standing::Active(token),
        Message::Stop(holder) => Standing::Waiting(holder),
        _ => Standing::Undecided,
    };
    Ok((standing, stream))
}

/// Makes this reaper obey the lease that its environment names, if there is one. It gets `end_all` at the first deadline.
pub(super) fn obey(end_all: Signal) -> io::Result<()> {
    let Ok(text) = env::var(LEASE_VARIABLE) else {
        return Ok(());
    };
    let [socket, user, secret, token] = text.split(' ').collect::<Vec<_>>()[..] else {
        return Err(protocol::unexpected());
    };
    let (standing, mut stream) = ask(socket, user.parse().map_err(io::Error::other)?, secret)?;
    let mut notice = Notice::default();
    if matches!(standing, Standing::Active(present) if present == token) {
        stream.read_exact(&mut notice)?;
    }
    if deadlines_in(notice).order(clock::now()) != Order::Run {
        return Err(io::Error::other("this host is no longer active"));
    }
    thread::Builder::new()
        .spawn(move || enforce(&stream, deadlines_in(notice), end_all))
        .map(drop)
}

/// Runs until the reaper exits.
fn enforce(mut stream: &UnixStream, mut deadlines: Deadlines, end_all: Signal) {
    let mut bytes = [0; 512 * size_of::<Notice>()];
    loop {
        let wait = deadlines
            .terminate
            .saturating_sub(clock::now())
            .clamp(SHORTEST_WAIT, LONGEST_WAIT);
        let read = stream
            .set_read_timeout(Some(wait))
            .and_then(|()| stream.read(&mut bytes));
        match read.map(|size| bytes[..size].as_chunks().0.last().copied()) {
            Ok(Some(notice)) => deadlines = deadlines_in(notice),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            // `run` has died.
            _ => {
                deadlines.terminate = Duration::ZERO;
                thread::sleep(SHORTEST_WAIT);
            }
        }
        let order = deadlines.order(clock::now());
        if order == Order::Kill {
            descendants::signal_all(Signal::KILL);
        }
        if order != Order::Run {
            let _ = kill_process(getpid(), end_all);
        }
    }
}
