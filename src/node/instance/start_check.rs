//! Reports a running node's setup, and checks whether it could start again and connect to the other members.
//!
//! Only the node's own process has the service's rights. But the event loop must not wait for a disk, so each request gets the
//! last result and its age, and begins the next check on another thread.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use dqlitepy_common::directory::resolve;
use parking_lot::Mutex;

use super::Instance;
use crate::engine::extensions::{Extension, Extensions};
use crate::error::{Error, Result};
use crate::net::{self, Address};
use crate::node::config::{Config, Pools};
use crate::node::directory::{rehearsal, tls_settings};
use crate::sys;
use crate::tls::Tls;
use crate::wire::{Setup, SharedSetting};

/// The shortest interval between two checks. It limits the cost of programs that ask for the status in a loop.
const PAUSE: Duration = Duration::from_millis(50);
/// `dqlitepy status` waits 3 s, for the end of one check and for the whole next one.
const HANDSHAKE: Duration = Duration::from_millis(750);

pub(super) struct StartCheck {
    voters: u64,
    cluster: Vec<String>,
    settings: Vec<SharedSetting>,
    /// The directory, and the path by which a start looks for it.
    dir: PathBuf,
    path: PathBuf,
    extensions: Extensions,
    tls: Option<Arc<Tls>>,
    is_volatile: bool,
    /// The checks without and with a test write. Backups and status pages ask often, and must not keep an idle disk busy.
    checks: [Check; 2],
}

#[derive(Default)]
struct Check {
    is_running: AtomicBool,
    /// When the last complete check began, and what it found.
    last: Mutex<(Option<Instant>, Option<String>)>,
}

impl StartCheck {
    pub(super) fn new(config: &Config, dir: PathBuf) -> Arc<Self> {
        Arc::new(Self {
            voters: config.options.targets.voters as u64,
            cluster: config.cluster.iter().map(ToString::to_string).collect(),
            settings: config.shared_settings(),
            is_volatile: rehearsal::is_volatile(&dir),
            dir,
            path: config.dir.clone(),
            extensions: config.options.extensions.clone(),
            tls: config.tls.clone(),
            checks: Default::default(),
        })
    }

    /// Does not block. `others` are the other members.
    pub(super) fn report(self: &Arc<Self>, others: Vec<Address>, writes: bool) -> Setup {
        let check = &self.checks[usize::from(writes)];
        let (began, problem) = check.last.lock().clone();
        if began.is_none_or(|it| it.elapsed() >= PAUSE) && !check.is_running.swap(true, Ordering::AcqRel) {
            let this = Arc::clone(self);
            if sys::spawn("dqlite-look", move || this.run(others, writes)).is_err() {
                check.is_running.store(false, Ordering::Release);
            }
        }
        let pools = self
            .tls
            .iter()
            .flat_map(|tls| tls.shared_pools())
            .map(|(key, value)| SharedSetting {
                key: key.to_owned(),
                value,
                // While an authority is being replaced, it suffices that the members have one in common.
                must_agree: false,
            });
        // A client without a node gets the leader's local time.
        let zone = SharedSetting {
            key: "time_zone".to_owned(),
            value: dqlitepy_os::time_zone::summary(),
            must_agree: false,
        };
        Setup {
            settings: self.settings.iter().cloned().chain(pools).chain([zone]).collect(),
            is_volatile: self.is_volatile,
            is_listed_elsewhere: false,
            voters: self.voters,
            cluster: self.cluster.clone(),
            validity: self.tls.as_deref().map(Tls::validity),
            checked_ms_ago: began.map(|it| it.elapsed().as_millis() as u64),
            problem,
        }
    }

    fn run(&self, others: Vec<Address>, writes: bool) {
        let (began, check) = (Instant::now(), &self.checks[usize::from(writes)]);
        let checked = self
            .check_node()
            .and_then(|()| self.extensions.all.iter().try_for_each(Extension::check_file))
            .and_then(|()| self.check_certificates(others))
            .and_then(|()| if writes { rehearsal::write(&self.dir) } else { Ok(()) });
        *check.last.lock() = (Some(began), checked.err().map(|it| it.message().to_owned()));
        check.is_running.store(false, Ordering::Release);
    }

    fn check_node(&self) -> Result<()> {
        // None while the node is starting. The node must be able to end while this thread waits for a disk.
        let node = Instance::running_on(&self.dir)
            .map(|it| (Arc::clone(&it.callbacks), it.storage().map(|it| it.budget.figures())));
        let (callbacks, memory) = node.unzip();
        rehearsal::start(&self.dir, || callbacks.map_or(Ok(()), |it| it.restore_identity()))?;
        if resolve(&self.path).ok().as_ref() != Some(&self.dir) {
            let (path, dir) = (self.path.display(), self.dir.display());
            return Err(Error::internal(format!(
                "{path} no longer leads to the data directory {dir}; restore that link"
            )));
        }
        match memory.flatten().and_then(|it| Some((it.data, it.capacity?))) {
            Some((data, capacity)) if data > capacity => Err(Error::internal(format!(
                "its memory limit allows {} MiB of databases, but they have {} MiB; raise the limit, or use file mode",
                capacity >> 20,
                data.div_ceil(1 << 20)
            ))),
            _ => Ok(()),
        }
    }

    fn check_certificates(&self, others: Vec<Address>) -> Result<()> {
        match &self.tls {
            Some(tls) => tls.check_files().and_then(|()| check_trust(tls, others)),
            None if tls_settings::of_directory(&self.dir, &Pools::default())?.is_none() => Ok(()),
            None => Err(Error::internal(format!(
                "{} has a certificate that the node does not use yet, and the next start would refuse members and clients without \
                 TLS. What to do: follow \"Moving a cluster to TLS\" in docs/operating/security.md",
                self.dir.display()
            ))),
        }
    }
}

/// Raft connections outlive the certificates with which they began, so only a new handshake shows that a renewal has the wrong
/// authority or name. A member that does not answer is no fault of this node.
fn check_trust(tls: &Arc<Tls>, others: Vec<Address>) -> Result<()> {
    let deadline = Instant::now() + HANDSHAKE;
    let dial = |other: Address| {
        let tls = Arc::clone(tls);
        sys::spawn_joinable("dqlite-probe", move || {
            let error = net::dial_secured(&other, Some(&tls), deadline).err()?.error;
            net::is_tls_mismatch(&error).then(|| error.at(format!("connecting to {other}")))
        })
    };
    let threads: Vec<_> = others.into_iter().flat_map(dial).collect();
    let refusals: Vec<_> = threads.into_iter().filter_map(|it| it.join().ok()?).collect();
    refusals.into_iter().next().map_or(Ok(()), Err)
}
