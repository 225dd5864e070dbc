//! Decides whom a *private* node serves without a certificate: its own user, root, and clients that send its key.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use socket2::Socket;

use crate::error::{Error, Result};
use crate::log;
use crate::net::key::Key;
use crate::net::{self, ListenSocket};
use crate::sys;

/// `dqlitepy run` writes this file into the data directory. It holds for every program that serves the directory.
const FILE: &str = "private.key";

pub(crate) struct Private {
    /// None if the file is damaged. The node is private all the same.
    key: Option<Key>,
    /// The node's user, unless the kernel reports other users with the same id.
    user: Option<u32>,
}

impl Private {
    /// Returns None if the node serves everybody.
    pub(crate) fn read(directory: &Path, socket: &ListenSocket) -> Result<Option<Self>> {
        let Some(content) = Self::read_key(directory)? else {
            return Ok(None);
        };
        if !socket.is_loopback() {
            log::warn(format_args!(
                "the node is not private, because it listens on an address for other hosts"
            ));
            return Ok(None);
        }
        let maps_all_users =
            || fs::read_to_string("/proc/self/uid_map").is_ok_and(|map| map.ends_with(" 4294967295\n"));
        Ok(Some(Self {
            key: content.trim_ascii().try_into().ok(),
            user: Some(sys::user()).filter(|user| *user != sys::NOBODY || maps_all_users()),
        }))
    }

    pub(crate) fn read_key(directory: &Path) -> Result<Option<Vec<u8>>> {
        let path = directory.join(FILE);
        match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => read
                .map(Some)
                .map_err(|error| Error::internal(format!("reading {}: {error}", path.display()))),
        }
    }

    pub(super) fn serves_user_of(&self, client: &Socket) -> bool {
        net::peer_user(client).is_some_and(|user| user == 0 || Some(user) == self.user)
    }

    /// Takes the same time wherever the keys differ.
    pub(super) fn has_key(&self, sent: &Key) -> bool {
        let difference = |own: Key| (own.iter().zip(sent)).fold(0, |bits, (a, b)| std::hint::black_box(bits | (a ^ b)));
        self.key.map(difference) == Some(0)
    }
}
