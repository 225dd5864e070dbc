//! Describes a node that another program runs, from its data directory alone (docs/using/service.md).
//!
//! The directory may not exist yet, and its address and certificate may change. So it is read again before a connection is made.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use dqlitepy_common::directory::SERVICE_RECORD;
use dqlitepy_os::flock;
use parking_lot::Mutex;

use crate::client::{Attachment, ClusterId, Introduction, Local, Membership, ReadIndex};
use crate::engine::reader;
use crate::error::{Error, Kind, Result};
use crate::net::{Address, Stream};
use crate::node::directory::claims::Claims;
use crate::node::directory::disk_probe::DiskProbe;
use crate::node::directory::files::{self, Entry};
use crate::node::directory::{holder, original, target, tls_settings};
use crate::tls::{self, Tls};
use crate::wire::Compatibility;
use crate::{limits, log};

/// How long the directory's content is used before it is read again.
const FRESH: Duration = Duration::from_millis(200);

pub(crate) struct AttachedNode {
    dir: PathBuf,
    wishes: Wishes,
    stored: Mutex<Stored>,
    disk: DiskProbe,
    first: OnceLock<Box<Link>>,
    lacks_extensions: AtomicBool,
    has_warned: AtomicBool,
}

/// What the caller has set besides the directory.
pub(crate) struct Wishes {
    /// The address at which the caller would have run the node, if no service owned it.
    pub(crate) address: Option<Address>,
    pub(crate) listed: Vec<Address>,
    /// Takes the place of the directory's certificate.
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) requires_tls: bool,
}

/// One address and certificate of the node. Connectors borrow them, so a change appends a link.
struct Link {
    attachment: Attachment,
    files: Option<tls::Settings>,
    next: OnceLock<Box<Self>>,
}

#[derive(Clone)]
struct Stored {
    read_at: Instant,
    me: Result<Entry>,
    members: Vec<Entry>,
    membership: Option<Membership>,
    certificate: Option<tls::Settings>,
}

impl Stored {
    /// Takes nothing from a directory that may be a copy.
    fn read(dir: &Path, address: Option<&Address>) -> Self {
        // Check for a copy before reading the address, because a start in between may change the address.
        let is_original = original::is_proven(dir);
        let me = read_node(dir).and_then(|me| check_address(dir, me, address));
        let me = me.and_then(|me| is_original.then_some(me).ok_or_else(|| may_be_copy(dir)));
        let usable = me.is_ok().then_some(dir);
        Self {
            me,
            members: usable.map(files::load_cluster).unwrap_or_default(),
            membership: usable.and_then(target::membership),
            certificate: usable.and_then(tls_settings::files_for_client),
            read_at: Instant::now(),
        }
    }

    fn knows_less_than(&self, other: &Self) -> bool {
        (self.me.is_err() && other.me.is_ok()) || (self.membership.is_none() && other.membership.is_some())
    }
}

fn check_address(dir: &Path, me: Entry, address: Option<&Address>) -> Result<Entry> {
    let is_same = |given: &Address| {
        Address::parse_peer(&me.address, "address").is_ok_and(|own| match given.port() {
            0 => is_same_place(&given.with_port(own.port()), &own),
            _ => is_same_place(given, &own),
        })
    };
    match address.filter(|it| !is_same(it)) {
        None => Ok(me),
        Some(given) => Err(Error::invalid(format!(
            "a service owns the node in {}, and its address is {}, not {given}. What to do: leave address out. If the directory \
             is a copy, restore a backup instead; only a lone node's copy can start, after you delete {SERVICE_RECORD} in it",
            dir.display(),
            me.address
        ))),
    }
}

/// Resolves no name but `localhost`, because a look-up can block.
fn is_same_place(a: &Address, b: &Address) -> bool {
    let has_same_host = a.host().eq_ignore_ascii_case(&b.host());
    (has_same_host && a.port() == b.port()) || a.on_loopback().iter().any(|it| b.on_loopback().contains(it))
}

fn may_be_copy(dir: &Path) -> Error {
    Error::new(
        Kind::NoLeader,
        format!(
            "the node in {} seems to be stopped or still starting, and the directory may be a copy, so this process does not use \
             its cluster. What to do: start its service. To work on a copy of the data, restore a backup",
            dir.display()
        ),
    )
}

/// Fails with `Kind::NoLeader` if waiting may help.
fn read_node(dir: &Path) -> Result<Entry> {
    let shown = dir.display();
    match File::open(dir.join(files::INFO)).map_err(|error| error.kind()) {
        Err(ErrorKind::PermissionDenied) => Err(Error::invalid(format!(
            "this user may not read the node's directory {shown}. What to do: run this process as the service's user. Or leave \
             dir out, and set cluster, local_node and a client's certificate (docs/using/service.md#other-users)"
        ))),
        Err(ErrorKind::NotADirectory) => Err(Error::invalid(format!("dir {shown} is not a directory"))),
        _ => files::load_info(dir)?.ok_or_else(|| {
            let state = match fs::exists(dir) {
                Ok(false) => "does not exist",
                _ => "holds no node yet",
            };
            Error::new(
                Kind::NoLeader,
                format!(
                    "dir {shown} {state}. What to do: correct dir, or start its service; a new cluster waits for all its hosts. \
                     To run the node in this process, add address"
                ),
            )
        }),
    }
}

impl AttachedNode {
    /// Creates no file. Succeeds if the node has merely not started yet, and fails for every other obstacle.
    pub(crate) fn new(dir: &Path, wishes: Wishes) -> Result<Arc<Self>> {
        let node = Arc::new(Self {
            dir: dir.to_owned(),
            stored: Mutex::new(Stored::read(dir, wishes.address.as_ref())),
            wishes,
            disk: DiskProbe::default(),
            first: OnceLock::new(),
            lacks_extensions: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
        });
        match node.locate() {
            Err(error) if error.kind() != Kind::NoLeader => Err(error),
            _ => Ok(node),
        }
    }

    /// Returns true until the node has said that it has no native extensions.
    pub(crate) fn may_have_extensions(&self) -> bool {
        !self.lacks_extensions.load(Ordering::Relaxed)
    }

    /// Returns the directory's content, which is read again after `FRESH`. The last known cluster stays in use while the directory
    /// is replaced, its node is stopped or its disk hangs, so that calls reach the other members.
    fn stored(&self) -> Stored {
        if self.stored.lock().read_at.elapsed() > FRESH {
            let dir = self.dir.clone();
            // Once attached, the process follows the node to a new address.
            let address = self.wishes.address.clone().filter(|_| self.first.get().is_none());
            let found = self
                .disk
                .within(limits::QUICK, move || Stored::read(&dir, address.as_ref()));
            let mut stored = self.stored.lock();
            match found.filter(|it| !it.knows_less_than(&stored)) {
                Some(found) => *stored = found,
                None => stored.read_at = Instant::now(),
            }
        }
        self.stored.lock().clone()
    }

    fn last_link(&self) -> Option<&Link> {
        std::iter::successors(self.first.get(), |link| link.next.get())
            .last()
            .map(Box::as_ref)
    }

    fn load_tls(&self, files: Option<&tls::Settings>) -> Result<Option<Arc<Tls>>> {
        let tls = match (&self.wishes.tls, files) {
            (Some(given), _) => Some(Arc::clone(given)),
            (None, Some(files)) => Some(tls_settings::load_for_client(files)?),
            (None, None) => tls::of_process()?,
        };
        if tls.is_none() && self.wishes.requires_tls {
            return Err(Error::invalid(format!(
                "this process requires TLS, but {} has no certificate. What to do: give the service --tls-secret, or set \
                 tls_cert and tls_key",
                self.dir.display()
            )));
        }
        Ok(tls)
    }

    /// Takes the lock for a moment, which could make a start fail. So call it only if the node has just answered.
    fn is_unlocked(&self) -> bool {
        flock::share(&self.dir.join(files::LOCK)).is_some()
    }

    fn warn_of_other_version(&self, node: &Introduction) {
        let Some(profile) = &node.profile else { return };
        let (theirs, ours) = (profile.compatibility.release, Compatibility::default().release);
        let differs = theirs != ours || profile.worker_terms.is_some_and(|it| it.build != reader::build_id());
        if differs && !self.has_warned.swap(true, Ordering::Relaxed) {
            log::warn(format_args!(
                "the node in {} runs another version of the library ({theirs}) than this process ({}), so `open` sends all reads \
                 to the node, which is slower. What to do: install the same version for both",
                self.dir.display(),
                env!("CARGO_PKG_VERSION")
            ));
        }
    }
}

impl Local for AttachedNode {
    fn address(&self) -> &str {
        self.attachment().map_or("", Attachment::address)
    }

    fn attachment(&self) -> Option<&Attachment> {
        self.last_link().map(|link| &link.attachment)
    }

    fn locate(&self) -> Result<()> {
        let (stored, last) = (self.stored(), self.last_link());
        let address = match stored.me {
            Ok(me) => me.address,
            Err(error) => return last.map(drop).ok_or(error),
        };
        if last.is_some_and(|it| it.attachment.address() == address && it.files == stored.certificate) {
            return Ok(());
        }
        let link = Box::new(Link {
            attachment: Attachment::new(address, self.load_tls(stored.certificate.as_ref())?),
            files: stored.certificate,
            next: OnceLock::new(),
        });
        // If this fails, another thread has just appended a link.
        let _ = last.map_or(&self.first, |it| &it.next).set(link);
        Ok(())
    }

    fn check_answer(&self, node: &Introduction) -> Result<()> {
        // A copy of a lone directory has the same ids, but other data.
        if self.members().is_empty() && self.is_unlocked() {
            return Err(Error::internal(format!(
                "is not the node of {}, which is stopped",
                self.dir.display()
            )));
        }
        if node.cluster_id() == self.cluster_id() {
            let lacks_extensions = node.profile.as_ref().is_some_and(|it| it.extensions.is_empty());
            self.lacks_extensions.store(lacks_extensions, Ordering::Relaxed);
            self.warn_of_other_version(node);
        }
        Ok(())
    }

    fn is_in_process(&self) -> bool {
        false
    }

    fn is_restarting(&self) -> bool {
        File::open(&self.dir).is_ok_and(|dir| Claims(dir).sees_loading())
    }

    fn dial(&self) -> Result<Stream> {
        Err(Error::new(Kind::Stale, "another process runs this host's node"))
    }

    fn peers(&self) -> Vec<Address> {
        let mut peers = self.members();
        for listed in &self.wishes.listed {
            if listed.to_string() != self.address() && !peers.contains(listed) {
                peers.push(listed.clone());
            }
        }
        peers
    }

    fn members(&self) -> Vec<Address> {
        let members = self.stored().members.into_iter();
        members
            .filter(|it| it.address != self.address())
            .filter_map(|it| Address::parse_peer(&it.address, "address").ok())
            .collect()
    }

    fn is_other_cluster(&self, _address: &str) -> bool {
        false
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.stored().membership.map(|it| it.cluster)
    }

    fn read_index(&self) -> Option<Arc<ReadIndex>> {
        None
    }

    fn obstacle(&self, has_answered: bool) -> Option<String> {
        let dir = self.dir.clone();
        let describe = move || {
            holder::describe_service(&dir).unwrap_or_else(|| {
                format!(
                    "the node in {} seems to be stopped, and this process does not start it. What to do: start its service",
                    dir.display()
                )
            })
        };
        (!has_answered).then(|| self.disk.within(limits::QUICK, describe))?
    }
}
