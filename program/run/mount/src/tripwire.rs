//! Has the kernel kill a process or a process group when this process dies, however it does.
//!
//! Both ends of a socket pair ask for SIGKILL in place of SIGIO. Whichever the kernel closes first, the other one reports it.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::net::UnixStream;

use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

/// The crate libc lacks it.
const F_SETSIG: i32 = 10;

/// Dropping it kills nobody.
pub struct Tripwire([UnixStream; 2]);

impl Tripwire {
    /// `target` is the id of a process, or the negative one of a group. A later process with that id is not hit. The kernel keeps
    /// `kept` open until it has sent the signal.
    pub fn new(target: i32, kept: Option<BorrowedFd<'_>>) -> io::Result<Self> {
        let wire = Self(UnixStream::pair()?.into());
        if kept.is_some() {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut files = SendAncillaryBuffer::new(&mut space);
            files.push(SendAncillaryMessage::ScmRights(kept.as_slice()));
            sendmsg(&wire.0[0], &[IoSlice::new(&[0])], &mut files, SendFlags::empty())?;
        }
        wire.control(libc::F_SETOWN, target)?;
        wire.control(F_SETSIG, libc::SIGKILL)?;
        wire.control(libc::F_SETFL, libc::O_ASYNC)?;
        Ok(wire)
    }

    /// Kills the target now.
    pub(crate) fn trip(self) {
        let _ = self.0[0].shutdown(std::net::Shutdown::Both);
    }

    #[expect(unsafe_code, reason = "rustix lacks these commands")]
    fn control(&self, command: i32, argument: i32) -> io::Result<()> {
        for end in &self.0 {
            // SAFETY: the descriptor is open, and the commands of this file take an integer.
            if unsafe { libc::fcntl(end.as_raw_fd(), command, argument) } == -1 {
                return Err(io::Error::last_os_error());
            }
        }
        Ok(())
    }
}

impl Drop for Tripwire {
    fn drop(&mut self) {
        let _ = self.control(libc::F_SETFL, 0);
    }
}
