//! Reads the settings that `run` has put into the environment, and sends requests to it.

use std::env;
use std::ffi::{CString, c_int};
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use crate::memory::SLOT;
use crate::protocol::{self, DEFAULT_DIRECTORY, End, Message, variable};

/// How long `run` may take to answer. Its own calls wait 30 s for a leader.
const PATIENCE: Duration = Duration::from_secs(100);
/// The same for a request that is only logged.
const LOG_PATIENCE: Duration = Duration::from_secs(5);
/// The same for a request that copies a whole database.
pub(crate) const COPY_PATIENCE: Duration = Duration::from_secs(3600);

pub(crate) struct Settings {
    pub(crate) folder: PathBuf,
    pub(crate) extension: CString,
    /// The device and the inode of the data directory, if it is in the folder.
    pub(crate) inner_directory: Option<(u64, u64)>,
    pub(crate) socket: SocketAddr,
    pub(crate) user: libc::uid_t,
    pub(crate) token: String,
    pub(crate) is_attached: bool,
}

static SETTINGS: OnceLock<Option<Settings>> = OnceLock::new();

#[cfg(test)]
thread_local! {
    /// Puts only the thread of one test under `run`.
    pub(crate) static OF_TEST: std::cell::Cell<Option<&'static Settings>> = const { std::cell::Cell::new(None) };
}

/// Returns the settings if they have been read. An allocator that is still starting may call this.
pub(crate) fn loaded() -> Option<&'static Settings> {
    #[cfg(test)]
    if let Some(settings) = OF_TEST.get() {
        return Some(settings);
    }
    SETTINGS.get()?.as_ref()
}

/// Returns None outside `run`. The library then only passes calls on.
pub(crate) fn settings() -> Option<&'static Settings> {
    let read = || {
        let socket = env::var(variable::SOCKET).ok()?;
        let mut words = socket.splitn(4, ' ');
        let folder = PathBuf::from(env::var_os(variable::FOLDER)?);
        Some(Settings {
            extension: CString::new(env::var_os(variable::EXTENSION)?.into_vec()).ok()?,
            socket: SocketAddr::from_abstract_name(words.next()?).ok()?,
            user: words.next()?.parse().ok()?,
            token: words.next()?.to_owned(),
            inner_directory: folder
                .join(words.next().unwrap_or(DEFAULT_DIRECTORY))
                .metadata()
                .ok()
                .map(|it| (it.dev(), it.ino())),
            folder,
            is_attached: env::var_os(variable::ATTACHED).is_some(),
        })
    };
    loaded().or_else(|| SETTINGS.get_or_init(read).as_ref())
}

/// The `errno` of a call that failed. Its cause has been reported.
pub(crate) struct Errno(pub(crate) c_int);

impl From<io::Error> for Errno {
    fn from(error: io::Error) -> Self {
        Self(error.raw_os_error().unwrap_or(libc::EIO))
    }
}

impl Settings {
    /// Returns a path relative to the folder, or None if it is outside. The path's parent has no symbolic links.
    pub(crate) fn relative(&'static self, path: &Path) -> Result<End, Errno> {
        let Ok(relative) = path.strip_prefix(&self.folder) else {
            return Ok(None);
        };
        let refuse = || {
            self.refuse(
                libc::EILSEQ,
                &format!("{} is not UTF-8, so it cannot be replicated", path.display()),
            )
        };
        Ok(Some(relative.to_str().ok_or_else(refuse)?.to_owned()))
    }

    /// Sends a request, and returns the first reply with the connection.
    pub(crate) fn ask(&'static self, request: &Message, patience: Option<Duration>) -> Result<(Message, Link), Errno> {
        let mut link = self.connect(request, patience.unwrap_or(PATIENCE)).map_err(|error| {
            if let Some(errno @ (libc::EMFILE | libc::ENFILE)) = error.raw_os_error() {
                return Errno(errno);
            }
            let folder = self.folder.display();
            print(&format!(
                "`dqlitepy run` for {folder} cannot be reached ({error}). What to do: start it"
            ));
            Errno(libc::EIO)
        })?;
        Ok((link.receive()?, link))
    }

    /// Does the same for a call that has to work without `run` too. Returns None if that does not answer.
    pub(crate) fn ask_if_running(&'static self, request: &Message) -> Option<Result<(Message, Link), Errno>> {
        let mut link = self.connect(request, PATIENCE).ok()?;
        let reply = Message::receive(&mut link).ok()?;
        Some(link.accept(reply).map(|reply| (reply, link)))
    }

    /// Returns the reply, if there is one and it is no refusal.
    pub(crate) fn inquire(&'static self, request: &Message) -> Option<Message> {
        Some(self.ask_if_running(request)?.ok()?.0)
    }

    /// Writes to the log of `run`.
    pub(crate) fn warn(&'static self, message: &str) {
        if self.tell(&Message::Warning(message.to_owned())).is_err() || self.is_attached {
            print(message);
        }
    }

    /// Sends a request without an answer. `run` closes the connection when it has logged it.
    pub(crate) fn tell(&'static self, request: &Message) -> io::Result<()> {
        self.connect(request, LOG_PATIENCE)?.read(&mut [0]).map(drop)
    }

    pub(crate) fn refuse(&'static self, errno: c_int, message: &str) -> Errno {
        self.warn(message);
        Errno(errno)
    }

    fn connect(&'static self, request: &Message, patience: Duration) -> io::Result<Link> {
        let stream = UnixStream::connect_addr(&self.socket)?;
        // Anybody can bind an abstract name while `run` is stopped.
        if peer_user(&stream) != Some(self.user) {
            return Err(io::Error::other("its socket belongs to another user"));
        }
        stream.set_read_timeout(Some(patience))?;
        stream.set_write_timeout(Some(patience))?;
        let mut link = Link(BufReader::with_capacity(SLOT, Socket(stream, None)), self);
        let mut bytes = Vec::new();
        Message::Token(self.token.clone()).send(&mut bytes)?;
        request.send(&mut bytes)?;
        link.write_all(&bytes)?;
        Ok(link)
    }
}

/// A connection to `run`.
pub(crate) struct Link(BufReader<Socket>, &'static Settings);

impl Link {
    pub(crate) fn receive(&mut self) -> Result<Message, Errno> {
        let reply = Message::receive(self).map_err(|error| {
            print(&format!(
                "`dqlitepy run` has not answered ({error}), so the outcome is unknown"
            ));
            Errno(libc::EIO)
        })?;
        self.accept(reply)
    }

    fn accept(&self, reply: Message) -> Result<Message, Errno> {
        let Message::Refused { errno, message } = reply else {
            return Ok(reply);
        };
        // `run` has logged it.
        if self.1.is_attached && !message.is_empty() {
            print(&message);
        }
        Err(Errno(errno))
    }

    /// Returns the file that came with `Message::Descriptor`. The kernel drops it if the process has no free descriptor.
    pub(crate) fn take_file(self) -> Result<File, Errno> {
        self.0.into_inner().1.ok_or(Errno(libc::EMFILE))
    }
}

/// A socket, and the last file that came through it.
struct Socket(UnixStream, Option<File>);

impl Read for Socket {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        #[repr(C)]
        struct Control(libc::cmsghdr, c_int);
        let mut part = libc::iovec {
            iov_base: into.as_mut_ptr().cast(),
            iov_len: into.len(),
        };
        // SAFETY: zeros are valid for both structs, the buffers live through the call, and a received descriptor has no owner.
        unsafe {
            let (mut header, mut control): (libc::msghdr, Control) = std::mem::zeroed();
            (header.msg_iov, header.msg_iovlen) = (&raw mut part, 1);
            (header.msg_control, header.msg_controllen) = ((&raw mut control).cast(), size_of::<Control>());
            let length = libc::recvmsg(self.0.as_raw_fd(), &raw mut header, libc::MSG_CMSG_CLOEXEC);
            if control.0.cmsg_type == libc::SCM_RIGHTS && control.0.cmsg_len > size_of::<libc::cmsghdr>() {
                self.1 = Some(File::from_raw_fd(control.1));
            }
            usize::try_from(length).map_err(|_| io::Error::last_os_error())
        }
    }
}

impl Read for Link {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.0.read(into)
    }
}

impl Write for Link {
    /// Does not raise SIGPIPE, which would end the program.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let socket = self.0.get_ref().0.as_raw_fd();
        // SAFETY: the socket is open, and the bytes live through the call.
        let sent = unsafe { libc::send(socket, bytes.as_ptr().cast(), bytes.len(), libc::MSG_NOSIGNAL) };
        usize::try_from(sent).map_err(|_| io::Error::last_os_error())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reports a reply that does not fit the request.
pub(crate) fn unexpected() -> Errno {
    print(&protocol::unexpected().to_string());
    Errno(libc::EIO)
}

fn peer_user(stream: &UnixStream) -> Option<libc::uid_t> {
    let mut peer = libc::ucred { pid: 0, uid: 0, gid: 0 };
    let (socket, mut size) = (stream.as_raw_fd(), size_of::<libc::ucred>() as libc::socklen_t);
    // SAFETY: the option writes a `ucred` of that size.
    let failed = unsafe {
        libc::getsockopt(
            socket,
            libc::SOL_SOCKET,
            libc::SO_PEERCRED,
            (&raw mut peer).cast(),
            &raw mut size,
        )
    };
    (failed == 0).then_some(peer.uid)
}

/// Writes a line to stderr without Rust's lock, which a forked child may find taken.
fn print(message: &str) {
    let line = format!("dqlitepy: {}\n", message.replace(char::is_control, " "));
    // SAFETY: the bytes live through the call.
    unsafe { libc::write(libc::STDERR_FILENO, line.as_ptr().cast(), line.len()) };
}
