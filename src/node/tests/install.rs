//! Tests interrupted or delayed snapshot transfers. One side of each transfer is a real node.

use std::io::{self, Read};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use socket2::SockRef;

use super::*;
use crate::engine::{Snapshots, Trailing};
use crate::net::Stream;
use crate::node::tests::failover::Cluster;
use crate::node::tests::raft::{APPEND_ENTRIES, APPEND_ENTRIES_RESULT, INSTALL_SNAPSHOT, exec, link, words};
use crate::node::tests::{Dir, ENDLESS, connect, instance, node, query_sql, soon, wait_until};
use crate::testing::free_address;
use crate::wire::{Request, Response};

/// The timeout for an expected message. Shorter than the 30 s after which a leader resends an unanswered snapshot.
const SOON: Duration = Duration::from_secs(20);

fn often(config: &mut Config) {
    config.options.snapshots = Some(Snapshots::new(4, 4, Trailing::Static).unwrap());
}

/// The receiving end of a raft connection from a real node to a fake member.
pub(super) struct Ear(pub(crate) TcpStream);

impl Ear {
    /// Accepts the raft connection from node `from`. Drops heartbeat connections and connections from other nodes.
    pub(crate) fn accept(listener: &TcpListener, from: u64) -> io::Result<Self> {
        const CONNECT: u64 = 11;
        SockRef::from(listener).set_read_timeout(Some(SOON))?;
        loop {
            let (stream, _) = listener.accept()?;
            stream.set_read_timeout(Some(SOON))?;
            let mut ear = Self(stream);
            // Behind the version: size and type of the request, then who asks.
            let hello = ear.words(2)?;
            let body = ear.words(u64::from(hello[1] as u32))?;
            if hello[1] >> 32 == CONNECT && body[0] == from {
                return Ok(ear);
            }
        }
    }

    fn words(&mut self, count: u64) -> io::Result<Vec<u64>> {
        let mut bytes = vec![0; usize::try_from(count * 8).unwrap()];
        self.0.read_exact(&mut bytes)?;
        let words = bytes.chunks_exact(8);
        Ok(words.map(|word| u64::from_le_bytes(word.try_into().unwrap())).collect())
    }

    /// Reads the next message and returns its type and header words. Entries and snapshots are discarded.
    pub(super) fn message(&mut self) -> io::Result<(u64, Vec<u64>)> {
        let [kind, size] = self.words(2)?[..] else { panic!() };
        let (kind, header) = (u64::from(kind as u16), self.words(size / 8)?);
        let payload = match kind {
            // Behind term, index, term and commit: how many, and of each its term, its type and its size.
            APPEND_ENTRIES => (0..header[4] as usize).map(|entry| header[6 + 2 * entry] >> 32).sum(),
            INSTALL_SNAPSHOT => header[header.len() - 1],
            _ => 0,
        };
        self.words(payload / 8)?;
        match kind == APPEND_ENTRIES_RESULT && header[0] == 0 {
            // A result without a term is a greeting.
            true => self.message(),
            false => Ok((kind, header)),
        }
    }

    /// Acts as a follower that rejects all log entries until the leader sends a snapshot. Replies are sent on the connection
    /// `back`.
    fn take_snapshot(&mut self, back: &Stream) -> io::Result<()> {
        let until = Instant::now() + SOON;
        while Instant::now() < until {
            let (kind, header) = self.message()?;
            match kind {
                INSTALL_SNAPSHOT => return Ok(()),
                APPEND_ENTRIES => {
                    let nothing = words(&[APPEND_ENTRIES_RESULT, 24, header[0], header[1], 0]);
                    back.write_all(&nothing, soon()).unwrap();
                }
                _ => {}
            }
        }
        panic!("no snapshot comes");
    }
}

/// Encodes an InstallSnapshot message for a snapshot at `index` that has no databases and lists `members` as voters.
fn snapshot(term: u64, index: u64, members: &[(u64, &str)]) -> Vec<u8> {
    const VOTER: u8 = 1;
    let mut configuration = vec![1];
    configuration.extend(words(&[members.len() as u64]));
    for (id, address) in members {
        configuration.extend(words(&[*id]));
        configuration.extend(address.as_bytes());
        configuration.extend([0, VOTER]);
    }
    configuration.resize(configuration.len().next_multiple_of(8), 0);
    let mut header = words(&[term, index, term, 1, configuration.len() as u64]);
    header.extend(configuration);
    header.extend(words(&[16]));
    let mut bytes = words(&[INSTALL_SNAPSHOT, header.len() as u64]);
    bytes.extend(header);
    bytes.extend(words(&[1, 0]));
    bytes
}

/// If a node receives a snapshot while it is writing a snapshot of its own, it installs the received one afterwards. Upstream
/// dqlite silently drops the received snapshot.
#[test]
fn a_snapshot_that_comes_amid_an_own_one_is_installed_behind_that() {
    let dir = Dir::new("amid");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, leader) = (free_address(), listener.local_addr().unwrap().to_string());
    let node = node(7, &address, &dir);
    node.configure(|config| {
        often(config);
        // The link to its leader is silent while it writes, and it must not stand for election meanwhile.
        config.options.network_latency_ms = Some(4000);
        Ok(())
    })
    .unwrap();
    node.start().unwrap();
    let mut conn = connect(&node);
    exec(&mut conn, "CREATE TABLE t(a)");
    exec(&mut conn, "INSERT INTO t VALUES (randomblob(100000000))");
    wait_until("it writes one of its own", || {
        exec(&mut conn, "INSERT INTO t VALUES (1)");
        files::list(std::path::Path::new(dir.path()))
            .unwrap()
            .iter()
            .any(|name| name.starts_with("tmp-"))
    });
    let status = status_of(&node);
    let (term, index) = (status.term + 1, status.last_index + 1000);
    let link = link(&node, 2, &leader);
    link.write_all(&snapshot(term, index, &[(7, &address), (2, &leader)]), soon())
        .unwrap();
    let mut ear = Ear::accept(&listener, 7).unwrap();
    // Nobody sends it again here, and a disk may take long for the own one.
    ear.0.set_read_timeout(Some(SOON * 3)).unwrap();
    loop {
        let (kind, answer) = ear.message().unwrap();
        if kind == APPEND_ENTRIES_RESULT {
            assert_eq!(answer[..3], [term, 0, index]);
            return;
        }
    }
}

/// The leader resends a snapshot if the member restarts before installing it. Otherwise the leader would wait for an answer that
/// never comes.
#[test]
fn a_snapshot_whose_link_ended_is_sent_again() {
    let mut cluster = Cluster::with("again", |config| {
        often(config);
        // The leader stays although its only follower may stand still.
        config.options.network_latency_ms = Some(600);
    });
    let session = cluster.nodes[0].1.open_session("test.db", Arc::default()).unwrap();
    let leader = session.leader().unwrap();
    session.exec("CREATE TABLE t(a)").unwrap();
    let is_other = |(_, address): &(u64, String)| *address != leader && *address != cluster.nodes[0].0;
    let members = || (1..).zip(cluster.nodes.iter().map(|(address, _)| address.clone()));
    let (id, away) = members().find(is_other).unwrap();
    let (leader_id, _) = members().find(|(_, address)| *address == leader).unwrap();
    cluster.lose(&away);
    for _ in 0..32 {
        session.exec("INSERT INTO t VALUES (1)").unwrap();
    }
    let (_, leads) = cluster.nodes.iter().find(|(address, _)| *address == leader).unwrap();
    let listener = TcpListener::bind(&away).unwrap();
    for _ in 0..3 {
        // Where two links were made, the leader gives up the first, which may have waited here.
        let ended = |error: io::Error| assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        let take = || Ear::accept(&listener, leader_id)?.take_snapshot(&link(leads, id, &away));
        while take().map_err(ended).is_err() {}
    }
}

/// Installing a snapshot cancels the local readers. Replacing a database that is still being read would fail the node.
#[test]
fn a_snapshot_ends_those_who_read_the_copy() {
    const MANY: &str =
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT hex(zeroblob(2000)), i, a FROM n, t";
    let dir = Dir::new("readers");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, leader) = (free_address(), listener.local_addr().unwrap().to_string());
    let node = node(7, &address, &dir);
    node.configure(|config| {
        config.options.network_latency_ms = Some(4000);
        Ok(())
    })
    .unwrap();
    node.start().unwrap();
    let mut conn = connect(&node);
    exec(&mut conn, "CREATE TABLE t(a)");
    exec(&mut conn, "INSERT INTO t VALUES (1)");
    let status = status_of(&node);
    let (term, last) = (status.term + 1, status.last_index);
    let link = link(&node, 2, &leader);
    let heartbeat = words(&[APPEND_ENTRIES, 40, term, last, status.last_term, last, 0]);
    link.write_all(&heartbeat, soon()).unwrap();
    wait_until("it follows", || !status_of(&node).leads);
    let open = Request::Open {
        name: b"test.db",
        flags: 1,
        vfs: b"volatile",
    };
    // Rows that wait for their reader, rows that are being found, and a transaction.
    let mut readers = [(); 3].map(|()| instance(&node).dial().unwrap());
    for reader in &mut readers {
        assert!(matches!(reader.call(&open, soon()).unwrap(), Response::Db { .. }));
    }
    readers[0].query(&query_sql(MANY), soon()).unwrap();
    readers[1].send(&query_sql(ENDLESS), soon()).unwrap();
    exec(&mut readers[2], "BEGIN; SELECT * FROM t");
    link.write_all(&snapshot(term, last + 1000, &[(7, &address), (2, &leader)]), soon())
        .unwrap();
    let mut ear = Ear::accept(&listener, 7).unwrap();
    loop {
        let (kind, answer) = ear.message().unwrap();
        if kind == APPEND_ENTRIES_RESULT && answer[2] == last + 1000 {
            assert_eq!(answer[..2], [term, 0]);
            break;
        }
    }
    instance(&node).callbacks().check().unwrap();
    for reader in &mut readers[1..] {
        let answer = reader.call(&query_sql("SELECT * FROM t"), soon());
        assert!(matches!(answer, Err(_) | Ok(Response::Failure { .. })), "{answer:?}");
    }
}
