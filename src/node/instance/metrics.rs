//! Collects node metrics: raft state, sessions and disk usage.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use crate::client::{self, Conn};
use crate::engine::Status;
use crate::engine::store::files::PAGES;
use crate::error::{Error, Result};
use crate::limits;
use crate::listener;
use crate::metrics::{Families, nodes};
use crate::monitoring::Monitor;
use crate::node::directory::disk_probe::DiskProbe;
use crate::node::directory::files;
use crate::node::instance::Instance;
use crate::pages::{DiskState, StoreFigures};
use crate::render::metrics::Format;
use crate::sys;
use crate::tls::{Reason, Tls};
use crate::wire::{Follower, SessionInfo, State};

/// The role names, indexed by the role's number in the wire protocol.
const ROLES: [&str; 3] = ["voter", "standby", "spare"];

pub(in crate::node) type Labels = Vec<(&'static str, String)>;

pub(in crate::node) fn labels(id: u64, address: &str) -> Labels {
    vec![("id", id.to_string()), ("address", address.to_owned())]
}

/// Returns the callback that answers METRICS for the node at `address`.
pub(super) fn for_listener(address: String) -> listener::Metrics {
    let probe = DiskProbe::default();
    Arc::new(move |number| {
        let format = Format::with_number(number).ok_or_else(|| Error::invalid("METRICS: unknown format"))?;
        let instance = Instance::running_at(&address).ok_or_else(|| Error::misuse("the node is still starting"))?;
        Ok(report(&instance, &probe, format))
    })
}

/// Returns all metrics of a node, with the calls of all its handles in this process.
pub(in crate::node) fn report(instance: &Instance, probe: &DiskProbe, format: Format) -> Vec<u8> {
    let me = instance.me();
    let labels = labels(me.id, &me.address);
    format.render(|into| {
        nodes::sum(me.id, &me.address).describe("dqlitepy_node", &labels, into);
        describe_own(instance, probe, &labels, into);
    })
}

/// Adds the state of a node that runs in this process.
pub(in crate::node) fn describe_own(instance: &Instance, probe: &DiskProbe, labels: &Labels, into: &mut Families) {
    let is_up = instance.callbacks().check().is_ok();
    basics(is_up, instance.dir().to_owned(), probe, labels, into);
    raft(instance, labels, into);
    instance.callbacks().traffic().describe(labels, into);
    if let Some(used) = instance.tls() {
        tls(used, labels, into);
    }
}

/// Adds the state of a node in another process, or of a stopped one if it has no `status`.
pub(in crate::node) fn describe_other(
    status: Option<Status>,
    dir: PathBuf,
    probe: &DiskProbe,
    labels: &Labels,
    into: &mut Families,
) {
    basics(status.is_some(), dir, probe, labels, into);
    if let Some(status) = status {
        progress(&status, labels, into);
        pages(&status.store, labels, into);
    }
}

fn basics(is_up: bool, dir: PathBuf, probe: &DiskProbe, labels: &Labels, into: &mut Families) {
    into.gauge(
        "dqlitepy_node_up",
        "Whether the node runs.",
        labels.clone(),
        is_up.into(),
    );
    let look = move || Some((sizes(&dir)?, sys::disk_space(&dir)));
    if let Some(Some((sizes, space))) = probe.within(limits::DIRECTORY_LOOK, look) {
        directory(sizes, labels, into);
        disk(space, labels, into);
    }
}

/// Adds the TLS handshake counters and the certificate's expiry time to `into`.
fn tls(used: &Tls, labels: &Labels, into: &mut Families) {
    let failures = Reason::ALL.map(|reason| (reason.name(), used.failures(reason)));
    for (result, number) in [("ok", used.handshakes())].into_iter().chain(failures) {
        into.counter(
            "dqlitepy_node_tls_handshakes_total",
            "TLS handshakes by what came of them.",
            with(labels, "result", result),
            number,
        );
    }
    into.gauge(
        "dqlitepy_node_tls_certificate_expiry_timestamp_seconds",
        "When the node's certificate expires, in seconds since 1970.",
        labels.clone(),
        u64::try_from(used.not_after()).unwrap_or_default(),
    );
    if let Some((name, expiry)) = used.first_client_expiry() {
        into.gauge(
            "dqlitepy_node_tls_client_certificate_expiry_timestamp_seconds",
            "When the first of the certificates that clients have presented expires, in seconds since 1970.",
            with(labels, "client", &name),
            expiry,
        );
    }
}

/// Adds the node's raft, memory and database metrics to `into`. Most are absent if the engine does not answer.
fn raft(instance: &Instance, labels: &Labels, into: &mut Families) {
    into.counter(
        "dqlitepy_node_disk_failures_total",
        "Operations on the data directory that have failed. The log names their errors.",
        labels.clone(),
        instance.storage().map_or(0, |storage| storage.failures.count()),
    );
    let Ok(status) = instance.status() else { return };
    for (role, name) in ROLES.iter().enumerate() {
        let labels = with(labels, "role", name);
        let has_it = u64::from(status.role == Some(role as u64));
        into.gauge(
            "dqlitepy_node_role",
            "1 for the role that the node has in its cluster.",
            labels,
            has_it,
        );
    }
    if status.leader != 0 {
        let members = instance.members().unwrap_or_default();
        let help = "The members of its cluster, including spares.";
        into.gauge("dqlitepy_node_members", help, labels.clone(), members.len() as u64);
        let leader = members.iter().find(|member| member.id == status.leader);
        let place = leader.map_or("", |leader| leader.address.as_str());
        let labels = with(
            &with(labels, "leader_id", &status.leader.to_string()),
            "leader_address",
            place,
        );
        into.gauge("dqlitepy_node_leader", "Who leads, as the node knows it.", labels, 1);
    }
    if let Some(age) = instance.callbacks().reads().age() {
        into.gauge(
            "dqlitepy_node_local_age_milliseconds",
            "The time since one of the node's own databases was last known to be current; checked only while there are \
             local reads.",
            labels.clone(),
            u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
        );
    }
    progress(&status, labels, into);
    let help = "The term in which the last entry of the log was made.";
    into.gauge("dqlitepy_node_last_term", help, labels.clone(), status.last_term);
    into.counter(
        "dqlitepy_node_snapshot_failures_total",
        "Attempts to take a snapshot that have failed. The log grows until one succeeds.",
        labels.clone(),
        status.snapshot_failures,
    );
    memory(&status.memory, labels, into);
    pages(&status.store, labels, into);
    work(instance, labels, into);
}

/// Adds the raft metrics that a node also reports to other processes.
fn progress(status: &Status, labels: &Labels, into: &mut Families) {
    for (name, help, number) in [
        (
            "dqlitepy_node_leads",
            "Whether the node leads its cluster.",
            u64::from(status.leads),
        ),
        ("dqlitepy_node_term", "The term of raft.", status.term),
        (
            "dqlitepy_node_last_index",
            "The last entry of the log.",
            status.last_index,
        ),
        (
            "dqlitepy_node_applied_index",
            "The last entry that was applied.",
            status.applied_index,
        ),
        (
            "dqlitepy_node_databases",
            "Databases that the node holds.",
            status.databases,
        ),
    ] {
        into.gauge(name, help, labels.clone(), number);
    }
}

fn memory(figures: &crate::memory::Figures, labels: &Labels, into: &mut Families) {
    for (name, help, bytes) in [
        (
            "dqlitepy_node_data_bytes",
            "The size of all databases.",
            Some(figures.data),
        ),
        (
            "dqlitepy_node_data_limit_bytes",
            "The size to which writes may grow all databases under the memory limit.",
            figures.capacity,
        ),
        (
            "dqlitepy_node_memory_limit_bytes",
            "The memory limit that was set, or that of the cgroup.",
            figures.limit,
        ),
    ] {
        if let Some(bytes) = bytes {
            into.gauge(name, help, labels.clone(), bytes);
        }
    }
    into.counter(
        "dqlitepy_node_memory_refusals_total",
        "Writes that were refused because of the memory limit.",
        labels.clone(),
        figures.refused_writes,
    );
}

fn pages(figures: &StoreFigures, labels: &Labels, into: &mut Families) {
    for (mode, has_it) in [("memory", !figures.is_in_files), ("file", figures.is_in_files)] {
        let help = "1 for the storage mode of the node.";
        into.gauge(
            "dqlitepy_node_storage",
            help,
            with(labels, "mode", mode),
            u64::from(has_it),
        );
    }
    for (name, help, number) in [
        (
            "dqlitepy_checksum_mismatches_total",
            "Times that the node's databases have begun to differ from another member's.",
            figures.mismatches,
        ),
        (
            "dqlitepy_damaged_pages_total",
            "Pages that did not match their checksum.",
            figures.damaged,
        ),
        (
            "dqlitepy_repaired_pages_total",
            "Damaged pages that were replaced by another member's copy.",
            figures.repaired,
        ),
    ] {
        into.counter(name, help, labels.clone(), number);
    }
    for state in DiskState::ALL {
        let (help, labels) = (
            "1 for the state of the node's disk.",
            with(labels, "state", state.name()),
        );
        into.gauge("dqlitepy_node_disk", help, labels, u64::from(state == figures.disk));
    }
    let help = "Pages that are known to be damaged now.";
    into.gauge("dqlitepy_unrepaired_pages", help, labels.clone(), figures.unrepaired);
}

/// Adds the node's activity metrics, such as the durations of statements and commits, to `into`. Also asks the engine about its
/// databases, followers and sessions, and adds their metrics.
fn work(instance: &Instance, labels: &Labels, into: &mut Families) {
    let (Some(monitor), Ok(mut conn)) = (instance.monitor(), instance.dial()) else {
        return;
    };
    monitor.add_metrics(labels, into);
    // After a failure the connection is not usable, so the remaining metrics are left out.
    let _ = ask_engine(&mut conn, &monitor, labels, into);
}

fn ask_engine(conn: &mut Conn, monitor: &Monitor, labels: &Labels, into: &mut Families) -> Result<()> {
    let deadline = Instant::now() + limits::QUICK;
    for (name, bytes) in client::own_databases(conn, deadline)? {
        let labels = with(labels, "database", &name);
        into.gauge("dqlitepy_node_database_bytes", "The size of a database.", labels, bytes);
    }
    for follower in client::own_followers(conn, deadline)? {
        member(&follower, monitor, labels, into);
    }
    sessions(&client::own_sessions(conn, deadline)?, labels, into);
    Ok(())
}

fn member(follower: &Follower, monitor: &Monitor, labels: &Labels, into: &mut Families) {
    let labels = with(labels, "member_id", &follower.id.to_string());
    let labels = with(&labels, "member_address", &follower.address);
    into.gauge(
        "dqlitepy_node_member_lag_entries",
        "Entries of this leader's log that a voter or stand-by has not acknowledged.",
        labels.clone(),
        follower.lag,
    );
    into.seconds(
        "dqlitepy_node_member_silence_seconds",
        "Time since this leader last had a raft message from a voter or stand-by.",
        labels,
        monitor.silence(follower.id),
    );
}

fn sessions(all: &[SessionInfo], labels: &Labels, into: &mut Families) {
    let open = || all.iter().filter(|session| session.database.is_some());
    for state in State::ALL.into_iter().filter(|state| *state != State::Ended) {
        into.gauge(
            "dqlitepy_node_sessions",
            "Connections that have a database open.",
            with(labels, "state", state.name()),
            open().filter(|session| session.state == state).count() as u64,
        );
    }
    into.seconds(
        "dqlitepy_node_oldest_transaction_seconds",
        "The age of the oldest open transaction or running statement.",
        labels.clone(),
        open()
            .filter_map(|session| session.transaction)
            .max()
            .unwrap_or_default(),
    );
    into.seconds(
        "dqlitepy_node_oldest_write_lock_seconds",
        "The longest time for which a session has held a write lock that it still holds.",
        labels.clone(),
        open()
            .filter_map(|session| session.write_lock)
            .max()
            .unwrap_or_default(),
    );
}

fn disk(space: Option<sys::DiskSpace>, labels: &Labels, into: &mut Families) {
    let Some(space) = space else { return };
    let help = "Bytes that the node can still write to the file system of its data directory.";
    into.gauge("dqlitepy_node_disk_free_bytes", help, labels.clone(), space.free);
    let help = "The size of the file system of the data directory.";
    into.gauge("dqlitepy_node_disk_size_bytes", help, labels.clone(), space.size);
}

/// (kind, total bytes, file count) for log segments, snapshots and other files.
type Sizes = [(&'static str, u64, u64); 3];

/// Divides the files in `dir` into log segments, snapshots and other files. Returns the total size and the file count of each
/// group, or None if `dir` is unreadable.
fn sizes(dir: &Path) -> Option<Sizes> {
    let mut sizes = [("segments", 0, 0), ("snapshots", 0, 0), ("other", 0, 0)];
    for name in files::list(dir).ok()? {
        let kind = match name.as_str() {
            name if files::is_snapshot(name) || name == PAGES => 1,
            name if files::is_segment(name) => 0,
            _ => 2,
        };
        // What was removed meanwhile has no size.
        let size = fs::metadata(dir.join(&name)).map_or(0, |found| found.len());
        sizes[kind].1 += size;
        sizes[kind].2 += 1;
    }
    Some(sizes)
}

fn directory(sizes: Sizes, labels: &Labels, into: &mut Families) {
    for (kind, bytes, count) in sizes {
        let labels = with(labels, "content", kind);
        into.gauge(
            "dqlitepy_node_directory_bytes",
            "Bytes in the data directory.",
            labels.clone(),
            bytes,
        );
        into.gauge(
            "dqlitepy_node_directory_files",
            "Files in the data directory.",
            labels,
            count,
        );
    }
}

fn with(labels: &Labels, label: &'static str, value: &str) -> Labels {
    let mut labels = labels.clone();
    labels.push((label, value.to_owned()));
    labels
}
