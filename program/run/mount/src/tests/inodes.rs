//! Tests the lives and paths of inodes, and which view gets a `-wal` file.

use std::path::Path;
use std::sync::Arc;

use super::errno;
use crate::beneath::Place;
use crate::gate::{Gate, Stage};
use crate::lookup::side_file;
use crate::nodes::{Nodes, Origin, ROOT};

fn place(parent: u64, name: &str) -> Place {
    Place {
        parent,
        name: name.into(),
    }
}

#[test]
fn an_inode_lives_until_it_is_forgotten_and_closed() {
    let (mut nodes, at) = (Nodes::default(), place(ROOT, "a.db"));
    let id = nodes.new_private();
    (0..2).for_each(|_| nodes.found(id, &at, Origin::default(), 0));
    nodes.recent.insert((7, at), id);
    assert!(nodes.forget(id, 1).is_none());
    nodes.hold(id, &Arc::new(tempfile::tempfile().unwrap())).unwrap();
    assert!(nodes.forget(id, 1).is_none());
    nodes.release(id);
    assert_eq!(errno(nodes.get(id)), Some(libc::ESTALE));
    assert!(nodes.recent.is_empty());
}

#[test]
fn paths_follow_an_exchange_and_end_with_a_cycle_or_a_removal() {
    let mut nodes = Nodes::default();
    let (one, two, inner) = (place(ROOT, "one"), place(ROOT, "two"), place(2, "inner"));
    for (id, at) in [(2, &one), (3, &two), (4, &inner)] {
        nodes.found(id, at, Origin::default(), 0);
    }
    // An inode that is both open and named must move only once.
    nodes.hold(2, &Arc::new(tempfile::tempfile().unwrap())).unwrap();
    nodes.moved(&[2, 3], &[(&one, Some(&two)), (&two, Some(&one))]);
    assert_eq!(nodes.path(4).unwrap(), Path::new("two/inner"));
    assert_eq!(nodes.path(3).unwrap(), Path::new("one"));
    nodes.moved(&[3], &[(&two, Some(&place(4, "cycle"))), (&one, None)]);
    assert_eq!([3, 4].map(|id| errno(nodes.path(id))), [Some(libc::ESTALE); 2]);
}

#[test]
fn side_files_name_their_database() {
    for suffix in ["-wal", "-shm", "-journal"] {
        assert_eq!(
            side_file(&place(5, &format!("a{suffix}"))),
            Some((place(5, "a"), suffix))
        );
        assert_eq!(side_file(&place(5, &format!("a{suffix}.old"))), None);
    }
}

#[test]
fn the_wal_goes_to_the_locked_view_of_the_same_process_and_path() {
    let (gate, at) = (Gate::default(), place(ROOT, "a.db"));
    gate.approach(9, 1, &at, Stage::Outside);
    assert!(gate.enter(5, 1, &at, 10) && gate.enter(6, 2, &at, 20));
    assert_eq!(
        [1, 2, 3].map(|process| gate.find(process, &at)),
        [Some((true, 5)), Some((true, 6)), None]
    );
    assert_eq!(gate.find(1, &place(ROOT, "b.db")), None);
    gate.leave(5);
    assert_eq!(gate.find(1, &at), Some((false, 9)));
}

#[test]
fn a_copier_finds_no_wal_but_a_reader_without_a_lock_does() {
    let (gate, at) = (Gate::default(), place(ROOT, "a.db"));
    gate.approach(5, 1, &at, Stage::Opened);
    assert!(gate.enter(6, 1, &at, 10));
    gate.expect_read(1, &at, 10);
    gate.leave(6);
    assert_eq!(gate.find(1, &at), None);
    gate.expect_read(1, &at, 10);
    assert_eq!(gate.find(1, &at), Some((false, 5)));
}
