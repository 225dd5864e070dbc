//! Lets the processes that share a node see each other and compare their settings.
//!
//! A *claim* is a shared lock on one byte of the data directory. Each setting has a range of offsets, and the offset within it is
//! the value. Unlike a file, a claim needs no space on the disk and ends with its process. The offsets are a format between
//! releases (docs/internals/data-directory.md).

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use twox_hash::XxHash3_64;

use crate::engine::store::StorageMode;
use crate::engine::store::files::is_in_file_mode;
use crate::error::{Error, Result};
use crate::memory::Budget;
use crate::node::config::Config;
use crate::node::settings::{self, Claim, MEMORY_LIMIT, STORAGE, storage_text, text_of};
use crate::sys;

/// The node's process claims this offset plus the time of the node's start, in nanoseconds since boot.
pub(crate) const STARTS: i64 = 1 << 62;
/// The extension's writers use the offsets below this one, and those from twice this one.
const FIRST: i64 = 1 << 60;
const SERVING: Range<i64> = FIRST..FIRST + 1;
const HANDLES: Range<i64> = FIRST + 2..FIRST + 3;
const EXTENSIONS: Range<i64> = FIRST + 4..FIRST + 5;
const READS: Range<i64> = FIRST + 6..FIRST + 7;
const LOADING: Range<i64> = FIRST + 8..FIRST + 9;
const WIDTH: i64 = 1 << 52;
/// The node's process claims the start of this range plus the time at which it has begun to leave, in milliseconds since boot.
const LEAVING: Range<i64> = FIRST + 253 * WIDTH..FIRST + 254 * WIDTH;
/// The node's process claims the start of this range plus the number of its network namespace. Another container cannot see that
/// process in /proc.
const NETWORKS: Range<i64> = FIRST + 254 * WIDTH..FIRST + 255 * WIDTH;
/// A process with a memory limit also claims the start of this range plus that limit, because hashes have no order.
const LIMITS: Range<i64> = FIRST + 255 * WIDTH..FIRST + 256 * WIDTH;

/// A descriptor of the data directory. It sees the claims of all other descriptors, but not its own.
pub(crate) struct Claims(pub(crate) File);

impl Claims {
    /// Claims the settings of a handle. Fails as `check` does.
    pub(crate) fn enter(&self, config: &Config) -> Result<()> {
        // The first check keeps wrong settings from refusing a correct handle. The second one finds a simultaneous claim.
        self.check(config)?;
        self.claim(config);
        sys::share_bytes(&self.0, HANDLES);
        self.check(config)
    }

    /// Fails if the node or another handle differs in a setting that a takeover must not change.
    pub(crate) fn check(&self, config: &Config) -> Result<()> {
        let fixed = self.differing(config).filter(|it| it.is_fixed);
        let differing: Vec<_> = fixed.map(|it| it.name).collect();
        if differing.is_empty() {
            return Ok(());
        }
        Err(refusal(config, &format!("a different {}", differing.join(", "))))
    }

    /// Fails if the data that the other users may store would not fit after a takeover with `config`.
    pub(crate) fn check_room(&self, config: &Config) -> Result<()> {
        // During a start or a takeover, no node announces the mode that handles without the setting use.
        let keep_files =
            || self.sees_handles() && !self.sees_storage(StorageMode::Memory) && is_in_file_mode(&config.dir);
        if config.options.storage == Some(StorageMode::Memory) && (self.sees_storage(StorageMode::File) || keep_files())
        {
            return Err(refusal(config, "file mode as their storage"));
        }
        let default = Budget::new("", None).figures().limit.unwrap_or(u64::MAX);
        let own = config.options.memory_limit;
        let allows = |other: Option<u64>| other.unwrap_or(default) <= own.unwrap_or(default);
        let stated = self
            .claimed(LIMITS)
            .into_iter()
            .map(|at| (at - LIMITS.start).cast_unsigned());
        let known = [own, None].into_iter().chain(stated.map(Some));
        let is_allowed = |at| {
            known
                .clone()
                .any(|it| allows(it) && offset(MEMORY_LIMIT, &text_of(it)) == at)
        };
        if allows(Some(u64::MAX)) || self.claimed(range(MEMORY_LIMIT)).into_iter().all(is_allowed) {
            return Ok(());
        }
        Err(refusal(config, "a higher memory limit, or none"))
    }

    /// Returns the names of the settings in which the node or another handle differs.
    pub(crate) fn differences(&self, config: &Config) -> Vec<&'static str> {
        self.differing(config).map(|it| it.name).collect()
    }

    fn differing(&self, config: &Config) -> impl Iterator<Item = Claim> {
        let is_claimed = |bytes| sys::locked_byte(&self.0, bytes).is_some();
        offsets(config)
            .filter(move |(_, all, own)| is_claimed(all.start..*own) || is_claimed(own + 1..all.end))
            .map(|(claim, ..)| claim)
    }

    pub(crate) fn sees_storage(&self, mode: StorageMode) -> bool {
        self.claimed(range(STORAGE))
            .contains(&offset(STORAGE, &storage_text(mode)))
    }

    /// Returns the offsets that others claim in a range.
    fn claimed(&self, bytes: Range<i64>) -> Vec<i64> {
        match sys::locked_byte(&self.0, bytes.clone()).filter(|at| bytes.contains(at)) {
            Some(at) => [self.claimed(bytes.start..at), vec![at], self.claimed(at + 1..bytes.end)].concat(),
            None => Vec::new(),
        }
    }

    pub(crate) fn claim(&self, config: &Config) {
        let limit = config.options.memory_limit.filter(|it| *it < WIDTH.cast_unsigned());
        let stated = limit.map(|it| LIMITS.start + it.cast_signed());
        for at in stated.into_iter().chain(offsets(config).map(|(_, _, own)| own)) {
            sys::share_bytes(&self.0, at..at + 1);
        }
    }

    pub(crate) fn announce_start(&self) {
        self.withdraw();
        let at = STARTS + sys::since_boot().as_nanos() as i64;
        sys::share_bytes(&self.0, at..at + 1);
        if let Some(network) = network_of("thread-self") {
            let at = NETWORKS.start + i64::from(network);
            sys::share_bytes(&self.0, at..at + 1);
        }
    }

    /// Returns the number of the node's network namespace, if its process claims one.
    pub(super) fn network(&self) -> Option<u32> {
        (sys::locked_byte(&self.0, NETWORKS)? - NETWORKS.start).try_into().ok()
    }

    /// Says that the node runs with the claimed settings, and belongs to a cluster.
    pub(crate) fn announce_serving(&self) {
        sys::share_bytes(&self.0, SERVING);
    }

    pub(crate) fn withdraw(&self) {
        sys::unlock_bytes(&self.0, FIRST..i64::MAX);
    }

    pub(crate) fn withdraw_serving(&self) {
        sys::unlock_bytes(&self.0, SERVING);
    }

    pub(crate) fn is_serving(&self) -> bool {
        sys::locked_byte(&self.0, SERVING).is_some()
    }

    pub(crate) fn sees_handles(&self) -> bool {
        sys::locked_byte(&self.0, HANDLES).is_some()
    }

    /// Says that this process uses the extension, and would take the node over.
    pub(crate) fn announce_extension(&self) {
        sys::share_bytes(&self.0, EXTENSIONS);
    }

    pub(crate) fn sees_extension(&self) -> bool {
        sys::locked_byte(&self.0, EXTENSIONS).is_some()
    }

    /// Says that this process may be reading from the node.
    pub(crate) fn announce_reads(&self) {
        sys::share_bytes(&self.0, READS);
    }

    pub(crate) fn sees_reads(&self) -> bool {
        sys::locked_byte(&self.0, READS).is_some()
    }

    /// Says that the node is starting, so its port may be open and not answer yet.
    pub(crate) fn announce_loading(&self) {
        sys::share_bytes(&self.0, LOADING);
    }

    pub(crate) fn sees_loading(&self) -> bool {
        sys::locked_byte(&self.0, LOADING).is_some()
    }

    pub(crate) fn announce_leaving(&self) {
        let at = LEAVING.start + sys::since_boot().as_millis() as i64;
        sys::share_bytes(&self.0, at..at + 1);
    }

    /// Returns true if the node's process has begun to leave within this time.
    pub(crate) fn sees_leaving(&self, within: Duration) -> bool {
        let (now, within) = (
            LEAVING.start + sys::since_boot().as_millis() as i64,
            within.as_millis() as i64,
        );
        // A process in another time namespace must not hold reads back for hours.
        sys::locked_byte(&self.0, LEAVING.start.max(now - within)..now + within).is_some()
    }
}

impl Drop for Claims {
    fn drop(&mut self) {
        // Closing is not enough while a new child still has the descriptor.
        self.withdraw();
    }
}

/// Returns the number of the network namespace of an entry in /proc, as `lsns` shows it.
pub(super) fn network_of(process: &str) -> Option<u32> {
    fs::metadata(format!("/proc/{process}/ns/net"))
        .ok()?
        .ino()
        .try_into()
        .ok()
}

fn refusal(config: &Config, difference: &str) -> Error {
    Error::invalid(format!(
        "the node in {} is shared, and its other users have {difference}. Give all processes the same value; to change it, \
         stop them all first",
        config.dir.display()
    ))
}

/// Returns each setting's range, and the claimed offset in it.
fn offsets(config: &Config) -> impl Iterator<Item = (Claim, Range<i64>, i64)> {
    settings::ALL.iter().filter_map(|setting| {
        let (claim, value) = (setting.claim?, (setting.value)(config)?);
        Some((claim, range(claim.number), offset(claim.number, &value)))
    })
}

fn range(number: i64) -> Range<i64> {
    FIRST + number * WIDTH..FIRST + (number + 1) * WIDTH
}

/// The offset is never at an end of the setting's range.
fn offset(number: i64, value: &str) -> i64 {
    range(number).start + 1 + (XxHash3_64::oneshot(value.as_bytes()) >> 13).cast_signed()
}
