//! `dqlitepy run --attach`: runs a further program with the node and the folder of a running `dqlitepy run`.

use std::env;
use std::ffi::OsString;
use std::io::{self, Read};
use std::net::Shutdown;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::Path;
use std::sync::OnceLock;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use dqlitepy_base::terminal::warn;
use dqlitepy_cluster::leases::RESTORER;
use dqlitepy_folder::protocol::{self, Message, variable};
use dqlitepy_folder::{Record, data_directory};

use super::deadlines::{self, Standing};
use super::descendants;
use super::mount;
use super::parts::{Parts, lease_variable};
use super::program;
use super::starting;
use super::status::{Exit, NEEDS_OPERATOR, NOT_ACTIVE, NOT_RUNNING, WRONG_ARGUMENTS};
use super::supervisor::Supervisor;

/// How long `run` may take to start, and to accept this process.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long a `run` that was launched together with this process may take to mark its directory.
const HEAD_START: Duration = Duration::from_secs(2);
/// How long a job that has ended waits for a sign of life from `run`.
const SILENCE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);

struct Attached {
    record: Record,
    stream: UnixStream,
    /// The active host's token, under `--one-instance`.
    lease: Option<String>,
}

pub(super) fn run(directory: &Path, program: &[OsString]) -> Result<i32, Exit> {
    refuse_other_options()?;
    program::check(program, false)?;
    let Attached { record, stream, lease } = wait_for_run(directory)?;
    let is_mounted = dqlitepy_mount::is_mounted(&record.folder);
    program::check(program, !is_mounted)?;
    let mut environment = if is_mounted {
        mount::environment(&record.folder)
    } else {
        Parts::find()?.environment(&record, lease.as_deref())
    };
    environment.extend(lease.map(|lease| lease_variable(&record, &lease)));
    environment.push((variable::ATTACHED, "1".into()));
    let supervisor = Supervisor::new(false, || {})?;
    let (reason_to_stop, wake) = (OnceLock::new(), supervisor.waker());
    let must_stop = || reason_to_stop.get().cloned().map(|(code, reason)| Exit(code, reason));
    let child = supervisor.start(program, environment)?;
    let ended = thread::scope(|scope| {
        let (listening, closed) = mpsc::channel::<()>();
        scope.spawn(|| {
            let _listening = listening;
            // If `run` ends, the program keeps its connections while the cluster has a majority, and cannot open new ones.
            while let Ok(message) = Message::receive(&mut &stream) {
                match message {
                    Message::Warning(text) => warn(&format!("dqlitepy: {text}")),
                    Message::Stop(reason) => drop(reason_to_stop.set((NEEDS_OPERATOR, reason)).map(|()| wake())),
                    _ => return,
                }
            }
            if is_mounted {
                let reason = "the program was killed, because `dqlitepy run` has ended with its mount";
                let _ = reason_to_stop.set((NOT_RUNNING, reason.to_owned())).map(|()| wake());
            }
        });
        let ended = supervisor.wait(child, must_stop);
        if ended.is_err() {
            descendants::kill_all();
        }
        let _ = stream.shutdown(Shutdown::Write);
        // `run` now imports what the job has copied, which may take any time.
        while closed.recv_timeout(HEAD_START) == Err(RecvTimeoutError::Timeout) {
            if is_silent(&record, SILENCE) {
                let message = "the job has ended, but `dqlitepy run` does not answer. SQLite files that the job has copied may \
                    not be replicated yet";
                let _ = reason_to_stop.set((NOT_RUNNING, message.to_owned()));
                let _ = stream.shutdown(Shutdown::Read);
            }
        }
        ended
    });
    must_stop().map_or(ended, Err)
}

/// Looks at the command line itself, because clap would also refuse the variables that a job shares with its service.
fn refuse_other_options() -> Result<(), Exit> {
    let words = env::args_os().map(|word| word.to_string_lossy().into_owned());
    let mut options = words
        .take_while(|word| word != "--")
        .filter(|word| word.starts_with("--"));
    match options.find(|option| !matches!(option.split('=').next(), Some("--attach" | "--config"))) {
        Some(option) => Err(Exit(
            WRONG_ARGUMENTS,
            format!(
                "--attach cannot be used with {option}. What to do: leave it out; the job gets the settings of the running node"
            ),
        )),
        None => Ok(()),
    }
}

/// Tells whether a `run` listens for jobs of this data directory.
pub(super) fn is_served(data: &Path) -> bool {
    let dial = |record: Record| UnixStream::connect_addr(&SocketAddr::from_abstract_name(record.socket)?);
    Record::read(data).is_ok_and(|record| dial(record).is_ok())
}

/// Connects to the `run` of the directory, and waits for one that is starting.
fn wait_for_run(directory: &Path) -> Result<Attached, Exit> {
    let (began, mut has_told) = (Instant::now(), false);
    let mut last_seen = began;
    loop {
        let data = data_directory(directory);
        let hangs = Record::read(&data).is_ok_and(|record| is_silent(&record, HEAD_START));
        // Before the attempt, because `run` listens at both of its sockets before it removes the mark.
        let outcome = if hangs || starting::is_marked(&data) {
            Ok(None)
        } else {
            attempt(&data)
        };
        let absence = match outcome {
            Ok(Some(attached)) => return Ok(attached),
            Err(exit) if exit.0 != NOT_RUNNING => return Err(exit),
            other => other.err(),
        };
        // Just before the mount, its cover hides a data directory in the folder.
        match absence {
            Some(exit) if last_seen.elapsed() >= HEAD_START => return Err(exit),
            Some(_) => {}
            None => last_seen = Instant::now(),
        }
        if last_seen - began >= HEAD_START {
            let state = if hangs { "does not answer" } else { "is still starting" };
            let state = format!("the `dqlitepy run` of {} {state}", directory.display());
            if began.elapsed() >= PATIENCE {
                let advice = "What to do: see in its log what it waits for, and try again";
                return Err(Exit(NOT_RUNNING, format!("{state}. {advice}")));
            }
            if !std::mem::replace(&mut has_told, true) {
                warn(&format!("dqlitepy: {state}; waiting up to {} s", PATIENCE.as_secs()));
            }
        }
        thread::sleep(POLL);
    }
}

/// Returns None while it is undecided whether this host becomes active.
fn attempt(data: &Path) -> Result<Option<Attached>, Exit> {
    // A first start writes the record only when the cluster has formed, so a later attempt may succeed.
    let code = if Record::is_missing(data) {
        NOT_RUNNING
    } else {
        NEEDS_OPERATOR
    };
    let record = Record::read(data).map_err(|failure| Exit(code, failure.message))?;
    let absent = |error: io::Error| {
        let message = format!(
            "no `dqlitepy run` is ready for {} ({error}). What to do: start it, or see in its log why it has ended",
            data.display()
        );
        Exit(NOT_RUNNING, message)
    };
    let lease = match deadlines::ask(&record.socket, record.user, &record.token) {
        Ok((Standing::Active(token), _)) => Some(token),
        Ok((Standing::Undecided, _)) => return Ok(None),
        Ok((Standing::Waiting(holder), _)) if holder == RESTORER => {
            let message = "a restore has stopped the program, so nothing was run. What to do: wait for its end";
            return Err(Exit(NOT_ACTIVE, message.to_owned()));
        }
        Ok((Standing::Waiting(holder), _)) => {
            let message =
                format!("this host is not active, so nothing was run. What to do: run the command on {holder}");
            return Err(Exit(NOT_ACTIVE, message));
        }
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => None,
        Err(error) => return Err(absent(error)),
    };
    let stream = connect(&record).map_err(absent)?;
    Ok(Some(Attached { record, stream, lease }))
}

/// Returns whether `run` hangs. Otherwise it closes a connection without a request at once.
fn is_silent(record: &Record, patience: Duration) -> bool {
    let ask = || -> io::Result<usize> {
        let mut stream = UnixStream::connect_addr(&SocketAddr::from_abstract_name(&record.socket)?)?;
        stream.set_read_timeout(Some(patience))?;
        stream.shutdown(Shutdown::Write)?;
        stream.read(&mut [0])
    };
    ask().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

fn connect(record: &Record) -> io::Result<UnixStream> {
    let mut stream = UnixStream::connect_addr(&SocketAddr::from_abstract_name(&record.socket)?)?;
    if rustix::net::sockopt::socket_peercred(&stream)?.uid.as_raw() != record.user {
        return Err(io::Error::other("its socket belongs to another user"));
    }
    Message::Token(record.token.clone()).send(&mut stream)?;
    Message::Attach.send(&mut stream)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    match Message::receive(&mut stream)? {
        Message::Done => stream.set_read_timeout(None).map(|()| stream),
        Message::Stop(_) => Err(io::Error::other("it is stopping")),
        _ => Err(protocol::unexpected()),
    }
}
