//! Tests what is stored, and what a host does with its own files, without processes or a mount.

mod hosts;

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::os::unix::net::UnixListener;

use dqlitepy::MetricsFormat;
use dqlitepy_random::{Random, chosen_seed};

use crate::stored::store::open_session;
use crate::{Edit, FirstStart, INDEX_FILE, revive};
use hosts::{Cluster, commit};

#[test]
fn all_kinds_of_files_follow() {
    let cluster = Cluster::new();
    let (files, path) = (cluster.activate("a"), |name| cluster.path(name));
    cluster.write("a/d/e/large", vec![7; 300_000]);
    cluster.write("a/empty", "");
    for step in 0..7 {
        let done = match step {
            0 => symlink("/nowhere", path("a/link")),
            1 => fs::hard_link(path("a/d/e/large"), path("a/twin")),
            2 => fs::rename(path("a/d"), path("a/moved")),
            3 => fs::write(path("a/twin"), "both names"),
            4 => fs::set_permissions(path("a/empty"), Permissions::from_mode(0o400)),
            5 => fs::remove_dir_all(path("a/moved")).and_then(|()| fs::write(path("a/moved"), "a file")),
            _ => fs::remove_file(path("a/link")).and_then(|()| fs::create_dir(path("a/link"))),
        };
        done.unwrap();
        commit(&files);
        cluster.assert_copy_equals("a");
    }
}

#[test]
fn edits_renames_and_links_keep_the_content_and_the_waiting_hosts_file() {
    for is_mounted in [false, true] {
        let mut cluster = Cluster::new();
        cluster.is_mounted = is_mounted;
        cluster.write("a/file", "");
        let files = cluster.activate("a");
        cluster.edit(&files, "a/file", Edit::Append(400_000), 1);
        commit(&files);
        cluster.assert_copy_equals("a");
        let contents = || cluster.query("SELECT group_concat(DISTINCT content) FROM entries WHERE size > 0");
        let (content, copy) = (contents(), fs::File::open(cluster.path("copy/file")).unwrap());
        let write = |at| Edit::Write { at, length: 8 };
        for edit in [
            Edit::Append(5),
            write(65_532),
            Edit::Resize(390_001),
            write(450_000),
            write(420_000),
        ] {
            let head = cluster.query("SELECT head FROM state");
            cluster.edit(&files, "a/file", edit, 3);
            commit(&files);
            let sent = cluster.query(&format!(
                "SELECT total(length(data)) FROM chunks WHERE version > {head}"
            ));
            assert!(sent.parse::<f64>().unwrap() < 140_000.0, "{edit:?}");
            cluster.assert_copy_equals("a");
            assert_eq!(copy.metadata().unwrap().nlink(), 1, "{edit:?}");
        }
        fs::rename(cluster.path("a/file"), cluster.path("a/moved")).unwrap();
        fs::hard_link(cluster.path("a/moved"), cluster.path("a/twin")).unwrap();
        commit(&files);
        assert_eq!(contents(), content);
    }
}

#[test]
fn random_cuts_of_any_size_give_the_file() {
    let mut cluster = Cluster::new();
    cluster.is_mounted = true;
    cluster.write("a/file", "");
    let (files, mut random) = (cluster.activate("a"), Random::new(chosen_seed(1)));
    let mut below = |limit| random.below(limit);
    for cut in 0..30 {
        // The large ones need a transaction of several requests.
        for _ in 0..if cut % 5 == 4 { 60 } else { 3 } {
            let (at, length) = (below(500_000), [8, 4096, 70_000][below(3) as usize]);
            let edit = match below(5) {
                0 if cut % 5 != 4 => Edit::Resize(at),
                1 => Edit::Write { at: at & !4095, length },
                _ => Edit::Write { at, length },
            };
            cluster.edit(&files, "a/file", edit, below(4) as u8);
        }
        commit(&files);
        cluster.assert_copy_equals("a");
    }
}

#[test]
fn a_small_cut_is_one_statement() {
    let mut cluster = Cluster::new();
    cluster.is_mounted = true;
    cluster.write("a/file", "");
    let files = cluster.activate("a");
    let calls_after_syncs = |count| {
        for (edit, byte) in [Edit::Append(100), Edit::Write { at: 5, length: 8 }]
            .into_iter()
            .cycle()
            .zip(1..=count)
        {
            cluster.edit(&files, "a/file", edit, byte);
            commit(&files);
        }
        let metrics = cluster.node.metrics(MetricsFormat::Prometheus).unwrap();
        let writes = metrics
            .lines()
            .find(|line| line.starts_with("dqlitepy_node_calls_total") && line.contains("\"write\""));
        writes.unwrap().rsplit(' ').next().unwrap().parse::<u64>().unwrap()
    };
    calls_after_syncs(4);
    // Freeing the empty content would count too.
    cluster.execute("DELETE FROM unused");
    let before = calls_after_syncs(4);
    assert_eq!(calls_after_syncs(10) - before, 10);
}

#[test]
fn a_host_stores_nothing_without_its_lease_or_after_another_writer() {
    for has_lease in [false, true] {
        let cluster = Cluster::new();
        let files = cluster.activate("a");
        cluster.write("a/early", "1");
        commit(&files);
        if has_lease {
            cluster.execute("UPDATE state SET stamp = random()");
        } else {
            cluster.grant("b");
        }
        cluster.write("a/late", "2");
        assert!(files.barrier().wait().is_err());
        assert_eq!(
            (cluster.stored_files(), files.is_superseded()),
            ("early".to_owned(), has_lease)
        );
    }
}

#[test]
fn commits_fail_while_a_file_is_refused() {
    let cluster = Cluster::new();
    let files = cluster.activate("a");
    cluster.execute("CREATE TRIGGER refuse BEFORE INSERT ON entries BEGIN SELECT RAISE(ABORT, 'no'); END");
    cluster.write("a/culprit", "1");
    assert!(files.barrier().wait().unwrap_err().contains("culprit cannot be stored"));
    assert_eq!(cluster.query("SELECT count(*) FROM chunks"), "0");
    cluster.execute("DROP TRIGGER refuse");
    files.finish().unwrap();
    cluster.assert_copy_equals("a");
}

#[test]
fn patterns_choose_the_files_and_some_are_always_left_out() {
    let mut cluster = Cluster::new();
    let names = "d/a.png a.log a.tmp a.pid lost+found/a .dqlitepy.old/a above/node/a old/dqlite-lock old/info.yaml \
                 info.yaml my-journal";
    for name in names.split(' ') {
        cluster.write(&format!("a/{name}"), "7");
    }
    UnixListener::bind(cluster.path("a/socket")).unwrap();
    cluster.pattern = "*.png";
    cluster.activate("a").finish().unwrap();
    assert_eq!(cluster.stored_files(), "d/a.png");
    cluster.pattern = "*";
    cluster.activate("a");
    assert_eq!(cluster.stored_files(), "a.log d/a.png info.yaml my-journal");
}

#[test]
fn the_first_start_unites_files_and_stops_at_differing_ones() {
    for (import_from, keep_cluster, loser) in [(None, true, "b"), (Some("b"), false, "a")] {
        let (cluster, listed) = (Cluster::new(), ["a", "b"].map(str::to_owned));
        for host in &listed {
            cluster.write(&format!("{host}/key"), host);
            cluster.write(&format!("{host}/only-{host}"), "1");
        }
        let advance = |address, import_from, keep_cluster| {
            let start = FirstStart {
                address,
                listed: &listed,
                import_from,
                keep_cluster,
            };
            let mut replica = cluster.replica(address);
            super::adopt_options(&mut replica);
            start.advance(&mut replica)
        };
        assert_eq!(advance("b", None, false).unwrap().as_deref(), Some("a"));
        assert_eq!(advance("a", None, false).unwrap().as_deref(), Some("b"));
        assert!(advance("b", None, false).unwrap_err().message.contains("b/key"));
        assert_eq!(advance("b", import_from, keep_cluster).unwrap(), None);
        assert_eq!(cluster.stored_files(), "key only-a only-b");
        cluster.start(loser);
        cluster.assert_copy_equals(loser);
        assert_eq!(cluster.set_aside(loser), [loser]);
    }
}

#[test]
fn a_returning_host_sets_aside_only_what_the_cluster_never_had() {
    let cluster = Cluster::new();
    for name in ["a/same", "a/deleted", "a/edited", "a/replaced"] {
        cluster.write(name, "old");
    }
    cluster.activate("a");
    let files = cluster.activate("b");
    for name in ["b/deleted", "b/edited"] {
        fs::remove_file(cluster.path(name)).unwrap();
    }
    let own = ["a/edited", "a/new/local", "a/same"];
    for name in own.iter().chain(&["b/replaced"]) {
        cluster.write(name, name);
    }
    commit(&files);
    cluster.start("a");
    cluster.assert_copy_equals("a");
    cluster.assert_copy_equals("b");
    assert_eq!(cluster.set_aside("a"), own);
}

#[test]
fn only_a_killed_host_that_has_not_booted_stores_its_deletions() {
    for (end, expected) in [("kill", "done"), ("stop", "done lost todo"), ("boot", "done lost todo")] {
        let cluster = Cluster::new();
        cluster.write("a/todo", "job");
        cluster.write("a/lost", "rescued");
        let files = cluster.activate("a");
        if end == "stop" {
            files.finish().unwrap();
        }
        drop(files);
        if end == "boot" {
            let path = cluster.path("a/above/node").join(INDEX_FILE);
            let (mut index, id) = (
                fs::read(&path).unwrap(),
                fs::read("/proc/sys/kernel/random/boot_id").unwrap(),
            );
            let at = index.windows(id.len()).position(|bytes| bytes == id).unwrap();
            index[at] = b'x';
            fs::write(path, index).unwrap();
        }
        fs::rename(cluster.path("a/todo"), cluster.path("a/done")).unwrap();
        fs::remove_file(cluster.path("a/lost")).unwrap();
        cluster.activate("a");
        assert_eq!(cluster.stored_files(), expected, "{end}");
        assert_eq!(cluster.set_aside("a") == ["rescued"], end == "kill");
        cluster.assert_copy_equals("a");
    }
}

#[test]
fn no_stored_path_leads_out_of_the_folder() {
    let cluster = Cluster::new();
    cluster.write("outside/own", "");
    cluster.write("a/model", "1");
    symlink(cluster.path("outside"), cluster.path("a/link")).unwrap();
    cluster.activate("a");
    let absolute = cluster.path("outside/b").display().to_string();
    for path in [
        "../outside/a",
        &absolute,
        "link/c",
        "x/../../outside/d",
        "above",
        "above/node/e",
        "",
        "z",
    ] {
        cluster.execute(&format!(
            "INSERT INTO entries SELECT NULL, CAST('{path}' AS BLOB), mode | 0x800, uid, gid, 0, content, size, hash, 0, 0, \
             NULL FROM entries WHERE path = CAST('model' AS BLOB)"
        ));
    }
    cluster.execute(
        "UPDATE state SET head = (SELECT max(id) FROM entries); INSERT INTO rounds SELECT head, 1, 0 FROM state",
    );
    cluster.start("b");
    assert_eq!(cluster.path("b/z").metadata().unwrap().mode() & libc::S_ISUID, 0);
    assert_eq!(fs::read_dir(cluster.path("outside")).unwrap().count(), 1);
    assert!(cluster.path("b/above/node").is_dir() && !cluster.path("b/above/node/e").exists());
}

#[test]
fn a_restore_revives_the_files_that_existed_at_its_time() {
    let cluster = Cluster::new();
    let lives = [("gone", 1, 2), ("needed", 1, 4), ("later", 4, 5)];
    for (name, ..) in lives {
        cluster.write(&format!("a/{name}"), name);
    }
    cluster.activate("a");
    for (name, created, deleted) in lives {
        cluster.execute(&format!(
            "UPDATE entries SET created = {created}e6, deleted = {deleted}e6 WHERE path = CAST('{name}' AS BLOB)"
        ));
    }
    revive(&mut open_session(&cluster.node).unwrap(), 3, 3).unwrap();
    cluster.activate("a");
    assert_eq!(cluster.stored_files(), "needed");
    assert_eq!(cluster.set_aside("a"), ["gone", "later"]);
}

#[test]
fn a_rename_does_not_wait_for_a_cut_that_is_stuck() {
    use super::{Arc, Barrier, Duration, Flow, Turns};

    let cluster = Cluster::new();
    let gate = Arc::clone(&cluster.replica("a").gate);
    assert_eq!(gate.order.begin(false, Duration::ZERO), Some(true));
    gate.order.set_flow(Flow::Stuck);
    assert!(!gate.order.update(Turns::pause));
    let (done, result) = std::sync::mpsc::channel();
    let barrier: Arc<dyn Barrier> = gate.clone();
    std::thread::spawn(move || done.send(barrier.announce_rename(Some(["old", "new"]))));
    assert!(result.recv_timeout(crate::ordering::gate::PATIENCE).unwrap().is_err());
    // The caller still has to end its turn.
    assert!(!gate.order.update(Turns::pause));
    gate.order.update(|turns| turns.end(0));
    assert!(gate.order.update(Turns::pause));
}
