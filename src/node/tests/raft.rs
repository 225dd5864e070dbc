//! Tests a real node with messages that come only from other builds of dqlite or from unusual clients.

use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use super::*;
use crate::client::{Client, Conn, Role};
use crate::net::{Stream, parse_csv};
use crate::node::tests::failover::Cluster;
use crate::node::tests::install::Ear;
use crate::node::tests::{Dir, ENDLESS, connect, instance, node, query_sql, rows, soon, started, wait_until};
use crate::testing::free_address;
use crate::wire::{Params, Request, Response};

/// The type codes of raft messages, from dqlite's raft.h.
pub(super) const APPEND_ENTRIES: u64 = 1;
pub(super) const APPEND_ENTRIES_RESULT: u64 = 2;
const REQUEST_VOTE: u64 = 3;
pub(super) const INSTALL_SNAPSHOT: u64 = 5;
const TIMEOUT_NOW: u64 = 6;

/// Opens a raft connection directly to dqlite's C code. This bypasses the node's listener, which would check the sender.
pub(crate) fn link(node: &Node, id: u64, address: &str) -> Stream {
    let stream = instance(node).dial_stream().unwrap();
    let mut bytes = 1_u64.to_le_bytes().to_vec();
    Request::Connect {
        id,
        address: address.as_bytes(),
    }
    .encode(&mut bytes);
    stream.write_all(&bytes, soon()).unwrap();
    stream
}

pub(crate) fn words(words: &[u64]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

fn exec_sql(sql: &str) -> Request<'_> {
    Request::ExecSql {
        db: 0,
        sql: sql.as_bytes(),
        params: Params::NONE,
    }
}

pub(crate) fn exec(conn: &mut Conn, sql: &str) {
    let answer = conn.call(&exec_sql(sql), soon()).unwrap();
    assert!(matches!(answer, Response::Result { .. }), "{answer:?}");
}

/// Starts a cluster of two voters. Returns their directories, nodes and addresses.
fn two_voters(name: &str, prepare: impl Fn(&mut Config)) -> ([Dir; 2], [Node; 2], [String; 2]) {
    let dirs = [1, 2].map(|id| Dir::new(&format!("{name}-{id}")));
    let addresses = [(); 2].map(|()| free_address());
    let list = parse_csv(&addresses.join(",")).unwrap();
    let nodes = [0, 1].map(|at: usize| {
        let node = Node::new(at as u64 + 1, &addresses[at], dirs[at].path(), list.clone()).unwrap();
        node.configure(|config| {
            prepare(config);
            Ok(())
        })
        .unwrap();
        node.start().unwrap();
        node
    });
    wait_until("two voters", || {
        let members = members_in_log(&nodes[0]);
        members.iter().filter(|member| member.role == Role::Voter).count() == 2
    });
    (dirs, nodes, addresses)
}

/// A deposed leader must not append entries in the new term. While a leader steps down, it briefly has the new term but is still
/// in the leader state. If its pending write fails at that moment, dqlite must not start the next queued write.
#[test]
fn a_leader_that_steps_down_appends_nothing_under_the_next_term() {
    let (_dirs, [leader, follower], addresses) =
        two_voters("falls", |config| config.options.network_latency_ms = Some(600));
    let status = || status_of(&leader);
    let (mut first, mut second) = (connect(&leader), connect(&leader));
    exec(&mut first, "CREATE TABLE t(a)");
    // Statements like these are known to be quick, and run where they arrive.
    for number in 0..100 {
        let unless = "WHERE NOT EXISTS (SELECT 1 FROM t WHERE a = 1000)";
        exec(&mut second, &format!("INSERT INTO t SELECT {number} {unless}"));
    }
    assert!(status().leads);
    follower.destroy();
    // For as long as it takes to notice, 9 s, nobody confirms the first one. The second one waits for it, because it changes
    // something only if the first one does not.
    let before = status().last_index;
    std::thread::scope(|scope| {
        let run = |mut conn: Conn, sql: &'static str| {
            scope.spawn(move || match conn.call(&exec_sql(sql), soon()).unwrap() {
                Response::Failure { code, .. } => code,
                other => panic!("{other:?}"),
            })
        };
        let first = run(first, "INSERT INTO t VALUES (1000)");
        wait_until("the first entry", || status().last_index == before + 1);
        let second = run(
            second,
            "INSERT INTO t SELECT 1001 WHERE NOT EXISTS (SELECT 1 FROM t WHERE a = 1000)",
        );
        std::thread::sleep(Duration::from_millis(200));
        assert!(status().leads && !first.is_finished() && !second.is_finished());
        let term = status().term + 100;
        let link = link(&leader, 2, &addresses[1]);
        let disrupt = 1;
        let vote = words(&[REQUEST_VOTE, 40, term, 2, before + 50, term - 1, disrupt]);
        link.write_all(&vote, soon()).unwrap();
        first.join().unwrap();
        second.join().unwrap();
        wait_until("it follows", || !status().leads);
        assert_eq!(status().last_index, before + 1);
        instance(&leader).callbacks().check().unwrap();
    });
    leader.destroy();
}

/// Losing leadership cancels partly read queries. They hold a database lock, which would prevent installing a snapshot.
#[test]
fn rows_that_nobody_reads_end_with_the_lead() {
    ends_with_the_lead("half-read", &ENDLESS.replace("count(*)", "hex(zeroblob(2000)), i"));
}

/// Losing leadership also cancels a query that is still computing its next rows and has none waiting to be sent.
#[test]
fn rows_that_are_under_way_end_with_the_lead() {
    let slow = "(WITH RECURSIVE m(j) AS (SELECT i UNION ALL SELECT j + 1 FROM m LIMIT 50000) SELECT max(j) FROM m)";
    ends_with_the_lead(
        "under-way",
        &ENDLESS.replace("count(*)", &format!("hex(zeroblob(2000)), {slow}")),
    );
}

fn ends_with_the_lead(name: &str, many: &str) {
    let cluster = Cluster::new(name);
    let session = cluster.nodes[0].1.open_session("test.db", Arc::default()).unwrap();
    let leads = session.leader().unwrap();
    let (_, leader) = cluster.nodes.iter().find(|(address, _)| *address == leads).unwrap();
    let stream = instance(leader).dial_stream().unwrap();
    let mut bytes = 1_u64.to_le_bytes().to_vec();
    Request::Open {
        name: b"test.db",
        flags: 0,
        vfs: b"volatile",
    }
    .encode(&mut bytes);
    query_sql(many).encode(&mut bytes);
    stream.write_all(&bytes, soon()).unwrap();
    // The answer to OPEN is 16 bytes long; behind it come rows.
    let mut came = 0;
    while came <= 16 {
        came += stream.read_some(&mut [0; 64], soon()).unwrap();
    }
    leader.handover().unwrap();
    let until = Instant::now() + Duration::from_secs(30);
    // So few that they fit the socket's buffer.
    let ended = loop {
        match stream.write_all(&0_u64.to_le_bytes(), soon()) {
            Ok(()) => assert!(Instant::now() < until, "the rows still wait for their reader"),
            Err(error) => break error,
        }
        std::thread::sleep(Duration::from_millis(100));
    };
    assert_eq!(ended.kind(), std::io::ErrorKind::BrokenPipe, "{ended}");
}

/// The checkpoint before a snapshot must not use a stale memory mapping of the WAL index. In this test, a large write makes a
/// follower's cached SQLite connection take a private (copy-on-write) mapping of part of the index. The node then becomes the
/// leader, and writes by other connections make that mapping stale.
#[test]
fn a_checkpoint_does_not_use_an_index_of_before() {
    const SIZE: usize = 20_000_000;
    let snapshots = Snapshots::new(4, 4, crate::engine::Trailing::Static).unwrap();
    let (_dirs, [first, second], addresses) = two_voters("index", |config| {
        config.options.snapshots = Some(snapshots);
        // Nobody stands for election because such writes take long.
        config.options.network_latency_ms = Some(600);
    });
    let client = Client::new(parse_csv(&addresses.join(",")).unwrap());
    let mut before = connect(&first);
    exec(&mut before, "CREATE TABLE t(a BLOB)");
    exec(&mut before, &format!("INSERT INTO t VALUES (zeroblob({SIZE}))"));
    client.transfer(2).unwrap();
    let (mut reader, mut writer) = (connect(&second), connect(&second));
    let many = ENDLESS.replace("count(*)", "hex(zeroblob(2000)), (SELECT count(*) FROM t)");
    reader.query(&query_sql(&many), soon()).unwrap();
    exec(&mut writer, &format!("INSERT INTO t VALUES (randomblob({SIZE}))"));
    drop(reader);
    let applied = || status_of(&second).applied_index;
    let until = applied() + 8;
    while applied() < until {
        // Entries that write nothing, of which a checkpoint would come before that of the snapshot.
        client.assign(1, Role::StandBy).unwrap();
        client.assign(1, Role::Voter).unwrap();
    }
    second.open_db("test.db").unwrap();
    assert_eq!(rows(&second, "PRAGMA integrity_check"), r#"[{"integrity_check":"ok"}]"#);
    let whole =
        format!("SELECT count(*) AS n FROM t WHERE length(a) = {SIZE} AND (a = zeroblob({SIZE})) = (rowid = 1)");
    assert_eq!(rows(&second, &whole), r#"[{"n":2}]"#);
}

/// A node accepts a snapshot message of any size. The test announces 600 MB without sending them and checks that the node keeps
/// waiting.
#[test]
fn a_snapshot_of_any_size_is_taken() {
    let dir = Dir::new("snapshot");
    let waiting = started(&dir);
    let link = link(&waiting, 2, "127.0.0.1:1");
    // A configuration: its version, the number of its members, and of the one its id, address and role.
    let mut header = words(&[1, 5, 1, 5, 24]);
    header.extend(b"\x01\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0m\0\x01\0\0\0\0");
    header.extend(words(&[600 << 20]));
    let mut bytes = words(&[INSTALL_SNAPSHOT, header.len() as u64]);
    bytes.extend(header);
    bytes.resize(bytes.len() + (1 << 20), 0);
    link.write_all(&bytes, soon()).unwrap();
    let ended = link
        .read_some(&mut [0; 8], Instant::now() + Duration::from_millis(700))
        .unwrap_err();
    assert_eq!(ended.kind(), std::io::ErrorKind::TimedOut, "{ended}");
    instance(&waiting).callbacks().check().unwrap();
}

/// Acts as a lagging follower, and returns the payload size of the first message that carries several log entries. Reads the
/// leader's messages from `link`, and acknowledges heartbeats on `back`.
fn first_load(mut link: TcpStream, back: &Stream) -> u64 {
    let mut read = |bytes: u64| {
        let mut buffer = vec![0; usize::try_from(bytes).unwrap()];
        link.read_exact(&mut buffer).unwrap();
        buffer
    };
    let word = |bytes: &[u8], at: usize| u64::from_le_bytes(bytes[at * 8..][..8].try_into().unwrap());
    loop {
        let head = read(16);
        let header = read(word(&head, 1));
        if word(&head, 0) as u16 as u64 != APPEND_ENTRIES {
            continue;
        }
        // Behind term, index, term and commit: how many, and of each its term, its type and its size.
        let sizes: Vec<u64> = (0..word(&header, 4) as usize)
            .map(|entry| word(&header, 6 + 2 * entry) >> 32)
            .collect();
        let load = sizes.iter().sum();
        if sizes.len() > 1 {
            return load;
        }
        read(load);
        if sizes.is_empty() {
            let (term, before) = (word(&header, 0), word(&header, 1));
            let agrees = words(&[APPEND_ENTRIES_RESULT, 24, term, 0, before]);
            back.write_all(&agrees, soon()).unwrap();
        }
    }
}

/// The leader sends a lagging member's missing entries in several messages. One message could exceed the member's size limit, and
/// would then be resent with each heartbeat.
#[test]
fn what_a_member_lacks_is_sent_in_parts() {
    // The leader stays although the disk may take its time.
    let mut cluster = Cluster::with("parts", |config| config.options.network_latency_ms = Some(600));
    let session = cluster.nodes[0].1.open_session("test.db", Arc::default()).unwrap();
    let leader = session.leader().unwrap();
    session.exec("CREATE TABLE t(a BLOB)").unwrap();
    let is_other = |(_, address): &(u64, String)| *address != leader && *address != cluster.nodes[0].0;
    let members = || (1..).zip(cluster.nodes.iter().map(|(address, _)| address.clone()));
    let (leads, _) = members().find(|(_, address)| *address == leader).unwrap();
    let (id, away) = members().find(is_other).unwrap();
    cluster.lose(&away);
    for _ in 0..16 {
        session.exec("INSERT INTO t VALUES (zeroblob(1000000))").unwrap();
    }
    let listener = TcpListener::bind(&away).unwrap();
    let Ear(from_leader) = Ear::accept(&listener, leads).unwrap();
    let (_, node) = cluster.nodes.iter().find(|(address, _)| *address == leader).unwrap();
    let load = first_load(from_leader, &link(node, id, &away));
    assert!((1..6 << 20).contains(&load), "{load} bytes at once");
}

/// A busy database is reported as SQLITE_BUSY. Upstream dqlite reports "nonempty statement tail" with code 1, whatever the cause.
#[test]
fn a_busy_database_is_called_busy() {
    let dir = Dir::new("busy");
    let node = node(7, &free_address(), &dir);
    node.configure(|config| {
        config.options.busy_timeout_ms = 0;
        Ok(())
    })
    .unwrap();
    node.start().unwrap();
    let (mut holder, mut other) = (connect(&node), connect(&node));
    exec(&mut holder, "CREATE TABLE t(a)");
    exec(&mut holder, "BEGIN IMMEDIATE");
    match other.query(&query_sql("INSERT INTO t VALUES (1)"), soon()).unwrap() {
        Response::Failure { code, .. } => assert_eq!(code & 0xff, 5),
        answer => panic!("{answer:?}"),
    }
}

/// A candidate that cannot win an election can still force the leader to step down, by raising the term. The former leader is
/// then re-elected at once, without waiting for an election timeout.
#[test]
fn a_leader_that_hears_of_a_later_term_leads_in_one_after_that() {
    let cluster = Cluster::with("later", |config| config.options.network_latency_ms = Some(1000));
    // No session is open yet: while the leader renews its read lease, the voters ignore candidates.
    let members = (1..).zip(&cluster.nodes);
    let (leader, others): (Vec<_>, Vec<_>) = members.partition(|(_, (_, node))| status_of(node).leads);
    let [(candidate, (its_address, _)), (_, (_, other))] = others[..] else {
        panic!()
    };
    let (leader, began) = (&leader[0].1.1, Instant::now());
    let term = status_of(leader).term;
    // With a log as short as this one's nobody gets its vote.
    let link = link(other, candidate, its_address);
    let disrupt = 1;
    let vote = words(&[REQUEST_VOTE, 40, term + 1, candidate, 0, 0, disrupt]);
    link.write_all(&vote, soon()).unwrap();
    wait_until("it leads again", || {
        let now = status_of(leader);
        now.leads && now.term > term
    });
    // The timers are 15 s long, and its next message comes within two seconds.
    assert!(began.elapsed() < Duration::from_secs(12), "{:?}", began.elapsed());
    let session = cluster.nodes[0].1.open_session("test.db", Arc::default()).unwrap();
    session.exec("CREATE TABLE t(a)").unwrap();
}

/// Raft's timers take five minutes here. The test plays a leader that begins a transfer and restarts.
#[test]
fn a_successor_asks_again_if_the_old_leader_returns_without_having_voted() {
    let (_dirs, [successor, other], addresses) =
        two_voters("unanswered", |config| config.options.network_latency_ms = Some(20_000));
    other.destroy();
    let status = || status_of(&successor);
    let (term, last, last_term) = (status().term + 1, status().last_index, status().last_term);
    let listener = TcpListener::bind(&addresses[1]).unwrap();
    let first = link(&successor, 2, &addresses[1]);
    let heartbeat = words(&[APPEND_ENTRIES, 40, term, last, last_term, 0, 0]);
    first.write_all(&heartbeat, soon()).unwrap();
    wait_until("it follows", || status().leader == 2);
    let transfer = words(&[TIMEOUT_NOW, 24, term, last, last_term]);
    first.write_all(&transfer, soon()).unwrap();
    let mut ear = Ear::accept(&listener, 1).unwrap();
    let mut next_request = || {
        let messages = std::iter::repeat_with(|| ear.message().unwrap());
        let mut requests = messages.take(1000).filter(|(kind, _)| *kind == REQUEST_VOTE);
        let disrupt = 1;
        requests.find(|(_, header)| header[4] == disrupt).unwrap().1
    };
    let request = next_request();
    assert_eq!(request[..4], [term + 1, 1, last, last_term]);
    drop(first);
    let _second = link(&successor, 2, &addresses[1]);
    assert_eq!(next_request(), request);
    successor.destroy();
}

/// If a job fails on one of libuv's shared disk I/O threads, only the affected node fails. The test makes a node truncate a
/// segment that is damaged.
#[test]
fn a_failure_on_a_thread_of_the_disk_loses_one_node_and_nothing_else() {
    let (dirs, [first, second], addresses) = two_voters("disk", |_| ());
    let mut conn = connect(&first);
    exec(&mut conn, "CREATE TABLE t(a)");
    exec(&mut conn, "INSERT INTO t VALUES (1)");
    drop(conn);
    let before = status_of(&first);
    second.destroy();
    // Its segments are closed then, and it leads nobody.
    first.stop().unwrap();
    first.start().unwrap();
    let (term, last) = (before.term + 1, before.last_index);
    let link = link(&first, 2, &addresses[1]);
    let mut heartbeat = words(&[APPEND_ENTRIES, 40]);
    heartbeat.extend(words(&[term, last, before.term, 0, 0]));
    link.write_all(&heartbeat, soon()).unwrap();
    wait_until("the next term", || status_of(&first).term >= term);
    let mut files = std::fs::read_dir(dirs[0].path())
        .unwrap()
        .map(|file| file.unwrap().path());
    let segment = files
        .find(|path| path.to_string_lossy().ends_with(&format!("-{last:016}")))
        .unwrap();
    let whole = std::fs::read(&segment).unwrap();
    std::fs::write(&segment, "").unwrap();
    let barrier = 2 | 8 << 32;
    let mut entries = words(&[APPEND_ENTRIES, 64]);
    entries.extend(words(&[term, last - 1, before.term, 0, 1, term, barrier, 0]));
    entries.extend([0; 8]);
    link.write_all(&entries, soon()).unwrap();
    wait_until("the failure", || instance(&first).callbacks().check().is_err());
    let lost = instance(&first).callbacks().check().unwrap_err();
    assert!(lost.message().contains("could not be removed"), "{lost}");
    // Another one writes, and its disk is served; the lost one stops, and starts again from what is there.
    let other_dir = Dir::new("disk-other");
    let other = started(&other_dir);
    other
        .exec("CREATE TABLE t(a); INSERT INTO t VALUES (zeroblob(20000000))")
        .unwrap();
    let began = Instant::now();
    first.stop().unwrap();
    assert!(began.elapsed() < Duration::from_secs(15));
    std::fs::write(&segment, whole).unwrap();
    first.start().unwrap();
    instance(&first).callbacks().check().unwrap();
    assert!(status_of(&first).last_index >= last);
}

/// If an error reports a statement's outcome, `Instance::explain` does not change its `Kind`, even after the node has failed.
/// Callers need the `Kind`. For example, `Kind::Sql` shows that the earlier statements of a multi-statement text were applied.
#[test]
fn the_loss_of_a_node_leaves_answers_as_they_were() {
    let dir = Dir::new("answers");
    let instance = instance(&started(&dir));
    instance
        .callbacks()
        .lose(Error::new(Kind::Internal, "an assertion failed"));
    for (error, kind) in [
        (Error::sql(2067, "UNIQUE constraint failed"), Kind::Sql),
        (Error::new(Kind::TransactionLost, "gone"), Kind::TransactionLost),
        (Error::new(Kind::Unknown, "who knows"), Kind::Unknown),
        (Error::new(Kind::Shutdown, "ended"), Kind::Internal),
    ] {
        let code = error.sqlite_code();
        let explained = instance.explain(error);
        assert_eq!((explained.kind(), explained.sqlite_code()), (kind, code), "{explained}");
        assert!(explained.message().contains("an assertion failed"), "{explained}");
    }
}
