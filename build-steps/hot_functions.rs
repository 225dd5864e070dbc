//! Places the functions that every write runs next to each other in the shared library.
//!
//! A node runs them after each wake-up with cold caches. Scattered over megabytes of code, they cause many misses in
//! the instruction TLB. `make hot-functions` renews the list; a name that no longer exists does no harm.

use std::env;
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::process::Command;

use crate::Result;

const LIST: &str = "build-steps/hot_functions.txt";

/// Passes a linker script to cargo, if the linker accepts it. GNU ld and lld do; gold does not.
pub(crate) fn place(root: &Path, out: &Path) -> Result<()> {
    println!("cargo:rerun-if-changed={LIST}");
    let mut text = String::from("SECTIONS { .text.hot : {\n");
    for name in fs::read_to_string(root.join(LIST))?.lines() {
        // The second pattern is for the compiler's variants of a function, such as `run.isra.0`.
        writeln!(text, "*(.text.{name} .text.{name}.*)")?;
    }
    text.push_str("} } INSERT AFTER .text;\n");
    let script = out.join("hot_functions.ld");
    fs::write(&script, text)?;
    let option = format!("-T{}", script.display());
    if links_with(&option, out)? {
        println!("cargo:rustc-cdylib-link-arg={option}");
    }
    Ok(())
}

/// Links an empty library as cargo would, because the user may have chosen any linker.
fn links_with(option: &str, out: &Path) -> Result<bool> {
    let source = out.join("linker_probe.rs");
    fs::write(&source, "")?;
    let mut rustc = Command::new(env::var("RUSTC")?);
    rustc
        .args(["--crate-type=cdylib", "--target", &env::var("TARGET")?, "--out-dir"])
        .args([out, &source])
        .arg(format!("-Clink-arg={option}"))
        .args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        .args(env::var("CARGO_ENCODED_RUSTFLAGS")?.split_terminator('\x1f'));
    Ok(rustc.output()?.status.success())
}
