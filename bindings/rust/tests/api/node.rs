//! Tests a node's options, states, probes, metrics and directory.

use std::net::TcpStream;
use std::time::Duration;

use dqlitepy::{Bootstrap, Client, ErrorKind, MetricsFormat, Node, NodeState, Probe, Storage, Trailing};

use crate::support::{TestResult, content, eventually, free_address, interrupted, kind, single};

#[test]
fn options_reach_the_node() -> TestResult {
    let (directory, address) = (tempfile::tempdir()?, free_address()?);
    let id = dqlitepy::generate_node_id(&address)?;
    let node = Node::new(id, &address, &directory, &[])?;
    let minute = Duration::from_secs(60);
    let set_all = || {
        [
            node.set_bootstrap(Bootstrap::Force),
            node.set_bind_address(&address),
            node.set_voters(1),
            node.set_standbys(0),
            node.set_failure_domain(3),
            node.set_weight(4),
            node.set_memory_limit(1 << 30),
            node.set_storage(Storage::File),
            node.set_network_latency(Duration::from_millis(300)),
            node.set_timeout(minute),
            node.set_busy_timeout(minute),
            node.set_auto_recovery(false),
            node.set_snapshot_compression(false),
            node.set_snapshot_params(4, Trailing::Static(8)),
            node.set_block_size(4096),
            node.set_caller_threads(false),
            node.set_tls_plain(false),
        ]
        .map(kind)
    };
    assert!(set_all().iter().all(Option::is_none));
    assert_eq!(
        kind(node.set_snapshot_params(9, Trailing::Dynamic(8))),
        Some(ErrorKind::Invalid)
    );
    assert_eq!(node.status()?.state, NodeState::Stopped);
    node.set_start_timeout(minute)?;
    node.launch()?;
    node.set_stop_timeout(minute)?;
    assert!(set_all().iter().all(|kind| *kind == Some(ErrorKind::Misuse)));

    let client = Client::new(&[&address])?;
    let placement = client.describe(&address)?;
    assert_eq!((placement.failure_domain, placement.weight), (3, 4));
    client.set_weight(&address, 5)?;
    assert_eq!(client.status(&address)?["weight"], 5);
    assert_eq!(client.status(&address)?["storage"]["mode"], "file");
    let db = node.open("test.db")?;
    for number in 0..8 {
        db.execute_batch(&format!("PRAGMA user_version = {number}"))?;
    }
    let has_snapshot = |report: &serde_json::Value| report["snapshots"][0].is_object();
    let report = eventually("a snapshot", || {
        dqlitepy::inspect_directory(&directory).ok().filter(has_snapshot)
    })?;
    assert_eq!(report["node"]["id"], id);
    assert_eq!(dqlitepy::directory_addresses(&directory)?, [address.as_str()]);
    assert!(client.metrics(MetricsFormat::Json)?.starts_with('{'));
    Ok(())
}

#[test]
fn a_node_reports_its_health_and_starts_again() -> TestResult {
    let it = single()?;
    let status = it.node.status()?;
    assert_eq!(
        (status.state, status.founded, status.error),
        (NodeState::Running, true, None)
    );
    assert_eq!(
        eventually("readiness", || it.node.probe(Probe::Ready).ok())?,
        it.address
    );
    assert!(it.node.metrics(MetricsFormat::Prometheus)?.contains("# TYPE dqlitepy_"));
    let id = eventually("the cluster's id", || it.node.status().ok()?.cluster_id)?;
    it.db.execute_batch("INSERT INTO t VALUES (1)")?;

    it.node.shut_down()?;
    assert_eq!(kind(it.node.probe(Probe::Live)), Some(ErrorKind::Stopped));
    assert!(TcpStream::connect(&it.address).is_err());
    it.node.set_cluster_id(&"1".repeat(32))?;
    assert_eq!(kind(it.node.launch()), Some(ErrorKind::Invalid));
    it.node.set_cluster_id(&id)?;
    it.node.launch()?;
    assert_eq!(content(&it.node.open("test.db")?)?, "1");
    Ok(())
}

#[test]
fn a_connection_outlives_the_handle_that_ran_its_shared_node() -> TestResult {
    let (directory, address) = (tempfile::tempdir()?, free_address()?);
    let first = Node::new(1, &address, &directory, &[])?;
    let second = Node::new(1, &address, &directory, &[])?;
    for node in [&first, &second] {
        node.set_shared(true)?;
        node.launch()?;
    }
    let connection = second.open("test.db")?;
    connection.execute_batch("CREATE TABLE t (a)")?;
    first.stop()?;
    connection.execute_batch("INSERT INTO t VALUES (1)")?;
    Ok(())
}

#[test]
fn waits_for_an_absent_cluster_can_be_interrupted() -> TestResult {
    let (directory, address, absent) = (tempfile::tempdir()?, free_address()?, free_address()?);
    let node = Node::new(2, &address, &directory, &[&absent, &address])?;
    node.set_bootstrap(Bootstrap::Never)?;
    assert_eq!(
        interrupted(node.get_interrupt_handle(), || kind(node.launch()))?,
        Some(ErrorKind::Interrupted)
    );

    let client = Client::new(&[&absent])?;
    assert_eq!(
        interrupted(client.get_interrupt_handle(), || kind(client.leader()))?,
        Some(ErrorKind::Interrupted)
    );
    client.set_timeout(Duration::from_millis(1))?;
    assert_eq!(kind(client.leader()), Some(ErrorKind::NoLeader));
    Ok(())
}
