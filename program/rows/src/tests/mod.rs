//! Compares the crate's results with those of the program `sqlite3`.

mod cases;
mod model;
mod sqlite;
mod workload;
