//! Links the library's rules and their C functions, and gives them a simulated world.

mod leases;
mod log_files;
mod pages;

use dqlitepy_core::{consensus, error, page_cache, store, wire};
use pages::{client, model, world};
