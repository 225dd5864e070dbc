//! Reads a certificate that the program dqlitepy publishes on an abstract Unix socket (program/connect/src/publisher.rs).

use std::io::{self, ErrorKind, Read};
use std::time::Duration;

use socket2::{Domain, SockAddr, Socket, Type};

use crate::sys;

const PATIENCE: Duration = Duration::from_secs(10);
const LONGEST: u64 = 64 << 10;

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Published {
    name: String,
    user: u32,
}

impl Published {
    /// The socket's name is `dqlitepy-certificate:USER:RANDOM`, and the setting has an @ before it.
    pub(super) fn parse(setting: &str) -> Option<Self> {
        let name = setting.strip_prefix('@')?;
        let (user, _) = name.strip_prefix("dqlitepy-certificate:")?.split_once(':')?;
        Some(Self {
            name: format!("\0{name}"),
            user: user.parse().ok()?,
        })
    }

    pub(super) fn read(&self) -> io::Result<Vec<u8>> {
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        // The second one also limits `connect`.
        socket.set_read_timeout(Some(PATIENCE))?;
        socket.set_write_timeout(Some(PATIENCE))?;
        socket.connect(&SockAddr::unix(&self.name)?)?;
        // Anybody can take the name when its owner has ended. In a user namespace, our own user has another number.
        if !sys::peer_user(&socket).is_some_and(|user| user == self.user || user == sys::user()) {
            return Err(ErrorKind::PermissionDenied.into());
        }
        let mut content = Vec::new();
        socket.take(LONGEST).read_to_end(&mut content)?;
        Ok(content)
    }
}
