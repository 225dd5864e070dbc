//! Reports a service's state to systemd, and finds out whether stderr is its journal (sd_notify(3), systemd.exec(5)).

use std::env;
use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Mutex;
use std::time::Duration;

use super::stderr;

/// How long a message waits for room in the socket of a service manager that does not read.
const PATIENCE: Duration = Duration::from_secs(2);

static STATUS: Mutex<String> = Mutex::new(String::new());

/// Sets the line that `systemctl status` shows, unless it shows that already.
pub fn notify_status(status: &str) {
    if STATUS.lock().is_ok_and(|shown| *shown != status) {
        notify(&format!("STATUS={}", status.replace('\n', " ")));
    }
}

/// Sends assignments such as `READY=1`, one in each line. Does nothing unless systemd has asked for them.
pub fn notify(state: &str) {
    if let (Some((_, status)), Ok(mut shown)) = (state.split_once("STATUS="), STATUS.lock()) {
        status.clone_into(&mut shown);
    }
    if let Some(socket) = env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) {
        // The variable may be inherited from a service that has ended. Otherwise systemd reports the missing message.
        if send(&socket, state).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            stderr::write(format!(
                "Warning: NOTIFY_SOCKET is not being read, so {state:?} was dropped.\n"
            ));
        }
    }
}

fn send(socket: &OsStr, state: &str) -> io::Result<usize> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(PATIENCE))?;
    sender.send_to_addr(format!("{state}\n").as_bytes(), &address)
}

/// Returns true if stderr is the journal. `JOURNAL_STREAM` alone does not say so, because a process inherits it when its stderr
/// is redirected, and so do the terminals of a desktop session.
pub(super) fn is_journal() -> bool {
    let (Ok(stream), Ok(stderr)) = (env::var("JOURNAL_STREAM"), rustix::fs::fstat(io::stderr())) else {
        return false;
    };
    stream == format!("{}:{}", stderr.st_dev, stderr.st_ino)
}
