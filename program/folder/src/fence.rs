//! Carries the fence of `run --one-instance` from a program's request to the commits that it causes.
//!
//! The fence belongs to the request and not to the host: a request may wait for a leader until its program has been replaced.

use std::cell::RefCell;

use dqlitepy::{Connection as Session, params};

/// The database that holds the leases of `run`. Backups leave it out.
pub const LEASES: &str = "dqlitepy-instance";
/// The fence of a waiting host. No lease has this token.
pub const WAITING: &str = "dqlitepy-instance/2/1/0=waiting";
/// The statement of `require`.
pub const REQUIRE: &str = "SELECT dqlitepy_fence(?1)";

thread_local! {
    static CURRENT: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Runs `body` on behalf of a program with this fence, which is empty without `--one-instance`.
pub fn scope<T>(fence: &str, body: impl FnOnce() -> T) -> T {
    let outer = CURRENT.replace(fence.to_owned());
    let result = body();
    CURRENT.set(outer);
    result
}

/// Returns the fence of this thread's `scope`.
pub fn current() -> String {
    CURRENT.with_borrow(String::clone)
}

/// Appends that fence to a list of fences.
pub fn with_current(fences: String) -> String {
    match current().as_str() {
        "" => fences,
        own => format!("{fences},{own}"),
    }
}

/// Makes the commit of the session's open write transaction depend on the fence. Fails if the leader cannot check it.
pub fn require(session: &Session, fence: &str) -> dqlitepy::Result<()> {
    if fence.is_empty() {
        return Ok(());
    }
    session.query_row(REQUIRE, params![fence], |row| row.get(0).map(|_: i64| ()))
}
