#![no_main]

// build.rs wraps system calls, and the library has the wrappers.
use dqlitepy as _;
libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    dqlitepy_hrana_requests::fuzz::run(data);
});
