//! Writes the C headers and the Rust crate's declarations of the repository in the current folder.
//! With `--check` it only fails if one is outdated.

mod glue;
mod public;
mod rust;
mod shared_types;
mod sources;
mod topics;

use std::error::Error;
use std::process::ExitCode;
use std::{env, fs};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> ExitCode {
    if let Err(error) = run() {
        eprintln!("header: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run() -> Result<()> {
    let only_checks = match env::args().nth(1).as_deref() {
        None => false,
        Some("--check") => true,
        Some(_) => return Err("usage: scripts/header [--check]".into()),
    };
    let header = public::generate()?;
    update("include/dqlitepy.h", &header, only_checks)?;
    let declarations = public::for_ffi_parsers(&header)?;
    update("include/dqlitepy_ffi.h", &declarations, only_checks)?;
    update("bindings/rust/src/ffi.rs", &rust::generate(&declarations)?, only_checks)?;
    let shared = shared_types::SharedTypes::read()?;
    update(shared_types::TYPES, &shared.header(), only_checks)?;
    update(shared_types::CHECKS, &shared.checks(), only_checks)?;
    update("vendor/glue/rust_functions.h", &glue::generate(&shared)?, only_checks)
}

/// Leaves a current file untouched, because a new modification time makes cargo compile the engine again.
fn update(path: &str, text: &str, only_checks: bool) -> Result<()> {
    if fs::read_to_string(path).is_ok_and(|present| present == text) {
        return Ok(());
    }
    if only_checks {
        return Err(format!("{path} differs from the Rust sources. What to do: run make header").into());
    }
    Ok(fs::write(path, text)?)
}
