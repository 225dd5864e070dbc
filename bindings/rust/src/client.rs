//! Lists and changes the members of a cluster.

use std::ffi::c_int;
use std::time::Duration;

use crate::call::{c_address, c_members, check, milliseconds, output, parse_json, text_output, unreadable};
use crate::error::Result;
use crate::ffi;
use crate::interrupt::{InterruptHandle, Target};
use crate::process::MetricsFormat;
use crate::tls::Tls;

/// The role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i32)]
pub enum Role {
    /// Votes and holds the databases.
    Voter = ffi::VOTER,
    /// Holds the databases and does not vote.
    StandBy = ffi::STANDBY,
    /// Neither votes nor holds the databases.
    Spare = ffi::SPARE,
}

impl Role {
    /// Returns "voter", "stand-by" or "spare".
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::StandBy => "stand-by",
            Self::Spare => "spare",
        }
    }

    /// Returns the role that a number in a JSON report stands for.
    #[must_use]
    pub fn from_number(number: u64) -> Option<Self> {
        let roles = [Self::Voter, Self::StandBy, Self::Spare];
        roles.into_iter().find(|&role| role as u64 == number)
    }
}

/// A member of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The node's id.
    pub id: u64,
    /// The "host:port" at which the node is reached.
    pub address: String,
    /// The node's role.
    pub role: Role,
}

/// A node's failure domain and weight, by which the leader assigns roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Placement {
    /// Voters and stand-bys are spread over the failure domains.
    pub failure_domain: u64,
    /// Lighter nodes are promoted first.
    pub weight: u64,
}

/// Manages a cluster. Its calls take 10 s at most unless a timeout is set.
#[derive(Debug)]
pub struct Client {
    pub(crate) handle: u64,
}

impl Client {
    /// Creates a client of the cluster that these members belong to. It connects at its first call.
    pub fn new(members: &[&str]) -> Result<Self> {
        let members = c_members(members)?;
        // SAFETY: the string lives through the call, and `output` passes a writable place.
        let handle = output(|out| unsafe { ffi::dqlitepy_client_create(members.as_ptr(), out) })?;
        Ok(Self { handle })
    }

    /// Creates a client with a certificate of its own.
    pub fn with_tls(members: &[&str], tls: &Tls) -> Result<Self> {
        let (members, [certificate, key, pool]) = (c_members(members)?, tls.pointers());
        // SAFETY: the strings live through the call, the pool may be NULL, and `output` passes a writable place.
        let handle =
            output(|out| unsafe { ffi::dqlitepy_client_create_tls(members.as_ptr(), certificate, key, pool, out) })?;
        Ok(Self { handle })
    }

    /// Sets how long each later call may take. Zero restores the default.
    pub fn set_timeout(&self, timeout: Duration) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_client_set_timeout(self.handle, milliseconds(timeout)) })
    }

    /// Returns a handle with which other threads end this client's calls.
    #[must_use]
    pub fn get_interrupt_handle(&self) -> InterruptHandle {
        InterruptHandle(Target::Client(self.handle))
    }

    /// Returns the leader's address.
    pub fn leader(&self) -> Result<String> {
        // SAFETY: the function writes a string for us to free.
        unsafe { text_output(|out| ffi::dqlitepy_client_leader(self.handle, out)) }
    }

    /// Returns the members that the leader lists.
    pub fn members(&self) -> Result<Vec<Member>> {
        // SAFETY: the function writes a string for us to free.
        let json = unsafe { text_output(|out| ffi::dqlitepy_client_cluster(self.handle, out)) }?;
        let member = |entry: &serde_json::Value| {
            Some(Member {
                id: entry["id"].as_u64()?,
                address: entry["address"].as_str()?.to_owned(),
                role: Role::from_number(entry["role"].as_u64()?)?,
            })
        };
        let parsed = parse_json(&json)?;
        let members = parsed.as_array().and_then(|list| list.iter().map(member).collect());
        members.ok_or_else(|| unreadable(&json))
    }

    /// Adds an empty node to the cluster: as a voter if it answers, otherwise as a spare. The leader may change the role later.
    pub fn add(&self, id: u64, address: &str) -> Result<()> {
        let address = c_address(address)?;
        // SAFETY: the string lives through the call.
        check(unsafe { ffi::dqlitepy_client_add(self.handle, id, address.as_ptr()) })
    }

    /// Removes a member. If it leads, another one takes over first.
    pub fn remove(&self, id: u64) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_client_remove(self.handle, id) })
    }

    /// Gives a member a role. The leader may change it again to reach its numbers of voters and stand-bys.
    pub fn assign(&self, id: u64, role: Role) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_client_assign(self.handle, id, role as c_int) })
    }

    /// Transfers leadership to the voter with this id, or with `None` to any other voter.
    pub fn transfer(&self, id: Option<u64>) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_client_transfer(self.handle, id.unwrap_or(0)) })
    }

    /// Returns the failure domain and the weight of the node at this address.
    pub fn describe(&self, address: &str) -> Result<Placement> {
        let address = c_address(address)?;
        let (mut failure_domain, mut weight) = (0, 0);
        // SAFETY: the string and both places live through the call.
        check(unsafe {
            ffi::dqlitepy_client_describe(self.handle, address.as_ptr(), &raw mut failure_domain, &raw mut weight)
        })?;
        Ok(Placement { failure_domain, weight })
    }

    /// Sets the weight of the node at this address until it stops.
    pub fn set_weight(&self, address: &str, weight: u64) -> Result<()> {
        let address = c_address(address)?;
        // SAFETY: the string lives through the call.
        check(unsafe { ffi::dqlitepy_client_set_weight(self.handle, address.as_ptr(), weight) })
    }

    /// Asks the node at this address for its log, databases and version. `dqlitepy_client_status` in dqlitepy.h describes the
    /// report.
    pub fn status(&self, address: &str) -> Result<serde_json::Value> {
        let address = c_address(address)?;
        // SAFETY: the string lives through the call, which writes a string for us to free.
        parse_json(&unsafe { text_output(|out| ffi::dqlitepy_client_status(self.handle, address.as_ptr(), out)) }?)
    }

    /// Returns the metrics of the member at `address` as JSON. With TLS this needs a member's certificate.
    pub fn member_metrics(&self, address: &str) -> Result<String> {
        let address = c_address(address)?;
        // SAFETY: the string lives through the call, which writes a string for us to free.
        unsafe { text_output(|out| ffi::dqlitepy_client_member_metrics(self.handle, address.as_ptr(), out)) }
    }

    /// Like [`Self::status`], but the node also tests its disk with a synced write.
    pub fn check(&self, address: &str) -> Result<serde_json::Value> {
        let address = c_address(address)?;
        // SAFETY: the string lives through the call, which writes a string for us to free.
        parse_json(&unsafe { text_output(|out| ffi::dqlitepy_client_check(self.handle, address.as_ptr(), out)) }?)
    }

    /// Returns the metrics of the calls that this client has made.
    pub fn metrics(&self, format: MetricsFormat) -> Result<String> {
        // SAFETY: the function writes a string for us to free.
        unsafe { text_output(|out| ffi::dqlitepy_client_metrics(self.handle, format as c_int, out)) }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        // SAFETY: the handle belongs to this value and is not used afterwards.
        unsafe { ffi::dqlitepy_client_close(self.handle) };
    }
}
