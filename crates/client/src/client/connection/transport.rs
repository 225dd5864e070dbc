//! Lets `PagedSession` send its requests on a real connection.

use std::time::Instant;

use dqlitepy_session_rules::transport::Connection;

use super::{Broken, Conn};
use crate::wire::{Request, Response};

impl Connection for Conn {
    #[inline]
    fn call(&mut self, request: &Request<'_>, deadline: Instant) -> Result<Response<'_>, Broken> {
        Self::call(self, request, deadline)
    }

    #[inline]
    fn cluster(&mut self, expected: u64, deadline: Instant) -> Result<u64, Broken> {
        Self::cluster(self, expected, deadline)
    }

    #[inline]
    fn note_version(&mut self, index: u64) {
        Self::note_version(self, index);
    }

    #[inline]
    fn unchanged_version(&self, needs_lease: bool) -> Option<u64> {
        Self::unchanged_version(self, needs_lease)
    }

    #[inline]
    fn wants_deltas(&self) -> bool {
        self.is_distant()
    }
}
