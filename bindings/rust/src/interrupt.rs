//! Ends the calls of other threads.

use crate::ffi;

/// Interrupts the calls on one connection, client or node, from any thread. It does nothing once that is dropped.
///
/// Two handles are equal if they belong to the same connection, client or node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InterruptHandle(pub(crate) Target);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Connection(u64),
    Client(u64),
    Node(u64),
}

impl InterruptHandle {
    /// Ends the calls that run now; later ones are not affected. Does not block.
    ///
    /// The calls fail with [`Interrupted`](crate::ErrorKind::Interrupted) if nothing was changed, with
    /// [`Unknown`](crate::ErrorKind::Unknown) if something may have been, and inside a transaction with
    /// [`TransactionLost`](crate::ErrorKind::TransactionLost).
    pub fn interrupt(&self) {
        // SAFETY: the functions take any number, and the library never reuses a handle.
        unsafe {
            match self.0 {
                Target::Connection(handle) => ffi::dqlitepy_session_interrupt(handle),
                Target::Client(handle) => ffi::dqlitepy_client_interrupt(handle),
                Target::Node(handle) => ffi::dqlitepy_node_interrupt(handle),
            }
        };
    }
}
