//! Exposes the decisions and the page store of the core crate to the C glue. The library and the simulator both link these
//! functions. Those that need a running node are in src/engine.

pub mod boundary;
mod codec;
mod commit;
mod consensus;
pub mod lz4;
mod receipts;
pub mod store;
mod time_zone;
mod upkeep;

use dqlitepy_core::{error, pages, raft_log};
#[cfg(not(feature = "simulated"))]
use dqlitepy_os::sys::since_boot;
use dqlitepy_os::{fork, log, memory};

#[cfg(feature = "simulated")]
fn since_boot() -> std::time::Duration {
    unsafe extern "C" {
        /// In microseconds. Defined in tests/simulation/pages/world.rs.
        safe fn true_time() -> u64;
    }
    std::time::Duration::from_micros(true_time())
}
