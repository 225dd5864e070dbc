//! `dqlitepy run --attach`: runs a further program with the node and the folder of a running `dqlitepy run`.

use std::env;
use std::ffi::OsString;
use std::io;
use std::net::Shutdown;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::Path;
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use super::parts::Parts;
use super::program;
use super::protocol::{self, Message, variable};
use super::record::{Record, data_directory};
use super::status::{Exit, NEEDS_OPERATOR, NOT_RUNNING, WRONG_ARGUMENTS};
use super::supervisor::Supervisor;
use crate::terminal::warn;

/// How long `run` may take to accept this process.
const PATIENCE: Duration = Duration::from_secs(60);

pub(super) fn run(directory: &Path, program: &[OsString]) -> Result<i32, Exit> {
    refuse_other_options()?;
    program::check(program)?;
    let data = data_directory(directory);
    // A first start writes the record only when the cluster has formed, so a later attempt may succeed.
    let code = if Record::is_missing(&data) {
        NOT_RUNNING
    } else {
        NEEDS_OPERATOR
    };
    let record = Record::read(&data).map_err(|failure| Exit(code, failure.message))?;
    let mut environment = Parts::find()?.environment(&record);
    environment.push((variable::ATTACHED, "1".into()));
    let stream = connect(&record).map_err(|error| {
        let message = format!(
            "no `dqlitepy run` is ready for {} ({error}). What to do: start it",
            directory.display()
        );
        Exit(NOT_RUNNING, message)
    })?;
    let supervisor = Supervisor::new(false, || {})?;
    let (reason_to_stop, wake) = (OnceLock::new(), supervisor.waker());
    let must_stop = || reason_to_stop.get().cloned().map(|reason| Exit(NEEDS_OPERATOR, reason));
    let child = supervisor.start(program, environment)?;
    let ended = thread::scope(|scope| {
        scope.spawn(|| {
            // If `run` ends, the program keeps its connections while the cluster has a majority, and cannot open new ones.
            while let Ok(message) = Message::receive(&mut &stream) {
                match message {
                    Message::Warning(text) => warn(&format!("dqlitepy: {text}")),
                    Message::Stop(reason) => drop(reason_to_stop.set(reason).map(|()| wake())),
                    _ => return,
                }
            }
        });
        let ended = supervisor.wait(child, must_stop);
        if ended.is_err() {
            supervisor.end_all(Duration::ZERO);
        }
        let _ = stream.shutdown(Shutdown::Write);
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
    match options.find(|option| option.split('=').next() != Some("--attach")) {
        Some(option) => Err(Exit(WRONG_ARGUMENTS, format!("--attach cannot be used with {option}"))),
        None => Ok(()),
    }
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
