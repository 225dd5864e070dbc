//! Tests `info.yaml`, `cluster.yaml` and the other file operations on a data directory.

use std::os::unix::fs::PermissionsExt;

use super::*;

use crate::testing::Dir;

fn entry(id: u64, address: &str) -> Entry {
    Entry {
        id,
        address: address.to_owned(),
        role: 0,
    }
}

#[test]
fn info_is_written_as_go_dqlite_writes_it() {
    let dir = Dir::created("info");
    let known = entry(3_297_041_220_608_546_238, "127.0.0.1:9001");
    store_new(&dir, &known).unwrap();
    let text = fs::read_to_string(dir.join(INFO)).unwrap();
    assert_eq!(text, "ID: 3297041220608546238\nAddress: 127.0.0.1:9001\nRole: 0\n");
    assert_eq!(load_info(&dir).unwrap(), Some(known));
    assert_eq!(
        fs::metadata(dir.join(INFO)).unwrap().permissions().mode() & 0o777,
        0o600
    );
    assert_eq!(list(&dir).unwrap(), [CLUSTER, INFO]);
}

#[test]
fn cluster_is_a_sequence_of_the_same() {
    let dir = Dir::created("cluster");
    store_cluster(&dir, &[entry(u64::MAX, "[::1]:9001"), entry(2, "@name")]).unwrap();
    let text = fs::read_to_string(dir.join(CLUSTER)).unwrap();
    assert_eq!(
        text,
        "- ID: 18446744073709551615\n  Address: '[::1]:9001'\n  Role: 0\n- ID: 2\n  Address: '@name'\n  Role: 0\n"
    );
    assert_eq!(
        parse(&text).unwrap(),
        [entry(u64::MAX, "[::1]:9001"), entry(2, "@name")]
    );
    store_cluster(&dir, &[]).unwrap();
    assert_eq!(fs::read_to_string(dir.join(CLUSTER)).unwrap(), "[]\n");
}

#[test]
fn scalars_may_be_plain_or_quoted_and_keys_unknown_or_missing() {
    let text = "# made by hand\nAddress: \"127.0.0.1:9001\"\nColour: green\nID: 7 # seven\n";
    assert_eq!(parse(text).unwrap(), [entry(7, "127.0.0.1:9001")]);
    assert_eq!(parse("---\nID: 7\nAddress: 'a''b:1'\n").unwrap(), [entry(7, "a'b:1")]);
}

#[test]
fn a_damaged_info_names_itself() {
    let dir = Dir::created("damaged");
    assert_eq!(load_info(&dir).unwrap(), None);
    for text in [
        "",
        "ID: x\n",
        "ID: 1\n",
        "no yaml",
        "ID: 18446744073709551616\nAddress: a:1\n",
    ] {
        fs::write(dir.join(INFO), text).unwrap();
        let error = load_info(&dir).unwrap_err();
        assert!(error.message().contains("info.yaml"), "{error}");
    }
}

#[test]
fn raft_state_is_recognised_by_its_names() {
    let dir = Dir::created("state");
    for name in [INFO, LOCK, "join", "notes-1.txt", "1-2"] {
        fs::write(dir.join(name), "").unwrap();
    }
    assert!(!has_raft_state(&dir).unwrap());
    for name in [
        "metadata1",
        "open-1",
        "0000000000000001-0000000000000042",
        "snapshot-1-2-3",
    ] {
        fs::write(dir.join(name), "").unwrap();
        assert!(has_raft_state(&dir).unwrap(), "{name}");
        fs::remove_file(dir.join(name)).unwrap();
    }
}

#[test]
fn drafts_that_a_crash_left_are_removed_and_nothing_else() {
    let dir = Dir::created("drafts");
    let others = [
        ".info.yaml.new",
        ".info.yaml.x.new",
        ".notes.1.new",
        "cluster.yaml",
        "info.yaml.1.new",
    ];
    let drafts = [".cluster.yaml.12.new", ".info.yaml.0.new", ".join.3.new"];
    for name in others.iter().chain(&drafts) {
        fs::write(dir.join(name), "").unwrap();
    }
    remove_drafts(&dir).unwrap();
    let mut left = list(&dir).unwrap();
    left.sort();
    assert_eq!(left, others);
}

#[test]
fn directories_are_made_private_and_taken_back() {
    let dir = Dir::created("make");
    let deep = dir.join("a/b");
    let created = make_dir(&deep).unwrap();
    assert_eq!(fs::metadata(&deep).unwrap().permissions().mode() & 0o777, 0o700);
    created.undo();
    assert!(!dir.join("a").exists());
    assert!(dir.exists());

    fs::write(dir.join("file"), "").unwrap();
    let under_file = dir.join("file/sub");
    assert!(make_dir(&under_file).is_err_and(|error| error.message().contains("file/sub")));
    assert!(check_dir(&dir.join("file")).is_err_and(|error| error.message().contains("not a directory")));
}

#[test]
fn a_lock_is_seen_and_left_alone() {
    let dir = Dir::created("lock");
    check_unlocked(&dir).unwrap();
    assert!(!dir.join(LOCK).exists());
    let holder = File::create(dir.join(LOCK)).unwrap();
    check_unlocked(&dir).unwrap();
    holder.lock().unwrap();
    assert!(check_unlocked(&dir).is_err_and(|error| error.message().contains("in use")));
}
