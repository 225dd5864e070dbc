//! Tests members, roles, read modes, a change of address and recovery in a cluster.

use std::time::Duration;

use dqlitepy::{Client, ErrorKind, Node, ReadMode, Role};

use crate::support::{TestResult, content, eventually, free_address, kind, single};

/// Repeats a change of the members, which fails while the leader makes one of its own.
fn change(what: &str, mut call: impl FnMut() -> dqlitepy::Result<()>) -> TestResult {
    eventually(what, || call().inspect_err(|error| println!("{what}: {error}")).ok())
}

#[test]
fn a_transaction_with_replay_outlasts_a_restart() -> TestResult {
    let first = single()?;
    let db = dqlitepy::Connection::open(&[&first.address], "test.db")?;
    db.set_replay(Some(dqlitepy::REPLAY_LIMIT))?;
    db.execute_batch("BEGIN; INSERT INTO t VALUES (1)")?;
    assert_eq!(kind(db.set_replay(None)), Some(ErrorKind::Misuse));
    first.node.stop()?;
    let _node = Node::start(1, &first.address, first.directory.path().join("node"))?;
    db.execute_batch("INSERT INTO t VALUES (2); COMMIT")?;
    assert_eq!(content(&db)?, "1,2");
    Ok(())
}

#[test]
fn members_join_read_move_lead_and_leave() -> TestResult {
    let first = single()?;
    first.db.execute_batch("INSERT INTO t VALUES (1)")?;
    let client = Client::new(&[&first.address])?;
    let folder = |name: &str| first.directory.path().join(name);
    let listed = |id: u64| client.members().ok()?.into_iter().find(|member| member.id == id);
    let votes = |id: u64| eventually("a vote", || listed(id).filter(|member| member.role == Role::Voter));

    let addresses = [free_address()?, free_address()?, free_address()?];
    let second = Node::start_member(2, &addresses[0], folder("2"), &[&first.address, &addresses[0]])?;
    let third = Node::start(3, &addresses[1], folder("3"))?;
    change("adding", || client.add(3, &addresses[1]))?;
    change("assigning", || client.assign(2, Role::Voter))?;
    assert_eq!(votes(3)?.address, addresses[1]);
    assert_eq!(kind(client.assign(9, Role::Spare)), Some(ErrorKind::NotFound));

    let db = second.open("test.db")?;
    let minute = Duration::from_secs(60);
    for mode in [
        ReadMode::Leader,
        ReadMode::Linearizable,
        ReadMode::Bounded(minute),
        ReadMode::LinearizableLocalOnly,
        ReadMode::BoundedLocalOnly(minute),
    ] {
        db.set_read_mode(mode)?;
        eventually("a read", || content(&db).ok().filter(|found| found == "1"))?;
    }

    third.stop()?;
    let third = Node::new(3, &addresses[2], folder("3"), &[])?;
    third.change_address()?;
    assert_eq!(votes(3)?.address, addresses[2]);
    change("removing", || {
        client.remove(3).or_else(|error| {
            if error.kind() == ErrorKind::NotFound {
                Ok(())
            } else {
                Err(error)
            }
        })
    })?;
    assert_eq!(client.members()?.len(), 2);
    eventually("a new leader", || {
        client.transfer(Some(2)).ok()?;
        client.leader().ok().filter(|leader| *leader == addresses[0])
    })?;

    // One voter of two is no majority: only a read that accepts old data is answered.
    first.node.stop()?;
    db.set_read_mode(ReadMode::BoundedLocalOnly(Duration::ZERO))?;
    db.set_timeout(Duration::from_millis(200))?;
    eventually("a stale read", || {
        kind(content(&db)).filter(|kind| *kind == ErrorKind::Stale)
    })?;
    second.shut_down()?;
    second.recover()?;
    assert_eq!(content(&second.open("test.db")?)?, "1");
    Ok(())
}
