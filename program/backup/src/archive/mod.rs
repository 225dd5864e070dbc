//! Reads what a store holds: histories, their states and their files.

pub mod catalog;
pub mod digest;
pub mod history;
pub mod losses;
pub mod rebuild;
pub mod scope;
pub mod verify;

#[cfg(test)]
mod tests;
