//! Tests leases and their guard.

use std::time::Duration;

use dqlitepy::ErrorKind;

use crate::support::{TestResult, content, single};

#[test]
fn a_guard_fences_and_releases() -> TestResult {
    let (mut one, length) = (single()?, Duration::from_secs(600));
    let other = one.node.open("test.db")?;
    let (lease, rival) = (one.db.lease("job", "a", length)?, other.lease("job", "b", length)?);
    let mut guard = lease.hold(&mut one.db, Duration::ZERO)?.ok_or("taken")?;
    assert_eq!((guard.number(), rival.acquire(Duration::from_millis(10))?), (1, None));
    assert_eq!(rival.status()?.holder.as_deref(), Some("a"));
    guard.run_transaction(|inside| inside.execute_batch("INSERT INTO t VALUES (1)"))?;
    guard.execute_batch("BEGIN; INSERT INTO t VALUES (2)")?;
    other.set_lease(Some(&lease))?;
    drop(guard);
    assert_eq!(
        (lease.remaining(), rival.acquire(Duration::ZERO)?),
        (Duration::ZERO, Some(2))
    );
    let error = other.execute_batch("DELETE FROM t").err().ok_or("not fenced")?;
    assert_eq!(
        (error.kind(), error.code_name()),
        (ErrorKind::LeaseLost, Some("DQLITEPY_LEASE_LOST"))
    );
    one.db.execute_batch("INSERT INTO t VALUES (3)")?;
    assert_eq!(content(&one.db)?, "1,3");
    Ok(())
}

#[test]
fn one_lease_has_one_guard_at_a_time() -> TestResult {
    let mut one = single()?;
    let mut other = one.node.open("test.db")?;
    let lease = one.db.lease("job", "a", Duration::from_secs(600))?;
    let first = lease.hold(&mut one.db, Duration::ZERO)?.ok_or("taken")?;
    assert!(lease.hold(&mut other, Duration::from_millis(10))?.is_none());
    let second = std::thread::scope(|scope| {
        scope.spawn(|| drop(first));
        lease.hold(&mut other, Duration::MAX)
    })?;
    assert_eq!(second.map(|guard| guard.number()), Some(2));
    Ok(())
}
