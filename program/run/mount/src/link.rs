//! Sends requests to the folder through its socket, as the preloaded library does. The folder logs its refusals.

use std::fs::File;
use std::io::{self, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};

use dqlitepy_folder::Record;
use dqlitepy_folder::protocol::{self, Message};
use parking_lot::Mutex;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

use crate::beneath::fail;

pub(crate) struct Socket {
    pub(crate) record: Record,
    /// The fence of the program's instance, or "".
    pub(crate) fence: Mutex<String>,
}

/// The connection of one request, and the file that came through it.
pub(crate) struct Link {
    pub(crate) stream: UnixStream,
    pub(crate) file: Option<File>,
}

impl Socket {
    /// Returns the first reply.
    pub(crate) fn ask(&self, request: &Message) -> io::Result<(Message, Link)> {
        let token = format!("{},{}", self.record.token, self.fence.lock());
        let mut bytes = Vec::new();
        Message::Token(token.trim_end_matches(',').to_owned()).send(&mut bytes)?;
        request.send(&mut bytes)?;
        let mut stream = UnixStream::connect_addr(&SocketAddr::from_abstract_name(&self.record.socket)?)?;
        stream.write_all(&bytes)?;
        let mut link = Link { stream, file: None };
        Ok((link.receive()?, link))
    }

    /// Returns the name and the fences of the database that SQLite opens at this path, or None if the file is no database.
    pub(crate) fn open(&self, path: &str) -> io::Result<Option<[String; 2]>> {
        // The kernel has created the empty file of a new database.
        let request = Message::Open {
            path: path.to_owned(),
            creates: false,
        };
        let (Message::Database(settings), _) = self.ask(&request)? else {
            return Ok(None);
        };
        let value = |wanted: &str| {
            let found = settings.as_chunks().0.iter().find(|[key, _]| key == wanted);
            found.map(|[_, value]| value.clone()).ok_or_else(protocol::unexpected)
        };
        Ok(Some([value("database")?, value("fence")?]))
    }
}

impl Link {
    pub(crate) fn receive(&mut self) -> io::Result<Message> {
        // The content of a file may follow a message, so nothing is read ahead.
        match Message::receive(self)? {
            Message::Refused { errno, .. } => fail(errno),
            reply => Ok(reply),
        }
    }

    /// Reports the result of a step that the folder has asked for, and returns its next message.
    pub(crate) fn report(&mut self, result: io::Result<()>) -> io::Result<Message> {
        let refused = |error: io::Error| Message::Refused {
            errno: error.raw_os_error().unwrap_or(libc::EIO),
            message: String::new(),
        };
        result.map_or_else(refused, |()| Message::Done).send(&mut self.stream)?;
        self.receive()
    }
}

impl Read for Link {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let received = recvmsg(
            &self.stream,
            &mut [IoSliceMut::new(into)],
            &mut control,
            RecvFlags::CMSG_CLOEXEC,
        )?;
        if let Some(RecvAncillaryMessage::ScmRights(mut files)) = control.drain().next() {
            self.file = files.next().map(File::from);
        }
        Ok(received.bytes)
    }
}
