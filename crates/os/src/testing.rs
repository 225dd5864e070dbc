//! Provides shared test helpers for addresses, deadlines, waiting and temporary directories.
//!
//! The module is always compiled, because a feature for tests would make cargo compile the library twice.
#![allow(clippy::unwrap_used)]

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// Returns an unused `ip:port`. The IP is a loopback address in 127.128.0.0/10 that is derived from the process id, so that no
/// other test process can take the port between this call and the test's own `bind`.
pub fn free_address() -> String {
    static NEXT: AtomicU16 = AtomicU16::new(9001);
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    let host = Ipv4Addr::new(127, 128 + (high & 63), middle, low);
    loop {
        let at = SocketAddr::from((host, NEXT.fetch_add(1, Ordering::Relaxed)));
        if TcpListener::bind(at).is_ok() {
            return at.to_string();
        }
    }
}

/// Returns a deadline that is far enough away to expire only if something is broken, even on a busy machine.
pub fn soon() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

#[track_caller]
pub fn wait_until(what: &str, mut done: impl FnMut() -> bool) {
    let deadline = soon();
    while !done() {
        assert!(Instant::now() < deadline, "waited in vain: {what}");
        // Yielding instead would take a processor from the awaited work.
        std::thread::sleep(Duration::from_micros(200));
    }
}

/// A unique path for a temporary directory. The directory does not exist at first, and is removed on drop.
pub struct Dir(PathBuf);

impl Dir {
    pub fn new(name: &str) -> Self {
        static MADE: AtomicU32 = AtomicU32::new(0);
        let number = MADE.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("dqlitepy-test-{}-{number}-{name}", std::process::id()));
        let _ = std::fs::remove_dir_all(&path);
        Self(path)
    }

    pub fn created(name: &str) -> Self {
        let dir = Self::new(name);
        std::fs::create_dir(&dir).unwrap();
        dir
    }

    pub fn path(&self) -> &str {
        self.0.to_str().unwrap_or_default()
    }
}

impl std::ops::Deref for Dir {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.0
    }
}

impl AsRef<Path> for Dir {
    fn as_ref(&self) -> &Path {
        &self.0
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Runs the benchmark `body`, which returns the duration that it measured. Asserts that the duration is below `most` only under
/// `make bench-counts` (CHECK_BENCHMARKS=1), because timing depends on the machine's load. Name such tests `timed_...`.
pub fn benchmark(most: Duration, body: impl FnOnce() -> Duration) {
    let taken = body();
    eprintln!(
        "{}: {taken:?}, target {most:?}",
        std::thread::current().name().unwrap_or_default()
    );
    let is_checked = std::env::var_os("CHECK_BENCHMARKS").is_some();
    assert!(taken < most || !is_checked, "{taken:?} instead of {most:?}");
}

/// Runs `body` in a child process, for tests of process-wide state. `test` is the calling test's full name, with its modules.
pub fn alone(test: &str, body: impl FnOnce()) {
    const MARK: &str = "DQLITEPY_TEST_ALONE";
    if std::env::var_os(MARK).is_some() {
        return body();
    }
    let output = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--exact", test, "--test-threads=1", "--nocapture"])
        .env(MARK, "1")
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && text.contains("1 passed"), "{text}");
}
