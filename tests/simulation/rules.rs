//! Compiles the library's rules and their C functions alone, for the simulator.
#![allow(dead_code, unused_imports)]

mod leases;
mod log_files;

// The page protocol. The modules of the folder `pages` hold the library's files and replace what those need of sockets and threads.

#[path = "pages/client.rs"]
mod client;
#[path = "pages/db.rs"]
mod db;
#[path = "pages/engine.rs"]
mod engine;
#[path = "pages/extension.rs"]
mod extension;
#[path = "pages/model.rs"]
mod model;
#[path = "pages/world.rs"]
mod world;

use dqlitepy_core::{consensus, error, page_cache, pages, receipts, store, wire};

mod limits {
    pub(crate) const REPEATS: u32 = 5;
}

mod memory {
    pub(crate) fn reserve<T>(vec: &mut Vec<T>, more: usize, _what: &str) -> crate::error::Result<()> {
        vec.reserve(more);
        Ok(())
    }
}

mod net {
    pub(crate) enum Cause {
        Closed,
        NoMemory,
        Other,
        TimedOut,
        TooLong,
        Woken,
    }
}

mod sys {
    pub(crate) fn since_boot() -> std::time::Duration {
        std::time::Duration::from_micros(crate::world::true_time())
    }
}
