//! Keeps some connections beyond a node's limit for administration, so that full pools do not lock the operator out.
//!
//! All clients begin with the same request, so the listener admits them all, and decides when they open a database. The reserve
//! guards against mistakes, not against attackers: a client states its own name.

use super::hold::{NOT_LEADER, OPEN};
use crate::net::IS_FULL;
use crate::wire::{Header, Process, Refused, Request};

/// The name of the command-line program's processes, whose backups and checks need sessions. A version may follow it.
const PROGRAM: &str = "dqlitepy";

/// Returns the number of reserved connections of a node with the limit `most`.
pub(super) fn size(most: usize) -> usize {
    // Each of a backup's eight threads keeps one session while it waits for another. Tiny limits lack the descriptors for that.
    (most / 8).clamp(if most < 64 { 0 } else { 16 }, 32)
}

pub(super) fn refusal(most: usize) -> Refused {
    Refused {
        code: NOT_LEADER,
        message: format!("{IS_FULL} of {most}"),
    }
}

/// How full the node was when a client arrived.
#[derive(Clone, Copy)]
pub(super) struct Occupancy {
    pub(super) served: usize,
    pub(super) most: usize,
}

impl Occupancy {
    /// Fails if the request opens a database, and there is no room for this client's session.
    pub(super) fn check(self, header: Header, body: &[u8]) -> Result<(), Refused> {
        if self.served < self.most || header.kind != OPEN {
            return Ok(());
        }
        let process = match Request::decode(header, body)? {
            Request::Open { vfs, .. } => str::from_utf8(vfs).ok().and_then(Process::announced),
            _ => None,
        };
        // The program has pools too, for HTTP. The last quarter stays free for `status`, `sessions`, `end` and the members.
        if process.is_some_and(|it| it.name.starts_with(PROGRAM)) && self.served < self.most + size(self.most) * 3 / 4 {
            return Ok(());
        }
        let mut refused = refusal(self.most);
        refused.message += ". What to do: close connections, or raise the node's `ulimit -n` to 4096";
        Err(refused)
    }
}
