//! Tests the crate against real nodes. The areas share one program, because each program links the whole library.

mod backup;
mod basics;
mod cluster;
mod leases;
mod manual;
mod node;
mod open;
mod pools;
mod queue;
mod restriction;
mod sessions;
mod sql;
mod support;
mod tls;
