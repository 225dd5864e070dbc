//! Prints the log's warnings and errors for a program that has asked for that, and has set no log callback.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use rustix::io::{Errno, FdFlags, fcntl_getfd, write};

use crate::log::{self, Level};
use crate::sys;

/// A line is dropped if stderr stays full for this long, because the removal of the callback at exit waits for that line.
const LONGEST_WAIT: Duration = Duration::from_millis(500);

/// Applies to this process and its forked children. `is_reserved` says that descriptor 2 never becomes another file.
pub fn print_warnings(is_reserved: bool) {
    log::set_fallback(if is_reserved { print } else { print_unless_reused }, sys::spawn);
}

/// Prints nothing if descriptor 2 has close-on-exec. The program has then probably closed stderr, and its next file has got that
/// number.
fn print_unless_reused(level: Level, message: &str) {
    if fcntl_getfd(io::stderr()).is_ok_and(|flags| !flags.contains(FdFlags::CLOEXEC)) {
        print(level, message);
    }
}

fn print(level: Level, message: &str) {
    // The standard library's lock of stderr is never taken, because a forked child could inherit it locked.
    let _ = write_all(io::stderr().as_fd(), line(level, message).as_bytes());
}

/// Escapes control characters, because a message can quote a client's SQL.
fn line(level: Level, message: &str) -> String {
    let kind = if level == Level::Error { "error" } else { "warning" };
    let mut line = format!("libdqlitepy: {kind}: ");
    for character in message.chars() {
        match character.is_control() {
            true => line.extend(character.escape_default()),
            false => line.push(character),
        }
    }
    line + "\n"
}

fn write_all(stderr: BorrowedFd<'_>, mut rest: &[u8]) -> io::Result<()> {
    let deadline = Instant::now() + LONGEST_WAIT;
    while !rest.is_empty() && sys::wait_writable(stderr, deadline)? {
        // A pipe that is writable takes PIPE_BUF bytes without blocking.
        match write(stderr, &rest[..rest.len().min(libc::PIPE_BUF)]) {
            Ok(written @ 1..) => rest = &rest[written..],
            Err(Errno::AGAIN | Errno::INTR) if Instant::now() < deadline => {}
            _ => break,
        }
    }
    Ok(())
}
