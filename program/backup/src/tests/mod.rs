//! The model test of backups, and the simulated clock, clusters and store on which it runs.

mod catalog_file;
mod containers;
mod model;
mod simulation;
