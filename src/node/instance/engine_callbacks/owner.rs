//! Handles the callbacks from dqlite's C code (the engine).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{EngineCallbacks, Refused, dir_gone};
use crate::client::ClusterId;
use crate::engine::cipher::Ended;
use crate::engine::lock_file::LockFile;
use crate::engine::{self, Dialled, Piece, Progress, Reach, Stage, Start};
use crate::error::{Error, Kind, Result};
use crate::log;
use crate::net::{self, Address};
use crate::node::directory::files::{self, Entry, Join};
use crate::node::directory::inspect::last_entry_of_locked;
use crate::node::start::Plan;
use crate::tls::Tls;
use crate::wire::{Compatibility, Profile, link};

/// The timeout for opening a raft or heartbeat connection to a peer. Each attempt blocks one thread of the node's thread pool,
/// which also runs SQL statements. The pool adds a thread when none is idle, up to a limit (vendor/glue/node/thread_pool.c).
const DIAL_PEER: Duration = Duration::from_secs(5);

/// The shortest interval between two log lines about refused raft messages.
const TELL_AGAIN: Duration = Duration::from_secs(10);

impl EngineCallbacks {
    fn refuse(&self, peer: u64, why: &str) {
        let mut refused = self.refused.lock();
        if refused.told.is_some_and(|told| told.elapsed() < TELL_AGAIN) {
            refused.since += 1;
            return;
        }
        log::warn(format_args!(
            "node {} at {}: whoever speaks for node {peer} sent {why} ({} more since the last line)",
            self.me.id, self.me.address, refused.since
        ));
        *refused = Refused {
            told: Some(Instant::now()),
            since: 0,
        };
    }

    /// Returns a callback that logs why a raft connection to `address` ended.
    fn tell_ended(&self, address: &Address) -> Ended {
        let (unreached, me, address) = (Arc::clone(&self.unreached), self.me.clone(), address.to_string());
        Box::new(move |fault| unreached.tell(&me, &format_args!("the raft connection to {address} ended: {fault}")))
    }
}

impl engine::Owner for EngineCallbacks {
    fn prepare(&self) -> Result<Start> {
        // Another process may have used the directory since this start read info.yaml.
        let known = files::load_info(&self.dir)?;
        let is_me = |known: &Entry| (known.id, &known.address) == (self.me.id, &self.me.address);
        if known.as_ref().is_some_and(|known| !is_me(known)) && known != self.known {
            return Err(Error::internal(format!(
                "{} was given to another node while this one started",
                self.dir.display()
            )));
        }
        self.prepared.store(true, Ordering::Release);
        if let Some(place) = files::identity(&self.dir) {
            let _ = self.place.set(place);
        }
        if let Ok(lock_file) = LockFile::of(&self.dir) {
            let _ = self.lock_file.set(lock_file);
        }
        files::remove_drafts(&self.dir)?;
        let plan = *self.plan.lock();
        if self.is_new() || matches!(plan, Plan::Reset | Plan::Bootstrap) {
            self.identity.forget()?;
        }
        if plan.joins() {
            files::store_join(&self.dir, if self.is_new() { Join::New } else { Join::Pending })?;
        }
        if known.is_none() {
            files::store_new(&self.dir, &self.me)?;
        } else if known.as_ref().is_some_and(|known| !is_me(known)) {
            files::store_info(&self.dir, &self.me)?;
        }
        if plan == Plan::Bootstrap && !files::has_raft_state(&self.dir)? {
            return Ok(Start::Bootstrap);
        }
        if plan == Plan::Recover {
            files::remove_join(&self.dir)?;
            *self.recovered_at.lock() = last_entry_of_locked(&self.dir);
            return Ok(Start::Alone);
        }
        Ok(Start::AsIs)
    }

    fn connect(&self, address: &str) -> Reach {
        if self.foreign.contains(address) {
            return Reach::Failed;
        }
        let Ok(address) = Address::parse_peer(address, "peer address") else {
            return Reach::Failed;
        };
        match net::dial_secured(&address, self.tls.as_deref(), Instant::now() + DIAL_PEER) {
            Ok((socket, session)) => {
                // The limit only speeds up the detection of a crash, so the connection also works without it.
                let _ = net::keep_little_unsent(&socket);
                let copy = socket.try_clone().ok().map(Into::into);
                Reach::Connected(Dialled {
                    ended: session.is_some().then(|| self.tell_ended(&address)),
                    session: session.map(|session| Arc::new(Mutex::new(session))),
                    socket: socket.into(),
                    copy,
                    cluster: self.identity.id().map_or(0, ClusterId::short),
                })
            }
            Err(failed) if failed.refused => Reach::Refused,
            Err(failed) => {
                // A host that restarts or reads its data is silent too. `MemberChecks` reports it if that lasts.
                if self.tls.is_some() && !matches!(failed.error.kind(), Kind::Timeout | Kind::Retry) {
                    self.unreached.tell(&self.me, &failed.error);
                }
                Reach::Failed
            }
        }
    }

    fn lost(&self, reason: &str) {
        self.lose(if self.is_dir_gone() {
            dir_gone(&self.dir).with(reason)
        } else {
            lost(reason)
        });
    }

    fn progress(&self, progress: &Progress) {
        log::info(format_args!(
            "node {} at {}: {}",
            self.me.id,
            self.me.address,
            told(progress)
        ));
    }

    fn is_whole(&self, peer: u64, piece: Piece<'_>) -> bool {
        const COMMAND: u16 = 1;
        let checked = match piece {
            Piece::Message(..) if self.foreign.contains_connected(peer) => return false,
            Piece::Entry(COMMAND, bytes) if !crate::store::is_intact(bytes) => {
                self.refuse(
                    peer,
                    "a log entry that does not match its checksum, which ends its link",
                );
                return false;
            }
            Piece::Message(kind, bytes) => link::check_message(kind, bytes),
            Piece::Entry(kind, bytes) => link::check_entry(kind, bytes),
            Piece::Snapshot(bytes) => link::check_snapshot(bytes),
        };
        if let Err(malformed) = &checked {
            self.refuse(
                peer,
                &format!("a message that is not whole, which ends its link: {malformed}"),
            );
        }
        checked.is_ok()
    }

    fn applied(&self, index: u64, database: Option<&str>) {
        if database.is_some() {
            self.has_data.store(true, Ordering::Relaxed);
        }
        self.reads.replica().applied(index, database);
    }

    fn restored(&self, index: u64) {
        self.has_data.store(true, Ordering::Relaxed);
        self.reads.replica().restored(index);
    }

    fn database_version(&self, database: &str) -> Option<u64> {
        self.reads.replica().version(database).ok()
    }

    fn add_voters(&self, members: &[Entry]) -> Result<()> {
        self.store_voters(members)
    }

    fn changed(&self) {
        self.background.expect_news();
    }

    fn yields_to(&self, voter: u64, is_return: bool) -> bool {
        let (me, yields) = (self.me.id, !self.background.keeps_leadership());
        if yields && is_return {
            log::info(format_args!(
                "node {me} returns the leadership to node {voter}, because its own host no longer makes most commits"
            ));
        } else if yields {
            log::info(format_args!(
                "node {me} offers the leadership to node {voter}, whose host makes nearly all commits (--sticky-leader prevents this)"
            ));
        }
        yields
    }

    fn profile(&self) -> Vec<u8> {
        let tls = self.tls.as_deref();
        let profile = Profile {
            leader_priority: self.background.leader_priority(),
            is_new: self.is_new(),
            is_empty: !self.has_data() && self.others.lock().is_empty(),
            is_unchecked: self.hold.get().is_some_and(|it| it.is_unchecked()),
            certificate_expiry: tls.map(|tls| u64::try_from(tls.not_after()).unwrap_or_default()),
            accepts_plain: tls.is_none_or(Tls::accepts_plain),
            node_id: Some(self.me.id),
            compatibility: Compatibility::default(),
            worker_terms: self.worker_terms.get().copied(),
            reports_changes: true,
            secret_ids: tls.map(Tls::secret_ids).unwrap_or_default(),
            client_expiry: tls.and_then(Tls::first_client_expiry),
            extensions: self.extensions.get().cloned().unwrap_or_default(),
            identity: self.identity.get().map(|it| it.to_string()).unwrap_or_default(),
        };
        let mut bytes = Vec::new();
        profile.encode(&mut bytes);
        bytes
    }

    fn note(&self, writes: bool) -> Vec<u8> {
        let mut bytes = Vec::new();
        if let (Some(note), Some(check)) = (self.note.get(), self.start_check.get()) {
            Profile::encode_note(&note.lock(), &mut bytes);
            let mut setup = check.report(self.others(), writes);
            setup.is_listed_elsewhere = self.is_listed_elsewhere();
            setup.encode(&mut bytes);
        }
        bytes
    }

    fn answered(&self, bytes: usize, failed: bool) {
        self.traffic.count_answer(bytes, failed);
    }

    fn left_out(&self, peer: u64, what: &str) {
        self.refuse(
            peer,
            &format!("what is true of no cluster that is in order, which is left out: {what}"),
        );
    }
}

/// Returns a log message that describes the progress of a member that is catching up.
fn told(progress: &Progress) -> String {
    /// The largest message, in bytes, that upstream dqlite accepts.
    const OTHERS_TAKE: u64 = 500 << 20;
    let Progress { stage, done, total } = *progress;
    let megabytes = |bytes: u64| bytes.saturating_add(500_000) / 1_000_000;
    let part = format!("{} of {} MB", megabytes(done), megabytes(total));
    match stage {
        Stage::Sending(peer) => format!("node {peer} catches up: {part} of a snapshot are sent"),
        Stage::Failed(peer) if total > OTHERS_TAKE => format!(
            "node {peer} catches up: its link broke after {part} of a snapshot, it is tried again (a node of go-dqlite \
             never takes a snapshot of more than 500 MiB)"
        ),
        Stage::Failed(peer) => {
            format!("node {peer} catches up: its link broke after {part} of a snapshot, it is tried again")
        }
        Stage::BrokenOff(peer) => format!(
            "node {peer} catches up: its snapshot was broken off after {part}, because the pages that changed meanwhile do not fit \
             into this node's memory limit. It is tried again; if this repeats, write less or raise the limit"
        ),
        Stage::Installing(peer) => format!("node {peer} catches up: it has all of a snapshot and installs it ({part})"),
        Stage::Following(peer) => format!("node {peer} catches up: {done} of {total} log entries"),
        Stage::CaughtUp(peer) => format!("node {peer} has caught up"),
        Stage::Receiving => format!("catching up: received {part} of a snapshot"),
        Stage::Installed => format!("catching up: a snapshot of {} MB is installed", megabytes(total)),
    }
}

fn lost(reason: &str) -> Error {
    Error::internal(format!(
        "the node is lost: {reason}. Other nodes of this process go on; destroy this one and start it again"
    ))
}
