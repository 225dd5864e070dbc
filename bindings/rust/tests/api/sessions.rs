//! Tests listing and ending sessions, and the limits for them.

use std::time::Duration;

use dqlitepy::{Client, ErrorKind, Node, SessionState};

use crate::support::{TestResult, eventually, free_address, kind};

#[test]
fn a_blocking_session_is_found_and_ended() -> TestResult {
    let (directory, address) = (tempfile::tempdir()?, free_address()?);
    let node = Node::new(1, &address, &directory, &[])?;
    node.set_idle_transaction_timeout(Duration::from_secs(3600))?;
    node.set_slow_statement_threshold(Duration::from_secs(1))?;
    node.launch()?;
    assert_eq!(
        kind(node.set_idle_transaction_timeout(Duration::ZERO)),
        Some(ErrorKind::Misuse)
    );
    let (blocker, other, client) = (node.open("app.db")?, node.open("app.db")?, Client::new(&[&address])?);
    blocker.execute("BEGIN IMMEDIATE", &[])?;

    let found = client.sessions()?;
    assert!(matches!(found.members.as_slice(), [only] if only.is_leader && only.error.is_none()));
    let holder = found.sessions.iter().find(|session| session.write_lock.is_some());
    let holder = holder.ok_or("no session holds the lock")?;
    assert_eq!(
        (holder.state, holder.pid),
        (SessionState::IdleInTransaction, Some(std::process::id()))
    );
    assert_eq!((holder.database.as_deref(), &holder.member), (Some("app.db"), &address));

    assert_eq!(kind(client.cancel_statement(holder.id)), Some(ErrorKind::Misuse));
    client.end_session(holder.id)?;
    other.execute("CREATE TABLE t(a)", &[])?;
    assert_eq!(kind(blocker.execute("COMMIT", &[])), Some(ErrorKind::TransactionLost));
    eventually("the end of the session", || {
        (kind(client.end_session(holder.id)) == Some(ErrorKind::NotFound)).then_some(())
    })
}
