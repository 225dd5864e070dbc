//! Tests the mount's decisions without a kernel mount, a cluster or another process.

mod files;
mod inodes;
mod locks;

fn errno<T>(result: std::io::Result<T>) -> Option<i32> {
    result.err().map(|error| error.raw_os_error().unwrap())
}
