//! The model test of backups, and the simulated clock, clusters and store on which it runs.

mod model;
mod simulation;
