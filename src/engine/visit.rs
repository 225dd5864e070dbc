//! Hands client connections to dqlite's C code, and lets that code call Rust to validate the clients' requests.

pub(crate) mod shared_state;

use std::ffi::{c_uint, c_void};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, IntoRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr::{self, NonNull};
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use super::{Engine, Raw, cipher, sys};
use crate::error::{Error, Kind, Result};
use crate::tls::SharedSession;

/// The limits on the connections of clients in other processes. They apply once a client has sent its first request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The maximum total size of partly received requests on all connections, in bytes.
    pub(crate) arriving: u64,
    /// The maximum time that a client may pause in the middle of sending a request.
    pub(crate) pause: Duration,
    /// The timeout for a client to read its response.
    pub(crate) unread: Duration,
    /// The timeout for a client's TCP acknowledgement of sent data. If the client has merely stopped reading, `unread` applies
    /// instead.
    pub(crate) unacknowledged: Duration,
}

/// An event on the connection of a client in another process.
#[derive(Debug)]
pub(crate) enum Event<'a> {
    /// The client has connected. The answer false keeps it, and closes idle connections of the SQLite extension to make room.
    Arrived,
    /// A request's header has arrived, but not its body.
    Header(&'a [u8; 8]),
    /// The body of a request has arrived, after its `Header` event.
    Body(&'a [u8]),
    /// The client has paused for longer than `Limits::pause` in the middle of a request.
    Paused,
    /// The total size of the partly received requests on all connections exceeds `Limits::arriving`.
    Flooded,
}

/// The request validator and access rights for the connection of a client in another process. dqlite's C code drops this value when
/// it has finished with the connection.
pub(crate) struct Check {
    /// The callback that validates each event, and returns false to close the connection. It runs on the event loop, so it must
    /// be quick.
    pub(crate) ask: Box<dyn FnMut(Event<'_>) -> bool + Send>,
    /// Whether the client's certificate allows only reading.
    pub(crate) read_only: bool,
}

impl Engine {
    /// Hands a connection to dqlite's C code. The connection's client is in another process. `first` holds the bytes already read
    /// from the socket. They may contain at most one request, which the caller must have validated.
    pub(crate) fn take(
        &self,
        socket: OwnedFd,
        first: &[u8],
        check: Check,
        session: Option<SharedSession>,
    ) -> Result<()> {
        let read_only = check.read_only;
        let data = Box::into_raw(Box::new(check));
        self.hand_over(socket, first, data.cast(), read_only, ptr::null_mut(), session)
            .inspect_err(|_| {
                // SAFETY: just made from a box, and the glue did not take it.
                drop(unsafe { Box::from_raw(data) });
            })
    }

    /// Opens an in-process connection in blocking mode. Also returns a `Path` for requests that bypass the socket.
    pub(crate) fn dial(self: &Arc<Self>) -> Result<(UnixStream, Path)> {
        let failed = |error: io::Error| Error::internal(format!("connecting to the node's own engine: {error}"));
        let (ours, theirs) = UnixStream::pair().map_err(failed)?;
        let path = Path::new(self).ok_or_else(|| failed(io::ErrorKind::OutOfMemory.into()))?;
        self.hand_over(theirs.into(), &[], ptr::null_mut(), false, path.raw.as_ptr(), None)?;
        Ok((ours, path))
    }

    fn hand_over(
        &self,
        socket: OwnedFd,
        first: &[u8],
        data: *mut c_void,
        read_only: bool,
        path: *mut sys::glue_path,
        session: Option<SharedSession>,
    ) -> Result<()> {
        let node = self.node.read();
        // Whoever asks had it at hand just now, so it is being stopped; a search for the leader ends there.
        let Raw(raw) = node.ok_or_else(|| Error::new(Kind::Shutdown, "the engine is stopped"))?;
        let fd = socket.into_raw_fd();
        let visit = sys::glue_visit {
            fd,
            first: first.as_ptr(),
            first_size: first.len(),
            data,
            read_only,
            path,
            cipher: cipher::cipher(session, None),
        };
        // SAFETY: the lock keeps the node from being stopped; what the visit points to is copied.
        let code = unsafe { sys::glue_node_take(raw.as_ptr(), &visit) };
        if code != 0 {
            // SAFETY: the descriptor was ours and the glue did not take it.
            drop(unsafe { OwnedFd::from_raw_fd(fd) });
            cipher::take_back(&visit.cipher);
            let reason = io::Error::from_raw_os_error(code);
            return Err(Error::new(
                if code == libc::ESHUTDOWN {
                    Kind::Shutdown
                } else {
                    Kind::Internal
                },
                format!("the engine takes no connection: {reason}"),
            ));
        }
        Ok(())
    }
}

/// A fast path for an in-process connection. It passes requests to dqlite's C code on the caller's thread, bypassing the socket. It
/// is usable only while that connection exists.
pub(crate) struct Path {
    engine: Arc<Engine>,
    raw: NonNull<sys::glue_path>,
}

// SAFETY: the glue counts the path's owners, and takes it from any thread.
unsafe impl Send for Path {}
// SAFETY: as above.
unsafe impl Sync for Path {}

impl Path {
    fn new(engine: &Arc<Engine>) -> Option<Self> {
        // SAFETY: it only allocates.
        let raw = unsafe { sys::glue_path_new() };
        Some(Self {
            engine: Arc::clone(engine),
            raw: NonNull::new(raw)?,
        })
    }

    /// Passes one complete request to dqlite's C code. The connection must be idle. Returns the number of response bytes written to
    /// `answer`; any remainder arrives on the socket. Returns None if the C code declines the request. The caller must then send it
    /// through the socket.
    ///
    /// `socket` is the caller's end of the connection, and `sent` is the total number of bytes written to it so far.
    pub(crate) fn ask(&self, socket: BorrowedFd<'_>, sent: u64, request: &[u8], answer: &mut [u8]) -> Option<usize> {
        let node = self.engine.node.read();
        let Raw(raw) = (*node)?;
        let mut room = answer.len();
        // SAFETY: the lock keeps the node from being stopped, and the path is ours until it is dropped; the request is
        // readable, and the answer writable for `room` bytes.
        let asked = unsafe {
            sys::glue_node_ask(
                raw.as_ptr(),
                self.raw.as_ptr(),
                socket.as_raw_fd(),
                sent,
                request.as_ptr(),
                request.len(),
                answer.as_mut_ptr(),
                &raw mut room,
            )
        };
        asked.then_some(room)
    }

    /// Returns the node's last applied log index without taking the event loop's lock. Returns None if the index may be outdated,
    /// in which case the caller must send a request instead. If `needs_lease` is true, also returns None unless the node is the
    /// leader and holds a lease, during which no other leader can be elected.
    pub(crate) fn settled(&self, needs_lease: bool) -> Option<u64> {
        let node = self.engine.node.read();
        let Raw(raw) = (*node)?;
        // SAFETY: the lock keeps the node from being stopped.
        Some(unsafe { sys::glue_node_settled(raw.as_ptr(), needs_lease) }).filter(|index| *index != 0)
    }
}

impl Drop for Path {
    fn drop(&mut self) {
        // SAFETY: this was our share, and it is not used again.
        unsafe { sys::glue_path_release(self.raw.as_ptr()) };
    }
}

/// Converts a duration to C's milliseconds, saturating.
pub(super) fn millis(duration: Duration) -> c_uint {
    c_uint::try_from(duration.as_millis()).unwrap_or(c_uint::MAX)
}

/// The C code calls this for an event on a client's connection, such as the arrival of a request. `Check::ask` validates the event.
/// Returns false if the connection must be closed.
///
/// # Safety
/// `data` came from `take` and has not been passed to `left`. The C code calls this function on one thread at a time. `bytes` are
/// `size` readable bytes.
pub(super) unsafe extern "C" fn check(
    data: *mut c_void,
    moment: sys::glue_moment,
    bytes: *const u8,
    size: usize,
) -> bool {
    // SAFETY: as above.
    let check = unsafe { &mut *data.cast::<Check>() };
    let bytes = if bytes.is_null() {
        &[]
    } else {
        // SAFETY: as above.
        unsafe { slice::from_raw_parts(bytes, size) }
    };
    let moment = match moment {
        sys::GLUE_HEADER => match bytes.first_chunk() {
            Some(header) => Event::Header(header),
            None => return false,
        },
        sys::GLUE_REQUEST => Event::Body(bytes),
        sys::GLUE_ARRIVED => Event::Arrived,
        sys::GLUE_PAUSED => Event::Paused,
        _ => Event::Flooded,
    };
    catch_unwind(AssertUnwindSafe(|| (check.ask)(moment))).unwrap_or(false)
}

/// Frees a connection's `Check` when dqlite's C code has finished with the connection.
///
/// # Safety
/// `data` came from `take`, and is not used again.
pub(super) unsafe extern "C" fn left(data: *mut c_void) {
    // SAFETY: as above.
    let check = unsafe { Box::from_raw(data.cast::<Check>()) };
    let _ = catch_unwind(AssertUnwindSafe(|| drop(check)));
}
