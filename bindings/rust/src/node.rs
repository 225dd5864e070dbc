//! Starts, observes and stops a node in this process.

use std::ffi::c_int;
use std::path::Path;

use crate::call::{
    c_address, c_database, c_members, c_path, c_string, check, output, parse_json, text_output, unreadable,
};
use crate::connection::Connection;
use crate::error::Result;
use crate::ffi;
use crate::interrupt::{InterruptHandle, Target};
use crate::process::MetricsFormat;

/// A node that runs in this process, until it is dropped.
#[derive(Debug)]
pub struct Node {
    pub(crate) handle: u64,
}

/// The state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeState {
    /// The node was not started yet, or has stopped.
    Stopped,
    /// The node loads its data.
    Starting,
    /// The node waits to become a member.
    Joining,
    /// The node runs as a member.
    Running,
    /// The cluster has removed the node.
    Removed,
    /// The node has failed, and does not serve until it is stopped and started again.
    Failed,
}

/// A node's report of its own state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeStatus {
    /// Its state.
    pub state: NodeState,
    /// Why it has failed.
    pub error: Option<String>,
    /// Whether its present start has created the cluster.
    pub founded: bool,
    /// The id of its cluster, once it knows it.
    pub cluster_id: Option<String>,
}

/// A health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[repr(i32)]
pub enum Probe {
    /// The node starts or its engine answers, with or without a majority.
    Live = ffi::PROBE_LIVE,
    /// The node reaches a leader that lists it as a member.
    Member = ffi::PROBE_MEMBER,
    /// As `Member`, and the node has its role and has applied what the leader has committed.
    Ready = ffi::PROBE_READY,
}

/// Derives a node's id from its address. The same text always gives the same id.
pub fn generate_node_id(address: &str) -> Result<u64> {
    let address = c_address(address)?;
    // SAFETY: the string lives through the call. It is UTF-8, so the call cannot fail.
    Ok(unsafe { ffi::dqlitepy_generate_node_id(address.as_ptr()) })
}

impl NodeStatus {
    pub(crate) fn of(handle: u64) -> Result<Self> {
        // SAFETY: the function writes a string for us to free.
        let json = unsafe { text_output(|out| ffi::dqlitepy_node_state(handle, out)) }?;
        let status = parse_json(&json)?;
        Ok(Self {
            state: match status["state"].as_str() {
                Some("stopped") => NodeState::Stopped,
                Some("starting") => NodeState::Starting,
                Some("joining") => NodeState::Joining,
                Some("running") => NodeState::Running,
                Some("removed") => NodeState::Removed,
                Some("failed") => NodeState::Failed,
                _ => return Err(unreadable(&json)),
            },
            error: status["error"].as_str().map(str::to_owned),
            founded: status["founded"] == true,
            cluster_id: status["cluster_id"].as_str().map(str::to_owned),
        })
    }
}

impl Node {
    /// Starts a node that is a cluster of its own.
    ///
    /// `id` is not 0 and the same at every start. `address` is the "host:port" at which others reach the node. `directory`
    /// holds its data and is created if it does not exist.
    pub fn start(id: u64, address: &str, directory: impl AsRef<Path>) -> Result<Self> {
        Self::start_member(id, address, directory, &[])
    }

    /// Starts a member of a cluster. `members` are the addresses of all members, the same list for each of them.
    pub fn start_member(id: u64, address: &str, directory: impl AsRef<Path>, members: &[&str]) -> Result<Self> {
        let node = Self::new(id, address, directory, members)?;
        node.launch()?;
        Ok(node)
    }

    /// Creates a node that does not run yet, so that options can be set before [`launch`](Self::launch). The arguments are
    /// those of [`start_member`](Self::start_member); without `members` the node is a cluster of its own.
    ///
    /// Without a certificate the node starts only on loopback, and serves only its user and root. The option `require_tls` with the
    /// value `no` opens it to everybody.
    pub fn new(id: u64, address: &str, directory: impl AsRef<Path>, members: &[&str]) -> Result<Self> {
        let (address, directory, members) = (c_address(address)?, c_path(directory.as_ref())?, c_members(members)?);
        // SAFETY: the strings live through the call, and `output` passes a writable place.
        let handle = output(|out| unsafe {
            if members.is_empty() {
                ffi::dqlitepy_node_create(id, address.as_ptr(), directory.as_ptr(), out)
            } else {
                ffi::dqlitepy_node_create_with_cluster(id, address.as_ptr(), directory.as_ptr(), members.as_ptr(), out)
            }
        })?;
        let node = Self { handle };
        node.set_option("require_tls", "auto")?;
        Ok(node)
    }

    /// Starts the node and waits until it serves. After a timeout, an interrupt or without a leader the start continues in
    /// the background: call this again to wait for it.
    ///
    /// While a listed host is absent, an empty node returns as soon as it listens, so that one thread can start all members in turn.
    /// [`open`](Self::open) then waits for the cluster.
    pub fn launch(&self) -> Result<()> {
        // SAFETY: the function takes any number.
        check(unsafe { ffi::dqlitepy_node_start(self.handle) })
    }

    /// Like [`launch`](Self::launch), but also waits for absent hosts, until the node belongs to a cluster.
    pub fn launch_and_join(&self) -> Result<()> {
        self.launch()?;
        match self.status()?.state {
            NodeState::Starting | NodeState::Joining | NodeState::Failed => self.launch(),
            _ => Ok(()),
        }
    }

    /// Starts the node as the only member of its cluster, after a majority of the voters is lost for good. Writes that only
    /// the lost members had are gone; read `dqlitepy_node_recover` in dqlitepy.h first.
    pub fn recover(&self) -> Result<()> {
        // SAFETY: the function takes any number.
        check(unsafe { ffi::dqlitepy_node_recover(self.handle) })
    }

    /// Fails if [`recover`](Self::recover) would refuse the address or the state of the other members. Changes nothing.
    pub fn check_recovery(&self) -> Result<()> {
        // SAFETY: the function takes any number.
        check(unsafe { ffi::dqlitepy_node_check_recovery(self.handle) })
    }

    /// Starts a member at an address that its cluster does not know yet. The leader replaces the old one.
    pub fn change_address(&self) -> Result<()> {
        // SAFETY: the function takes any number.
        check(unsafe { ffi::dqlitepy_node_change_address(self.handle) })
    }

    /// Makes the clients of other processes wait, except those of the database `exception`, which may be empty. Call it before
    /// the start. Connections of [`open`](Self::open) are not affected while this node is the leader.
    pub fn hold_clients(&self, exception: &str) -> Result<()> {
        let exception = c_database(exception)?;
        // SAFETY: the string lives through the call.
        check(unsafe { ffi::dqlitepy_node_hold_clients(self.handle, exception.as_ptr()) })
    }

    /// Ends the wait that [`hold_clients`](Self::hold_clients) has begun.
    pub fn release_clients(&self) -> Result<()> {
        // SAFETY: the function takes any number.
        check(unsafe { ffi::dqlitepy_node_release_clients(self.handle) })
    }

    /// Makes each commit fail with `reason` while this node leads, except those of leases. An empty text ends that.
    pub fn refuse_writes(&self, reason: &str) -> Result<()> {
        let reason = c_string(reason, "the reason")?;
        // SAFETY: the string lives through the call.
        check(unsafe { ffi::dqlitepy_node_refuse_writes(self.handle, reason.as_ptr()) })
    }

    /// Opens a database, which is created if it does not exist.
    pub fn open(&self, database: &str) -> Result<Connection> {
        let database = c_database(database)?;
        // SAFETY: the string lives through the call, and `output` passes a writable place.
        output(|out| unsafe { ffi::dqlitepy_session_open(self.handle, database.as_ptr(), out) }).map(Connection::new)
    }

    /// Returns what the node knows about itself. Does not block.
    pub fn status(&self) -> Result<NodeStatus> {
        NodeStatus::of(self.handle)
    }

    /// Checks the node within about 3 s. Returns the leader's address, which is empty for [`Probe::Live`], or the reason why
    /// the node does not pass.
    pub fn probe(&self, probe: Probe) -> Result<String> {
        // SAFETY: the function writes a string for us to free.
        unsafe { text_output(|out| ffi::dqlitepy_node_probe(self.handle, probe as c_int, out)) }
    }

    /// Returns the metrics of the node and of its connections.
    pub fn metrics(&self, format: MetricsFormat) -> Result<String> {
        // SAFETY: the function writes a string for us to free.
        unsafe { text_output(|out| ffi::dqlitepy_node_metrics(self.handle, format as c_int, out)) }
    }

    /// Returns a handle with which other threads end a start, a handover or a probe. Connections have handles of their own.
    #[must_use]
    pub fn get_interrupt_handle(&self) -> InterruptHandle {
        InterruptHandle(Target::Node(self.handle))
    }

    /// Hands leadership and the vote over to other members, as a node should before it stops for long.
    pub fn handover(&self) -> Result<()> {
        // SAFETY: the function takes any number.
        check(unsafe { ffi::dqlitepy_node_handover(self.handle) })
    }

    /// Stops the node and ends its connections. It can be launched again.
    pub fn shut_down(&self) -> Result<()> {
        // SAFETY: the function takes any number.
        check(unsafe { ffi::dqlitepy_node_stop(self.handle) })
    }

    /// Stops the node and reports whether it stopped in time; dropping it does the same without a report.
    pub fn stop(self) -> Result<()> {
        self.shut_down()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // SAFETY: the handle belongs to this value and is not used afterwards.
        unsafe { ffi::dqlitepy_node_destroy(self.handle) };
    }
}
