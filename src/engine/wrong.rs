//! Contains deliberate memory and threading bugs, to verify that the sanitizers detect bugs in both Rust and C.
//!
//! Built with `--cfg sanitized` by scripts/asan, scripts/tsan and scripts/valgrind; tests-c/wrong runs it.

use std::ffi::c_int;
use std::hint::black_box;
use std::thread;

unsafe extern "C" {
    fn glue_wrong(kind: c_int);
}

/// The `kind` argument that selects a deliberate heap buffer overread.
const HEAP: c_int = 0;
/// The `kind` argument that makes `dqlitepy_wrong` cause a deliberate data race, which a sanitizer must detect.
const RACE: c_int = 1;
/// Add this to `HEAP` or `RACE` to make `dqlitepy_wrong` cause that bug in C instead of Rust (vendor/glue/node/sanitizer_check.c).
const C: c_int = 10;

#[unsafe(no_mangle)]
extern "C" fn dqlitepy_wrong(kind: c_int) {
    match kind {
        HEAP => {
            let bytes = black_box(vec![1_u8; 40]);
            // SAFETY: none; it reads behind the end.
            black_box(unsafe { *bytes.as_ptr().add(black_box(40)) });
        }
        RACE => {
            static mut NUMBER: u64 = 0;
            // SAFETY: none; nothing orders the two threads.
            let add = || unsafe { (&raw mut NUMBER).write((&raw const NUMBER).read() + 1) };
            let other = thread::spawn(add);
            add();
            let _ = other.join();
        }
        // SAFETY: it takes any number.
        kind => unsafe { glue_wrong(kind - C) },
    }
}
