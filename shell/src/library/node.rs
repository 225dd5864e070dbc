//! A node that runs in this process, and what the library reports about itself.

use std::ffi::{CStr, c_char, c_int, c_void};

use super::{Failure, Result, c_string, check, raw, text_of};

/// When a node with an empty directory creates a cluster.
#[derive(Clone, Copy)]
#[repr(i32)]
pub(crate) enum Bootstrap {
    Auto = raw::DQLITEPY_BOOTSTRAP_AUTO,
    Unanimous = raw::DQLITEPY_BOOTSTRAP_UNANIMOUS,
    Never = raw::DQLITEPY_BOOTSTRAP_NEVER,
    Force = raw::DQLITEPY_BOOTSTRAP_FORCE,
}

#[derive(Clone, Copy)]
#[repr(i32)]
pub(crate) enum Probe {
    Live = raw::DQLITEPY_PROBE_LIVE,
    Member = raw::DQLITEPY_PROBE_MEMBER,
    Ready = raw::DQLITEPY_PROBE_READY,
}

impl Failure {
    /// A start that waits for other nodes or for a name, and not for its own disk.
    pub(crate) fn lacks_other_nodes(&self) -> bool {
        self.code == raw::DQLITEPY_NOLEADER
    }
}

pub(crate) struct Node {
    handle: raw::dqlitepy_handle,
}

impl Node {
    /// `cluster` lists the members of a new cluster, or of one to join; empty for a node that is alone.
    pub(crate) fn new(id: u64, address: &str, dir: &str, cluster: &str) -> Result<Self> {
        let address = c_string(address, "the address")?;
        let dir = c_string(dir, "the directory's name")?;
        let cluster = c_string(cluster, "the list of members")?;
        let mut handle = 0;
        // SAFETY: the strings and the place for the handle live through the call.
        check(unsafe {
            if cluster.is_empty() {
                raw::dqlitepy_node_create(id, address.as_ptr(), dir.as_ptr(), &raw mut handle)
            } else {
                raw::dqlitepy_node_create_with_cluster(
                    id,
                    address.as_ptr(),
                    dir.as_ptr(),
                    cluster.as_ptr(),
                    &raw mut handle,
                )
            }
        })?;
        Ok(Self { handle })
    }

    pub(crate) fn set_bind_address(&self, address: &str) -> Result<()> {
        let address = c_string(address, "the address to listen on")?;
        // SAFETY: the string lives through the call.
        check(unsafe { raw::dqlitepy_node_set_bind_address(self.handle, address.as_ptr()) })
    }

    pub(crate) fn set_voters(&self, voters: u32) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { raw::dqlitepy_node_set_voters(self.handle, voters) })
    }

    pub(crate) fn set_failure_domain(&self, domain: u64) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { raw::dqlitepy_node_set_failure_domain(self.handle, domain) })
    }

    pub(crate) fn set_standbys(&self, standbys: u32) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { raw::dqlitepy_node_set_standbys(self.handle, standbys) })
    }

    pub(crate) fn set_bootstrap(&self, mode: Bootstrap) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { raw::dqlitepy_node_set_bootstrap(self.handle, mode as c_int) })
    }

    pub(crate) fn set_cluster_id(&self, id: &str) -> Result<()> {
        let id = c_string(id, "the cluster's id")?;
        // SAFETY: the string lives through the call.
        check(unsafe { raw::dqlitepy_node_set_cluster_id(self.handle, id.as_ptr()) })
    }

    pub(crate) fn set_start_timeout(&self, milliseconds: u32) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { raw::dqlitepy_node_set_start_timeout(self.handle, milliseconds) })
    }

    fn state(&self) -> Result<serde_json::Value> {
        // SAFETY: `text_of` passes a writable place.
        let json = text_of(|out| unsafe { raw::dqlitepy_node_state(self.handle, out) })?;
        serde_json::from_str(&json).map_err(|_| Failure::new(format!("the node's state cannot be read: {json}")))
    }

    /// Whether it runs as a member of a cluster.
    pub(crate) fn is_running(&self) -> bool {
        self.state().is_ok_and(|state| state["state"] == "running")
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.state().is_ok_and(|state| state["state"] == "stopped")
    }

    /// Why the node does not serve any more, if it has failed.
    pub(crate) fn failure(&self) -> Option<Failure> {
        self.state().ok()?["error"].as_str().map(Failure::new)
    }

    /// Whether its start has created a new cluster.
    pub(crate) fn founded(&self) -> Result<bool> {
        Ok(self.state()?["founded"] == true)
    }

    /// Returns the leader's address, or why the node does not pass.
    pub(crate) fn probe(&self, probe: Probe) -> Result<String> {
        // SAFETY: `text_of` passes a writable place.
        text_of(|out| unsafe { raw::dqlitepy_node_probe(self.handle, probe as c_int, out) })
    }

    pub(crate) fn start(&self) -> Result<()> {
        // SAFETY: the function takes any number.
        check(unsafe { raw::dqlitepy_node_start(self.handle) })
    }

    /// Starts the node as the only member of its cluster.
    pub(crate) fn recover(&self) -> Result<()> {
        // SAFETY: the function takes any number.
        check(unsafe { raw::dqlitepy_node_recover(self.handle) })
    }

    /// Starts a member at an address that its cluster does not know yet; the leader replaces the old one.
    pub(crate) fn change_address(&self) -> Result<()> {
        // SAFETY: the function takes any number.
        check(unsafe { raw::dqlitepy_node_change_address(self.handle) })
    }

    /// Ends the calls of other threads on this node, from any thread.
    pub(crate) fn interrupt(&self) {
        // SAFETY: the function takes any number.
        unsafe { raw::dqlitepy_node_interrupt(self.handle) };
    }

    pub(crate) fn handover(&self) -> Result<()> {
        // SAFETY: the function takes any number.
        check(unsafe { raw::dqlitepy_node_handover(self.handle) })
    }

    pub(crate) fn stop(&self) -> Result<()> {
        // SAFETY: the function takes any number.
        check(unsafe { raw::dqlitepy_node_stop(self.handle) })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // SAFETY: the handle is ours and is not used again.
        unsafe { raw::dqlitepy_node_destroy(self.handle) };
    }
}

/// An id for the node at this address, always the same one.
pub(crate) fn generate_id(address: &str) -> Result<u64> {
    let address = c_string(address, "the address")?;
    // SAFETY: the string lives through the call.
    Ok(unsafe { raw::dqlitepy_generate_node_id(address.as_ptr()) })
}

/// The figures of the process in Prometheus' text format.
pub(crate) fn metrics() -> Result<String> {
    // SAFETY: `text_of` passes a writable place.
    text_of(|out| unsafe { raw::dqlitepy_metrics(raw::DQLITEPY_METRICS_PROMETHEUS, out) })
}

/// Receives the library's messages, with their level's name.
pub(crate) type Log = fn(level: &str, message: &str);

/// Sets who receives the library's messages.
pub(crate) fn set_log(log: Log) -> Result<()> {
    // SAFETY: the callback is a function, which lives as long as the process; it is passed as data.
    check(unsafe { raw::dqlitepy_set_log_callback(Some(pass_on), log as *mut c_void) })
}

unsafe extern "C" fn pass_on(data: *mut c_void, level: c_int, message: *const c_char) {
    // SAFETY: `set_log` passes a `Log` as data, which is a plain function pointer.
    let log = unsafe { std::mem::transmute::<*mut c_void, Log>(data) };
    // SAFETY: the library passes a string that lives until this returns.
    let message = unsafe { CStr::from_ptr(message) }.to_string_lossy();
    let level = match level {
        raw::DQLITEPY_LOG_DEBUG => "debug",
        raw::DQLITEPY_LOG_INFO => "info",
        raw::DQLITEPY_LOG_WARN => "warning",
        _ => "error",
    };
    log(level, &message);
}
