//! Holds the rules of a client's session that the library and the simulator both run. Each of them implements the traits in
//! `transport`, and `snapshot::Shared`.

pub mod broken;
pub mod detour;
pub mod failure;
pub mod paged;
pub mod policy;
pub mod replay;
pub mod route;
pub mod snapshot;
pub mod transport;

use dqlitepy_core::{error, page_cache, pages, variation, wire};
use dqlitepy_os::{limits, memory};
