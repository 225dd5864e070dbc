//! Tests the crate against real nodes. The areas share one program, because each program links the whole library.

mod backup;
mod cluster;
mod leases;
mod manual;
mod node;
mod open;
mod pools;
mod queue;
mod released;
mod restriction;
mod sessions;
mod sql;
mod support;
mod tls;
