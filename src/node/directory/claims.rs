//! Lets the processes that share a node see each other and compare their settings.
//!
//! A *claim* is a shared lock on one byte of the data directory. Each setting has a range of offsets, and the offset within it is
//! the value. Unlike a file, a claim needs no space on the disk and ends with its process. The offsets are a format between
//! releases (docs/reference/data-directory.md).

use std::fs::File;
use std::ops::Range;

use twox_hash::XxHash3_64;

use crate::engine::store::StorageMode;
use crate::error::{Error, Result};
use crate::node::config::Config;
use crate::sys;

/// The node's process claims this offset plus the time of the node's start, in nanoseconds since boot.
pub(crate) const STARTS: i64 = 1 << 62;
/// The extension's writers use the offsets below this one, and those from twice this one.
const FIRST: i64 = 1 << 60;
const SERVING: Range<i64> = FIRST..FIRST + 1;
const HANDLES: Range<i64> = FIRST + 2..FIRST + 3;
const WIDTH: i64 = 1 << 52;

/// A descriptor of the data directory. It sees the claims of all other descriptors, but not its own.
pub(crate) struct Claims(pub(crate) File);

impl Claims {
    /// Claims the settings of a handle. Fails if the node or another handle has different ones.
    pub(crate) fn enter(&self, config: &Config) -> Result<()> {
        // The first check keeps wrong settings from refusing a correct handle. The second one finds a simultaneous claim.
        self.check(config)?;
        self.claim(config);
        sys::share_bytes(&self.0, HANDLES);
        self.check(config)
    }

    pub(crate) fn check(&self, config: &Config) -> Result<()> {
        let is_claimed = |bytes| sys::locked_byte(&self.0, bytes).is_some();
        let differing: Vec<_> = offsets(config)
            .filter(|(_, all, own)| is_claimed(all.start..*own) || is_claimed(own + 1..all.end))
            .map(|(name, ..)| name)
            .collect();
        if differing.is_empty() {
            return Ok(());
        }
        Err(Error::invalid(format!(
            "the node in {} is shared, and its other users have a different {}. Give all processes the same settings; to \
             change one, stop them all first",
            config.dir.display(),
            differing.join(", ")
        )))
    }

    fn claim(&self, config: &Config) {
        offsets(config).for_each(|(_, _, own)| sys::share_bytes(&self.0, own..own + 1));
    }

    pub(crate) fn announce_start(&self) {
        self.withdraw();
        let at = STARTS + sys::since_boot().as_nanos() as i64;
        sys::share_bytes(&self.0, at..at + 1);
    }

    /// Says that the node runs with these settings, and belongs to a cluster.
    pub(crate) fn announce_serving(&self, config: &Config) {
        self.claim(config);
        sys::share_bytes(&self.0, SERVING);
    }

    pub(crate) fn withdraw(&self) {
        sys::unlock_bytes(&self.0, FIRST..i64::MAX);
    }

    pub(crate) fn is_serving(&self) -> bool {
        sys::locked_byte(&self.0, SERVING).is_some()
    }

    pub(crate) fn sees_handles(&self) -> bool {
        sys::locked_byte(&self.0, HANDLES).is_some()
    }
}

impl Drop for Claims {
    fn drop(&mut self) {
        // Closing is not enough while a new child still has the descriptor.
        self.withdraw();
    }
}

/// Returns the name, the range and the claimed offset of each setting. The offset is never at an end of the range.
fn offsets(config: &Config) -> impl Iterator<Item = (&'static str, Range<i64>, i64)> {
    (1..).zip(settings(config)).filter_map(|(number, (name, value))| {
        let start = FIRST + number * WIDTH;
        let hash = XxHash3_64::oneshot(value?.as_bytes()) >> 13;
        Some((name, start..start + WIDTH, start + 1 + hash.cast_signed()))
    })
}

/// Returns the settings that a takeover must not change. None agrees with every value. Add new ones at the end.
fn settings(config: &Config) -> Vec<(&'static str, Option<String>)> {
    fn text(value: Option<impl ToString>) -> Option<String> {
        Some(value.map(|value| value.to_string()).unwrap_or_default())
    }
    let (set, limits) = (&config.options, config.options.sessions);
    let extensions = set
        .extensions
        .all
        .iter()
        .map(|it| format!("{} {}", it.name, it.checksum));
    let accepts_plain = config.tls.is_some() && config.accepts_plain == Some(true);
    vec![
        ("address", text(Some(&config.address))),
        (
            "bind address",
            text(config.bind.as_ref().filter(|bind| **bind != config.address)),
        ),
        (
            "certificate or pool",
            text(config.tls.as_ref().map(|tls| tls.origins())),
        ),
        ("tls_plain", text(Some(accepts_plain))),
        (
            "storage",
            set.storage.map(|mode| (mode == StorageMode::File).to_string()),
        ),
        ("memory limit", text(set.memory_limit)),
        ("list of extensions", Some(extensions.collect::<Vec<_>>().join("\n"))),
        (
            "reader_extensions",
            text(Some(set.extensions.serve_readers == Some(true))),
        ),
        ("auto_recovery", text(Some(set.auto_recovery))),
        ("busy timeout", text(Some(set.busy_timeout_ms))),
        ("network latency", text(set.network_latency_ms)),
        ("number of voters", text(Some(set.targets.voters))),
        ("number of standbys", text(Some(set.targets.standbys))),
        ("failure domain", text(Some(set.failure_domain))),
        ("weight", text(Some(set.weight))),
        ("leader priority", text(Some(set.leader_priority as u8))),
        ("sticky_leader", text(Some(set.sticky_leader))),
        ("snapshot compression", text(Some(set.snapshot_compression))),
        ("snapshot schedule", text(set.snapshots)),
        ("block size", text(set.block_size)),
        ("scrub interval", text(set.scrub_interval.map(|it| it.as_millis()))),
        (
            "idle transaction timeout",
            text(limits.idle_transaction.map(|it| it.as_millis())),
        ),
        (
            "slow statement threshold",
            text(limits.slow_statement.map(|it| it.as_millis())),
        ),
    ]
}
