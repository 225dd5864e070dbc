//! Provides addresses, nodes and waiting to the tests.

use std::error::Error;
use std::net::TcpListener;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};
use std::{process, thread};

use dqlitepy::{Connection, ErrorKind, Node};
use tempfile::TempDir;

pub(crate) type TestResult<T = ()> = Result<T, Box<dyn Error>>;

/// A query that runs until it is interrupted.
pub(crate) const ENDLESS: &str =
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";

/// Returns an address of the loopback network that no other test and no other process uses.
pub(crate) fn free_address() -> TestResult<String> {
    static PORT: AtomicU16 = AtomicU16::new(19_001);
    let id = process::id();
    let host = format!("127.{}.{}.{}", 1 + id / 64_000 % 250, id / 250 % 256, 1 + id % 250);
    let mut addresses = (0..100).map(|_| format!("{host}:{}", PORT.fetch_add(1, Ordering::Relaxed)));
    Ok(addresses
        .find(|address| TcpListener::bind(address).is_ok())
        .ok_or("no free port")?)
}

/// A node that is a cluster of its own, with one database open.
pub(crate) struct Single {
    pub(crate) db: Connection,
    pub(crate) node: Node,
    pub(crate) address: String,
    pub(crate) directory: TempDir,
}

pub(crate) fn single() -> TestResult<Single> {
    let (directory, address) = (tempfile::tempdir()?, free_address()?);
    let node = Node::start(1, &address, directory.path().join("node"))?;
    let db = node.open("test.db")?;
    db.execute_batch("CREATE TABLE t (a UNIQUE)")?;
    Ok(Single {
        db,
        node,
        address,
        directory,
    })
}

/// Returns the values of the table `t`, separated by commas.
pub(crate) fn content(db: &Connection) -> dqlitepy::Result<String> {
    db.query_row("SELECT coalesce(group_concat(a ORDER BY a), '') FROM t", &[], |row| {
        row.get(0)
    })
}

pub(crate) fn kind<T>(result: dqlitepy::Result<T>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

/// Returns the first `Some` of `attempt`, or fails after a minute.
pub(crate) fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> TestResult<T> {
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(60) {
        if let Some(result) = attempt() {
            return Ok(result);
        }
        thread::sleep(Duration::from_millis(5));
    }
    Err(format!("waited in vain for {what}").into())
}

/// Makes a call on another thread and interrupts it repeatedly, because an interrupt ends only a call that has begun.
pub(crate) fn interrupted<T: Send>(
    handle: dqlitepy::InterruptHandle,
    call: impl FnOnce() -> T + Send,
) -> TestResult<T> {
    thread::scope(|scope| {
        let thread = scope.spawn(call);
        eventually("the end of the call", || {
            handle.interrupt();
            thread.is_finished().then_some(())
        })?;
        Ok(thread.join().map_err(|_| "the call has panicked")?)
    })
}
