//! Tests administrative operations, such as handover and recovery, that run concurrently or after a crash.

use std::time::{Duration, Instant};

use super::*;
use crate::client;
use crate::client::{Client, Role, members};
use crate::net::parse_csv;
use crate::node::directory::files::Join;
use crate::node::tests::failover::Cluster;
use crate::node::tests::{Dir, instance, node, rows, soon, started, wait_until};
use crate::testing::{benchmark, free_address};
use crate::wire::{Request, Response};

fn client_of(node: &Node) -> Client {
    Client::new(parse_csv(&instance(node).me().address).unwrap())
}

/// Starts a two-node cluster. The second node is not configured with any cluster addresses. A client adds it with `add`.
fn pair(name: &str) -> ([Dir; 2], [Node; 2]) {
    let dirs = [1, 2].map(|id| Dir::new(&format!("{name}-{id}")));
    let first = started(&dirs[0]);
    first.exec("CREATE TABLE t(a); INSERT INTO t VALUES (1)").unwrap();
    let second = node(2, &free_address(), &dirs[1]);
    second.start().unwrap();
    let address = instance(&second).me().address.clone();
    let address = parse_csv(&address).unwrap().remove(0);
    client_of(&first).add(2, &address).unwrap();
    wait_until("two voters", || votes(&first, 2) && votes(&first, 7));
    (dirs, [first, second])
}

fn votes(node: &Node, id: u64) -> bool {
    let listed = instance(node).members().unwrap_or_default();
    listed
        .iter()
        .any(|member| member.id == id && member.role == Role::Voter)
}

/// A new leader is elected at once when the leader is demoted without a leadership transfer. go-dqlite's clients demote leaders
/// this way. With this library's clients, it happens only if the node becomes the leader just before the demotion arrives.
#[test]
fn a_leader_that_loses_its_vote_is_replaced_at_once() {
    // Raft's timers take longer than the test waits.
    let cluster = Cluster::with("voteless", |config| config.options.network_latency_ms = Some(60_000));
    let session = cluster.nodes[0].1.open_session("test.db", Arc::default()).unwrap();
    session.exec("CREATE TABLE t(a)").unwrap();
    for (_, node) in &cluster.nodes {
        let dir = instance(node).dir().to_owned();
        wait_until("it knows all three", || files::load_cluster(&dir).len() == 3);
    }
    let leader = session.leader().unwrap();
    let (_, leads) = cluster.nodes.iter().find(|(address, _)| *address == leader).unwrap();
    let request = Request::Assign {
        id: instance(leads).me().id,
        role: Role::Spare.into(),
    };
    let answer = instance(leads)
        .dial()
        .unwrap()
        .call(&request, soon())
        .map(|answer| matches!(answer, Response::Empty));
    assert!(answer.unwrap());
    wait_until("a new leader", || session.exec("INSERT INTO t VALUES (1)").is_ok());
}

/// Two nodes hand their leadership and voter role over to other members at the same time. Both calls finish, even if the first
/// node passes its leadership to the second.
#[test]
fn timed_handovers_at_once_end() {
    let cluster = Cluster::new("all-hand-over");
    let client = Client::new(parse_csv(&cluster.nodes[0].0).unwrap());
    for stagger in [5, 10, 15, 20, 25, 30] {
        benchmark(Duration::from_secs(3), || {
            wait_until("three voters", || {
                let listed = client.cluster().unwrap_or_default();
                listed.iter().filter(|member| member.role == Role::Voter).count() == 3
            });
            client.transfer(1).unwrap();
            let began = Instant::now();
            std::thread::scope(|scope| {
                scope.spawn(|| cluster.nodes[0].1.handover());
                std::thread::sleep(Duration::from_millis(stagger));
                scope.spawn(|| cluster.nodes[1].1.handover());
            });
            began.elapsed()
        });
    }
}

/// A joining node can be recovered as the cluster's only member, even if the leader died before confirming that the node joined.
#[test]
fn a_member_that_has_not_heard_of_it_can_be_recovered() {
    let (dirs, [first, second]) = pair("unheard");
    second.stop().unwrap();
    first.destroy();
    files::store_join(std::path::Path::new(dirs[1].path()), Join::Pending).unwrap();
    second.recover().unwrap();
    second.open_db("test.db").unwrap();
    assert_eq!(rows(&second, "SELECT a FROM t"), r#"[{"a":1}]"#);
    second.stop().unwrap();
    second.start().unwrap();
}

/// A node must report the current members when it becomes the leader, even if it used to be a spare. A spare is a non-voting
/// member that receives no log entries.
#[test]
fn a_spare_that_leads_knows_the_members() {
    let no_standbys = |config: &mut Config| config.options.targets.standbys = 0;
    let mut cluster = Cluster::with("spare-leads", no_standbys);
    let fourth = cluster.add(4, no_standbys);
    let client = Client::new(parse_csv(&cluster.nodes[0].0).unwrap());
    wait_until("it was told", || {
        client::members_of(&parse_csv(&fourth).unwrap()[0], None, limits::PROBE).len() == 4
    });
    client.remove(3).unwrap();
    client.assign(4, Role::Voter).unwrap();
    client.transfer(4).unwrap();
    let listed = members(&mut instance(&cluster.nodes[3].1).dial().unwrap(), soon()).unwrap();
    assert!(listed.iter().all(|member| member.id != 3), "{listed:?}");
    let listed = client::members_of(&parse_csv(&fourth).unwrap()[0], None, limits::PROBE);
    assert!(listed.iter().all(|member| member.id != 3), "{listed:?}");
}

#[test]
fn a_member_without_its_log_joins_its_cluster_again() {
    let (dirs, [first, second]) = pair("logless");
    let own = std::path::Path::new(dirs[1].path());
    wait_until("it knows both", || files::load_cluster(own).len() == 2);
    second.stop().unwrap();
    files::remove_raft_state(own).unwrap();
    second.start().unwrap();
    second.open_db("test.db").unwrap();
    assert_eq!(rows(&second, "SELECT a FROM t"), r#"[{"a":1}]"#);
    drop(first);
}

#[test]
fn one_of_two_votes_again_after_its_handover() {
    let (_dirs, [first, second]) = pair("votes-again");
    second.handover().unwrap();
    second.stop().unwrap();
    second.start().unwrap();
    wait_until("it votes again", || votes(&first, 2));
}

/// If `start` times out and the node then joins in the background, the next call to `start` succeeds. A further call fails,
/// because the node is already started.
#[test]
fn a_start_that_had_no_result_is_repeated() {
    let dirs = [1, 2].map(|id| Dir::new(&format!("repeated-{id}")));
    let addresses = [(); 2].map(|()| free_address());
    let list = parse_csv(&addresses.join(",")).unwrap();
    let [first, second] =
        [0, 1].map(|at: usize| Node::new(at as u64 + 1, &addresses[at], dirs[at].path(), list.clone()).unwrap());
    second.start().unwrap();
    second.set_start_timeout(300);
    assert_eq!(second.start().unwrap_err().kind(), Kind::NoLeader);
    first.start().unwrap();
    wait_until("it has joined", || {
        votes(&first, 2) && !instance(&second).background().waits()
    });
    second.start().unwrap();
    assert_eq!(second.start().unwrap_err().kind(), Kind::Misuse);
}

#[test]
fn each_node_says_how_it_is() {
    let (_dirs, nodes) = pair("status");
    nodes[0].exec("CREATE TABLE big AS SELECT zeroblob(100000)").unwrap();
    let status = |node: &Node| {
        let address = parse_csv(&instance(node).me().address).unwrap().remove(0);
        client_of(node).status(&address).unwrap().more.unwrap()
    };
    let mut said = nodes.each_ref().map(status);
    wait_until("both have it all, and the first leads", || {
        // A stall may cause an election, which moves the lead and adds an entry.
        let _ = client_of(&nodes[0]).transfer(7);
        said = nodes.each_ref().map(status);
        said.iter()
            .all(|it| it.leader == 7 && it.applied_index == said[0].last_index)
    });
    for (status, id) in said.iter().zip([7, 2]) {
        assert_eq!(
            (status.id, status.leader, status.version.as_str()),
            (id, 7, env!("CARGO_PKG_VERSION"))
        );
        let [(name, bytes)] = status.databases.as_slice() else {
            panic!("{:?}", status.databases);
        };
        assert_eq!(name, "test.db");
        assert!((100_000..130_000).contains(bytes), "{bytes}");
    }
}
