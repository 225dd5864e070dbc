//! Tests sessions in a three-node cluster during failovers and membership changes.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::*;
use crate::client;
use crate::client::Client;
use crate::db::{Mode, Next, PreparedStatement};
use crate::node::tests::{instance, wait_until};
use crate::testing::Dir;
use crate::testing::free_address;
use crate::wire::{Role, Value};

pub(super) struct Cluster {
    pub(crate) nodes: Vec<(String, Node)>,
    dir: Dir,
}

impl Cluster {
    pub(crate) fn new(name: &str) -> Self {
        Self::with(name, |_| {})
    }

    pub(crate) fn with(name: &str, prepare: impl Fn(&mut Config)) -> Self {
        let dir = Dir::new(name);
        let addresses = [(); 3].map(|()| free_address());
        let list = crate::net::parse_csv(&addresses.join(",")).unwrap();
        let nodes: Vec<_> = (1..)
            .zip(addresses)
            .map(|(id, address)| {
                let own = dir.join(id.to_string());
                let node = Node::new(id, &address, own.to_str().unwrap(), list.clone()).unwrap();
                prepared(&node, &prepare);
                node.start().unwrap();
                (address, node)
            })
            .collect();
        let voters = || {
            let members = nodes[0].1.instance().unwrap().members().unwrap_or_default();
            members.iter().filter(|member| member.role == Role::Voter).count()
        };
        let until = Instant::now() + Duration::from_secs(60);
        while voters() < 3 {
            assert!(Instant::now() < until, "the nodes do not come together");
            std::thread::sleep(Duration::from_millis(10));
        }
        Self { nodes, dir }
    }

    /// Starts another node and lets it join the cluster.
    pub(crate) fn add(&mut self, id: u64, prepare: impl Fn(&mut Config)) -> String {
        let (address, own) = (free_address(), self.dir.join(id.to_string()));
        let list = crate::net::parse_csv(&self.nodes[0].0).unwrap();
        let node = Node::new(id, &address, own.to_str().unwrap(), list).unwrap();
        prepared(&node, &prepare);
        node.start().unwrap();
        self.nodes.push((address.clone(), node));
        address
    }

    pub(crate) fn lose(&mut self, address: &str) {
        let at = self.nodes.iter().position(|(own, _)| own == address).unwrap();
        self.nodes.remove(at).1.destroy();
    }

    /// Opens a session through each of two followers. Returns both sessions and the leader's address.
    fn sessions(&self) -> (Arc<SharedSession>, Arc<SharedSession>, String) {
        let open = |node: &Node| Arc::new(node.open_session("test.db", Arc::default()).unwrap());
        let leader = open(&self.nodes[0].1).leader().unwrap();
        let mut followers = self.nodes.iter().filter(|(address, _)| *address != leader);
        let mut next = || open(&followers.next().unwrap().1);
        (next(), next(), leader)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes.iter().for_each(|(_, node)| node.destroy());
    }
}

fn prepared(node: &Node, prepare: &impl Fn(&mut Config)) {
    let set = |config: &mut Config| {
        prepare(config);
        Ok(())
    };
    node.configure(set).unwrap();
}

fn one(session: &Arc<SharedSession>, sql: &str) -> i64 {
    let rows = session.query(sql).unwrap();
    assert_eq!(rows.step().unwrap(), Next::Row);
    rows.look(|part| match crate::db::ResultRows::value(part, 0)? {
        Value::Integer(number) => Ok(number),
        other => panic!("{other:?}"),
    })
    .unwrap()
}

fn prepare(session: &Arc<SharedSession>, sql: &str) -> PreparedStatement {
    session.prepare(sql).unwrap().0.unwrap()
}

#[test]
fn statements_go_on_and_a_transaction_does_not() {
    let mut cluster = Cluster::new("transaction");
    let (plain, inner, leader) = cluster.sessions();
    plain.exec("CREATE TABLE t(a)").unwrap();
    let (insert, inner_insert) = (
        prepare(&plain, "INSERT INTO t VALUES (?)"),
        prepare(&inner, "INSERT INTO t VALUES (?)"),
    );
    insert.bind(1, Value::Integer(1)).unwrap();
    insert.exec().unwrap();
    inner.begin(Mode::Immediate).unwrap();
    inner_insert.bind(1, Value::Integer(10)).unwrap();
    inner_insert.exec().unwrap();
    cluster.lose(&leader);
    for _ in 0..2 {
        assert_eq!(inner_insert.exec().unwrap_err().kind(), Kind::TransactionLost);
        assert_eq!(inner.commit().unwrap_err().kind(), Kind::TransactionLost);
        assert!(inner.in_transaction().unwrap());
    }
    insert.exec().unwrap();
    inner.rollback().unwrap();
    inner_insert.exec().unwrap();
    for session in [&plain, &inner] {
        assert_ne!(session.leader().unwrap(), leader);
        assert_eq!(one(session, "SELECT sum(a) FROM t"), 12);
    }
}

/// A batch or COMMIT in flight during a failover must report its true outcome.
#[test]
fn what_is_in_flight_is_told_the_truth() {
    let mut cluster = Cluster::new("flight");
    let (batcher, writer, leader) = cluster.sessions();
    writer.exec("CREATE TABLE batch(a); CREATE TABLE t(a)").unwrap();
    let insert = prepare(&batcher, "INSERT INTO batch VALUES (?)");
    let stop = AtomicBool::new(false);
    let under_way = [const { AtomicUsize::new(0) }; 2];
    let going = || !stop.load(Ordering::Relaxed);
    std::thread::scope(|scope| {
        let batches = scope.spawn(|| {
            let mut kept = 0;
            while going() {
                for value in 0..1000 {
                    insert.bind(1, Value::Integer(value)).unwrap();
                    insert.add_batch().unwrap();
                }
                under_way[0].fetch_add(1, Ordering::Relaxed);
                match insert.exec_batch() {
                    Ok(rows) => kept += rows,
                    Err(error) => assert!(matches!(error.kind(), Kind::Retry | Kind::NoLeader), "{error}"),
                }
            }
            kept
        });
        let commits = scope.spawn(|| {
            let mut kept = 0;
            while going() {
                let done = writer
                    .begin(Mode::Immediate)
                    .and_then(|()| writer.exec("INSERT INTO t VALUES (1), (2)"))
                    .and_then(|_| writer.commit());
                match done {
                    Ok(()) => kept += 2,
                    Err(error) => assert_ne!(error.kind(), Kind::Unknown, "{error}"),
                }
                under_way[1].fetch_add(1, Ordering::Relaxed);
                if writer.in_transaction().unwrap() {
                    writer.rollback().unwrap();
                }
            }
            kept
        });
        // Of each, for one of them may be held up by the other.
        let wait_for_more = || {
            for count in &under_way {
                let enough = count.load(Ordering::Relaxed) + 8;
                wait_until("eight more", || count.load(Ordering::Relaxed) >= enough);
            }
        };
        wait_for_more();
        cluster.lose(&leader);
        wait_for_more();
        stop.store(true, Ordering::Relaxed);
        let (kept, committed) = (batches.join().unwrap(), commits.join().unwrap());
        let (in_batch, in_t) = (
            one(&writer, "SELECT count(*) FROM batch"),
            one(&writer, "SELECT count(*) FROM t"),
        );
        assert!(kept > 0 && committed > 0);
        assert_eq!((in_batch, in_t), (kept, committed));
    });
}

/// A client finds the leader and all members even if it knows only the address of a spare. A spare is a non-voting member that
/// receives no log entries, so it cannot learn of membership changes from its log.
#[test]
fn who_knows_only_a_spare_finds_the_leader_and_hears_of_all_members() {
    let no_standbys = |config: &mut Config| config.options.targets.standbys = 0;
    let mut cluster = Cluster::with("spare", no_standbys);
    let spare = cluster.add(4, no_standbys);
    let client = Client::new(crate::net::parse_csv(&spare).unwrap());
    let listed = client.cluster().unwrap();
    assert!(
        listed.iter().any(|member| member.id == 4 && member.role == Role::Spare),
        "{listed:?}"
    );
    assert!(
        cluster.nodes[..3]
            .iter()
            .any(|(address, _)| *address == client.leader().unwrap())
    );

    cluster.add(5, no_standbys);
    let own = crate::net::parse_csv(&spare).unwrap().remove(0);
    wait_until("the spare hears of another one", || {
        client::members_of(&own, None, limits::PROBE) == client.cluster().unwrap()
    });
    // To itself it says what its log says: whether it belongs to a cluster is for others to decide.
    assert_eq!(members_in_log(&cluster.nodes[3].1), []);
}

/// A membership change updates `Status::configuration`, which makes the background thread rewrite cluster.yaml.
#[test]
fn a_change_of_the_members_is_noticed_by_its_number() {
    let mut cluster = Cluster::new("configuration");
    let first = Arc::clone(&instance(&cluster.nodes[0].1));
    let number = || when_answered(|| first.status()).configuration;
    let listed = |address: &str| files::load_cluster(first.dir()).iter().any(|it| it.address == address);
    let third = cluster.nodes[2].0.clone();
    wait_until("cluster.yaml names all three", || listed(&third));

    let before = number();
    let added = cluster.add(4, |_| {});
    wait_until("the number changes", || number() != before);
    wait_until("cluster.yaml names the fourth", || listed(&added));
}
