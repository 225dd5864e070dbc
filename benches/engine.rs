//! The floor for clients from outside: the engine as it is in the library, but listening on TCP by itself, without the
//! door. `engine DIRECTORY [ID]` prints its address and runs until standard input ends; an id beyond 1 waits to be added to
//! the cluster of another one.
#![allow(clippy::unwrap_used)]

// Links the engine, and what the link arguments (--wrap) reach.
use dqlitepy as _;

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::os::fd::IntoRawFd;
use std::ptr;
use std::sync::OnceLock;

#[allow(
    dead_code,
    non_camel_case_types,
    non_snake_case,
    non_upper_case_globals,
    unreachable_pub,
    clippy::use_self,
    clippy::undocumented_unsafe_blocks
)]
mod sys {
    include!(concat!(env!("OUT_DIR"), "/bindings.rs"));
}

static ADDRESS: OnceLock<CString> = OnceLock::new();

unsafe extern "C" {
    fn __real_dqlite_node_set_bind_address(node: *mut c_void, address: *const c_char) -> c_int;
}

/// The glue asks for an abstract socket; build.rs sends its call here.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_dqlite_node_set_bind_address(node: *mut c_void, _abstract: *const c_char) -> c_int {
    // SAFETY: the node is the glue's, and the address is never freed.
    unsafe { __real_dqlite_node_set_bind_address(node, ADDRESS.get().unwrap().as_ptr()) }
}

extern "C" fn prepare(_: *mut c_void, _: *mut c_char, _: usize) -> sys::glue_decision {
    sys::GLUE_BOOTSTRAP
}

extern "C" fn wait(_: *mut c_void, _: *mut c_char, _: usize) -> sys::glue_decision {
    sys::GLUE_START
}

/// Without TLS, as the cipher stays empty.
extern "C" fn connect(
    _: *mut c_void,
    address: *const c_char,
    fd: *mut c_int,
    _: *mut c_int,
    _: *mut sys::glue_cipher,
    _: *mut u64,
) -> sys::glue_reach {
    // SAFETY: the glue passes a text with its NUL.
    let address = unsafe { CStr::from_ptr(address) }.to_str().unwrap();
    let Ok(stream) = TcpStream::connect(address) else {
        return sys::GLUE_UNREACHED;
    };
    stream.set_nodelay(true).unwrap();
    // SAFETY: the glue passes a place for the socket, and closes it.
    unsafe { *fd = stream.into_raw_fd() };
    sys::GLUE_REACHED
}

extern "C" fn lost(_: *mut c_void, _: *const c_char) {}

extern "C" fn progress(_: *mut c_void, _: *const sys::glue_progress) {}

/// What the library looks at is a part of what is measured against this.
extern "C" fn whole(_: *mut c_void, _: *const sys::glue_piece) -> bool {
    true
}

extern "C" fn left_out(_: *mut c_void, _: u64, _: *const c_char) {}

extern "C" fn applied(_: *mut c_void, _: u64, _: *const c_char) {}

extern "C" fn restored(_: *mut c_void, _: u64) {}

extern "C" fn changed(_: *mut c_void) {}

extern "C" fn yields_to(_: *mut c_void, _: u64, _: bool) -> bool {
    false
}

extern "C" fn database_version(_: *mut c_void, _: *const c_char) -> u64 {
    0
}

extern "C" fn snapshot_failed(_: *mut c_void, _: *const c_char) {}

extern "C" fn profile(_: *mut c_void, _: bool, _: bool, _: *mut u8, _: usize) -> usize {
    0
}

extern "C" fn answered(_: *mut c_void, _: usize, _: bool) {}

fn main() {
    let Some(dir) = std::env::args().nth(1).filter(|arg| !arg.starts_with('-')) else {
        eprintln!("usage: engine DIRECTORY [ID]");
        return;
    };
    std::fs::create_dir_all(&dir).unwrap();
    let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let address = ADDRESS.get_or_init(|| CString::new(free.to_string()).unwrap());
    let dir = CString::new(dir).unwrap();
    let id = std::env::args().nth(2).map_or(1, |id| id.parse().unwrap());
    // Every field is named, so that a new callback is a compile error here and not a call of a null pointer.
    let options = sys::glue_options {
        id,
        address: address.as_ptr(),
        dir: dir.as_ptr(),
        version: c"bare".as_ptr(),
        busy_timeout_ms: 5000,
        network_latency_ms: 0,
        failure_domain: 0,
        weight: 0,
        snapshot_threshold: 0,
        snapshot_trailing: 0,
        snapshot_dynamic: false,
        fetches_pages: false,
        block_size: 0,
        snapshot_compression: true,
        packed_log: 0,
        caller_threads: false,
        early_locks: false,
        extensions: std::ptr::null(),
        readers_have_extensions: false,
        prepare: Some(if id == 1 { prepare } else { wait }),
        connect: Some(connect),
        lost: Some(lost),
        progress: Some(progress),
        whole: Some(whole),
        left_out: Some(left_out),
        applied: Some(applied),
        restored: Some(restored),
        database_version: Some(database_version),
        changed: Some(changed),
        yields_to: Some(yields_to),
        snapshot_failed: Some(snapshot_failed),
        profile: Some(profile),
        answered: Some(answered),
        data: ptr::null_mut(),
        // The rest concerns only connections that the library hands to the engine.
        arriving: 0,
        pause_ms: 0,
        unread_ms: 0,
        unacknowledged_ms: 0,
        check: None,
        left: None,
    };
    let mut node = ptr::null_mut();
    let mut reason = [0; 600];
    // SAFETY: the options and what they point to live until the end of main, the buffer has the size that is said.
    let rc = unsafe { sys::glue_node_start(&raw const options, &raw mut node, reason.as_mut_ptr(), reason.len()) };
    // SAFETY: the glue ends the reason with a NUL.
    assert_eq!(rc, 0, "{:?}", unsafe { CStr::from_ptr(reason.as_ptr()) });
    println!("{free}");
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
    // SAFETY: the node was started above and is stopped once.
    unsafe { sys::glue_node_stop(node) };
}
