//! Compiles only the decoder of program/hrana, because the whole crate would link a second copy of the library.

#![no_main]
#![allow(dead_code)]

#[path = "../../program/hrana/src/decode/mod.rs"]
mod decode;
#[path = "../../program/hrana/src/limits.rs"]
mod limits;

// build.rs wraps system calls, and the library has the wrappers.
use dqlitepy as _;
libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    decode::fuzz::run(data);
});
