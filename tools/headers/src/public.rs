//! Generates the public headers from src/ffi.

use crate::{Result, topics};

pub(crate) fn generate() -> Result<String> {
    let config = cbindgen::Config::from_file("cbindgen.toml")?;
    // cbindgen follows the `mod` lines from there.
    let builder = cbindgen::Builder::new().with_config(config).with_src("src/ffi/mod.rs");
    let mut generated = Vec::new();
    builder.generate()?.write(&mut generated);
    let text = topics::arrange(&without_safety(&String::from_utf8(generated)?))?;
    Ok(text.replace("@VERSION@", env!("CARGO_PKG_VERSION")))
}

/// Returns the header's declarations, one on each line, without comments and with enums in place of `#define`.
pub(crate) fn for_ffi_parsers(header: &str) -> Result<String> {
    let marked = header
        .split("/* dqlitepy:cdef:")
        .nth(1)
        .ok_or("the header has no cdef markers")?;
    let mut text = String::from(
        "/* The declarations of dqlitepy.h for FFI parsers, which have no preprocessor. C programs include dqlitepy.h. */\n\
         /* Generated; do not edit. SPDX-License-Identifier: Apache-2.0 */\n",
    );
    let code = marked.split("/*").filter_map(|part| Some(part.split_once("*/")?.1));
    let mut in_struct = false;
    for line in code.flat_map(str::lines).map(str::trim).filter(|line| !line.is_empty()) {
        if let Some((name, value)) = line.strip_prefix("#define ").and_then(|rest| rest.split_once(' ')) {
            text.extend(["enum { ", name, " = ", value, " };\n"]);
        } else {
            in_struct = line.ends_with('{') || (in_struct && !line.starts_with('}'));
            text.extend([line, if line.ends_with(';') && !in_struct { "\n" } else { " " }]);
        }
    }
    Ok(text)
}

/// Rust's safety sections repeat, for Rust's tools, what the comment above them says of each pointer.
fn without_safety(header: &str) -> String {
    let mut text = String::new();
    let mut skipping = false;
    for line in header.lines() {
        if line == " * # Safety" {
            skipping = true;
            if text.ends_with(" *\n") {
                text.truncate(text.len() - " *\n".len());
            }
        }
        skipping &= line != " */";
        if !skipping {
            text.push_str(line);
            text.push('\n');
        }
    }
    text
}
