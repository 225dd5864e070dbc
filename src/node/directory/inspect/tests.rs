//! Tests the inspection of intact and damaged data directories written by real nodes.

use std::fs;
use std::path::Path;

use super::*;
use crate::engine::{Snapshots, Trailing};
use crate::node::tests::{Dir, node, started, status_of, wait_until};
use crate::testing::free_address;

fn place(dir: &Dir) -> &Path {
    Path::new(dir.path())
}

/// Runs a node twice, so that its log has a closed segment, and stops it. Returns the term and index of its last entry.
fn written(dir: &Dir) -> (u64, u64) {
    let node = started(dir);
    node.exec("CREATE TABLE t(a)").unwrap();
    for n in 0..50 {
        node.exec(&format!("INSERT INTO t VALUES ({n})")).unwrap();
    }
    node.stop().unwrap();
    node.start().unwrap();
    node.open_db("test.db").unwrap();
    node.exec("INSERT INTO t VALUES (50)").unwrap();
    let status = status_of(&node);
    let running = inspect(place(dir)).unwrap();
    assert!(running.running);
    assert_eq!(running.last(), (status.last_term, status.last_index));
    node.stop().unwrap();
    (status.last_term, status.last_index)
}

fn closed(directory: &Directory) -> Vec<&str> {
    let segments = directory.log.segments.iter().filter(|segment| !segment.open);
    segments.map(|segment| segment.name.as_str()).collect()
}

fn severe(dir: &Path) -> Vec<(String, String)> {
    let problems = inspect(dir)
        .unwrap()
        .problems
        .into_iter()
        .filter(|problem| problem.severe);
    problems.map(|problem| (problem.file, problem.what)).collect()
}

#[test]
fn a_directory_is_read_without_a_change_and_its_damage_is_named() {
    let dir = Dir::new("inspect");
    let last = written(&dir);
    let content = || {
        let mut names = files::list(place(&dir)).unwrap();
        names.sort();
        names
            .into_iter()
            .map(|name| (fs::read(place(&dir).join(&name)).unwrap(), name))
            .collect::<Vec<_>>()
    };
    let before = content();
    let whole = inspect(place(&dir)).unwrap();
    assert!(before == content());
    assert_eq!(
        (whole.running, whole.last(), whole.problems.as_slice()),
        (false, last, &[][..])
    );
    assert_eq!(whole.members.len(), 1);
    assert_eq!(whole.members[0].id, whole.node.as_ref().unwrap().id);

    let name = closed(&whole).last().unwrap().to_string();
    let path = place(&dir).join(&name);
    let mut bytes = fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&path, &bytes).unwrap();
    let found = severe(place(&dir));
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(
        found[0].0 == name && found[0].1.contains("is damaged from byte"),
        "{found:?}"
    );

    bytes[middle] ^= 1;
    fs::write(&path, &bytes).unwrap();
    assert_eq!(severe(place(&dir)), []);
    // Without a snapshot the log has to begin with its first entry.
    fs::remove_file(place(&dir).join(closed(&whole)[0])).unwrap();
    assert!(severe(place(&dir))[0].1.contains("are missing before it"));
}

#[test]
fn a_write_that_a_crash_has_cut_off_is_no_damage() {
    let dir = Dir::new("inspect-crash");
    let node = started(&dir);
    node.exec("CREATE TABLE t(a); INSERT INTO t VALUES (1)").unwrap();
    let copy = Dir::new("inspect-crash-copy");
    fs::create_dir_all(place(&copy)).unwrap();
    for name in files::list(place(&dir)).unwrap() {
        fs::copy(place(&dir).join(&name), place(&copy).join(&name)).unwrap();
    }
    let before = inspect(place(&copy)).unwrap();
    assert!(!before.running);
    let open = before
        .log
        .segments
        .iter()
        .rfind(|segment| segment.entries > 0 && segment.open)
        .unwrap();
    let mut bytes = fs::read(place(&copy).join(&open.name)).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    bytes[end - 2..].fill(0);
    fs::write(place(&copy).join(&open.name), bytes).unwrap();
    // It may have recorded that the write has ended.
    for name in crate::raft_log::manifest::EVIDENCE {
        fs::remove_file(place(&copy).join(name)).unwrap();
    }
    let after = inspect(place(&copy)).unwrap();
    assert_eq!(severe(place(&copy)), []);
    assert!(after.last() < before.last());
}

#[test]
fn what_is_no_data_directory_is_refused() {
    let dir = Dir::new("inspect-nothing");
    assert!(inspect(place(&dir)).unwrap_err().message().contains("does not exist"));
    fs::create_dir_all(place(&dir)).unwrap();
    assert!(
        inspect(place(&dir))
            .unwrap_err()
            .message()
            .contains("no data directory")
    );
    assert!(addresses(place(&dir)).is_err());
    let file = place(&dir).join("cluster.yaml");
    fs::write(&file, "- ID: 1\n  Address: '[::1]:9001'\n- ID: 2\n  Address: a:1\n").unwrap();
    assert_eq!(addresses(&file).unwrap(), ["[::1]:9001", "a:1"]);
    assert_eq!(addresses(place(&dir)).unwrap(), ["[::1]:9001", "a:1"]);
}

#[test]
fn snapshots_count_as_far_as_they_reach() {
    let dir = Dir::new("inspect-snapshots");
    let node = node(7, &free_address(), &dir);
    node.config.lock().options.snapshots = Some(Snapshots::new(4, 4, Trailing::Static).unwrap());
    node.start().unwrap();
    node.open_db("test.db").unwrap();
    node.exec("CREATE TABLE t(a)").unwrap();
    wait_until("two snapshots", || {
        node.exec("INSERT INTO t VALUES (1)").unwrap();
        inspect(place(&dir)).unwrap().snapshots.len() == 2
    });
    let status = status_of(&node);
    node.stop().unwrap();
    let found = inspect(place(&dir)).unwrap();
    assert_eq!(
        (found.last(), found.problems.as_slice()),
        ((status.last_term, status.last_index), &[][..])
    );
    let newest = found.snapshots.last().unwrap();
    assert_eq!(newest.members, found.members);

    let meta = place(&dir).join(format!("{}.meta", newest.name));
    let mut bytes = fs::read(&meta).unwrap();
    bytes[20] ^= 1;
    fs::write(&meta, bytes).unwrap();
    let problems = severe(place(&dir));
    assert!(
        problems[0].0.ends_with(".meta") && problems[0].1.contains("damaged"),
        "{problems:?}"
    );
}
