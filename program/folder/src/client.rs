//! A connection from the preloaded library.

use std::fs::{self, File};
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use dqlitepy_base::failure::{Cause, Failure};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg, sockopt};

use crate::plain::COPY_STEP;
use crate::protocol::{self, Message};
use crate::refusal::{Answer, Refusal};
use crate::requests::Caller;

/// How long the program may take for its own call. Other requests wait meanwhile.
const CALL_PATIENCE: Duration = Duration::from_secs(20);

pub(crate) struct Client<'a>(pub(crate) &'a UnixStream);

impl Client<'_> {
    /// Sends an open file as the last reply.
    pub(crate) fn send_descriptor(&self, file: File) -> io::Result<()> {
        let (mut bytes, mut space) = (Vec::new(), [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
        Message::Descriptor.send(&mut bytes)?;
        let (first, rest) = bytes.split_at(1);
        {
            let files = [file.as_fd()];
            let mut control = SendAncillaryBuffer::new(&mut space);
            control.push(SendAncillaryMessage::ScmRights(&files));
            sendmsg(self.0, &[IoSlice::new(first)], &mut control, SendFlags::NOSIGNAL)?;
        }
        // Before the program continues, so that its descriptor is the last one when it closes that.
        drop(file);
        io::Write::write_all(&mut &*self.0, rest)?;
        self.0.shutdown(Shutdown::Write)
    }

    /// Returns the user and the group of the process.
    pub(crate) fn owner(&self) -> Option<[u32; 2]> {
        sockopt::socket_peercred(self.0)
            .ok()
            .map(|peer| [peer.uid.as_raw(), peer.gid.as_raw()])
    }

    /// Returns the permissions of the process's new files, if its umask hides them from other users.
    pub(crate) fn private_mode(&self) -> Option<u32> {
        let pid = sockopt::socket_peercred(self.0).ok()?.pid.as_raw_pid();
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let mask = u32::from_str_radix(status.lines().find_map(|line| line.strip_prefix("Umask:"))?.trim(), 8).ok()?;
        (mask & 0o044 != 0).then_some(0o644 & !mask)
    }

    fn result(&mut self, patience: Duration) -> Answer<()> {
        self.0.set_read_timeout(Some(patience))?;
        match Message::receive(&mut self.0) {
            Ok(Message::Done) => Ok(()),
            Ok(Message::Refused { errno, .. }) => Err(Refusal::new(errno, "")),
            _ => Err(Failure {
                cause: Cause::Unknown,
                message: "the program has not answered".to_owned(),
            }
            .into()),
        }
    }
}

impl Caller for Client<'_> {
    fn upload(&mut self, copy: &Path) -> Answer<(String, u32)> {
        Message::SendFile.send(&mut self.0)?;
        let Message::Upload { size, mode, stamp } = Message::receive(&mut self.0)? else {
            return Err(protocol::unexpected().into());
        };
        protocol::copy(&mut self.0, &mut File::create_new(copy)?, size)?;
        Ok((stamp, mode))
    }

    fn download(&mut self, mut file: File) -> Answer<()> {
        let size = file.metadata()?.len();
        Message::File(size).send(&mut self.0)?;
        protocol::copy(&mut file, &mut self.0, size)?;
        self.result(COPY_STEP)
    }

    fn call(&mut self) -> Answer<()> {
        Message::Call.send(&mut self.0)?;
        self.result(CALL_PATIENCE)
    }
}
