//! Tests a node's options, states, probes, metrics and directory.

use std::net::TcpStream;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use dqlitepy::{Bootstrap, Client, ErrorKind, MetricsFormat, Node, NodeState, Probe, ReadMode, Storage, Trailing};

use crate::support::{ENDLESS, TestResult, content, eventually, free_address, interrupted, kind, single};

#[test]
fn a_node_beyond_loopback_needs_a_certificate() -> TestResult {
    let directory = tempfile::tempdir()?;
    let refusal = Node::start(1, "192.0.2.1:9001", &directory).err();
    assert!(refusal.is_some_and(|it| it.to_string().contains("require_tls=no")));
    Ok(())
}

/// A shared node names the settings in which a further handle differs. So each setter is compared with its key.
#[test]
fn options_reach_the_node() -> TestResult {
    type Setter = fn(&Node) -> dqlitepy::Result<()>;
    #[rustfmt::skip]
    let options: [(&str, &str, &str, Setter); 13] = [
        ("voters", "1", "number of voters", |it| it.set_voters(1)),
        ("standbys", "2", "number of standbys", |it| it.set_standbys(2)),
        ("failure_domain", "5", "failure domain", |it| it.set_failure_domain(5)),
        ("weight", "4", "weight", |it| it.set_weight(4)),
        ("memory_limit_mb", "256", "memory limit", |it| it.set_memory_limit(256 << 20)),
        ("network_latency_ms", "30", "network latency", |it| it.set_network_latency(Duration::from_millis(30))),
        ("busy_timeout_ms", "60000", "busy timeout", |it| it.set_busy_timeout(Duration::from_secs(60))),
        ("auto_recovery", "no", "auto_recovery", |it| it.set_auto_recovery(false)),
        ("snapshot_compression", "no", "snapshot compression", |it| it.set_snapshot_compression(false)),
        ("snapshot_params", "4,8,dynamic", "snapshot schedule", |it| it.set_snapshot_params(4, Trailing::Dynamic(8))),
        ("block_size", "8192", "block size", |it| it.set_block_size(8192)),
        ("sticky_leader", "yes", "sticky_leader", |it| it.set_sticky_leader(true)),
        ("reader_extensions", "yes", "reader_extensions", |it| it.set_reader_extensions(true)),
    ];
    let (directory, address) = (tempfile::tempdir()?, free_address()?);
    let handle = || {
        let node = Node::new(1, &address, &directory, &[])?;
        node.set_shared(true).map(|()| node)
    };
    let first = handle()?;
    for (key, value, ..) in options {
        first.set_option(key, value)?;
    }
    first.launch()?;
    let (sender, warnings) = mpsc::channel();
    let path = directory.path().display().to_string();
    dqlitepy::set_log_callback(move |_, message| {
        if message.contains(&path) && message.contains("different settings") {
            let _ = sender.send(message.to_owned());
        }
    })?;
    for (_, _, omitted, _) in options {
        let node = handle()?;
        for (.., set) in options.iter().filter(|it| it.2 != omitted) {
            set(&node)?;
        }
        let message = match node.launch() {
            Ok(()) => warnings.recv_timeout(Duration::from_secs(60))?,
            Err(refusal) => refusal.to_string(),
        };
        let named: Vec<_> = options
            .iter()
            .map(|it| it.2)
            .filter(|it| message.contains(it))
            .collect();
        assert_eq!(named, [omitted], "{message}");
    }
    Ok(dqlitepy::remove_log_callback()?)
}

#[test]
fn a_memory_limit_is_exact_to_the_byte() -> TestResult {
    const LIMIT: u64 = 123_456_789;
    let (directory, address) = (tempfile::tempdir()?, free_address()?);
    let node = Node::new(1, &address, &directory, &[])?;
    assert_eq!(kind(node.set_memory_limit((16 << 20) - 1)), Some(ErrorKind::Invalid));
    for bytes in [0, u64::MAX, LIMIT] {
        node.set_memory_limit(bytes)?;
    }
    node.set_storage(Storage::Memory)?;
    node.launch()?;
    let metrics: serde_json::Value = serde_json::from_str(&node.metrics(MetricsFormat::Json)?)?;
    assert_eq!(
        metrics["dqlitepy_node_memory_limit_bytes"]["samples"][0]["value"],
        LIMIT
    );
    let status = Client::new(&[&address])?.status(&address)?;
    assert_eq!(status["storage"]["mode"], "memory");
    Ok(())
}

#[test]
fn the_bootstrap_mode_decides_whether_a_lone_node_starts() -> TestResult {
    for mode in [Bootstrap::Auto, Bootstrap::Unanimous, Bootstrap::Never] {
        let (directory, address) = (tempfile::tempdir()?, free_address()?);
        let node = Node::new(1, &address, &directory, &[])?;
        node.set_bootstrap(mode)?;
        assert_eq!(node.launch().is_ok(), mode != Bootstrap::Never, "{mode:?}");
    }
    Ok(())
}

#[test]
fn options_show_in_the_status_and_are_fixed_by_the_start() -> TestResult {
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
fn timeouts_bootstrap_and_bind_address_take_effect() -> TestResult {
    let (directory, address, absent) = (tempfile::tempdir()?, free_address()?, free_address()?);
    let (short, default) = (Duration::from_secs(1), Duration::from_secs(30));
    let node = Node::new(2, &address, &directory, &[&absent, &address])?;
    node.set_start_timeout(short)?;
    let began = Instant::now();
    let refusal = kind(node.launch_and_join());
    assert!(matches!(refusal, Some(ErrorKind::NoLeader | ErrorKind::Timeout)));
    assert!(began.elapsed() < default, "the default has ended the start");

    // The second of a list founds a cluster only by force.
    let (directory, address, bind) = (tempfile::tempdir()?, free_address()?, free_address()?);
    let node = Node::new(2, &address, &directory, &[&absent, &address])?;
    node.set_bootstrap(Bootstrap::Force)?;
    node.set_bind_address(&bind)?;
    node.set_timeout(short)?;
    node.launch()?;
    assert!(TcpStream::connect(&bind).is_ok() && TcpStream::connect(&address).is_err());

    // On a busy machine, opening may exceed the short timeout too.
    let db = eventually("the database", || node.open("test.db").ok())?;
    let began = Instant::now();
    let endless: dqlitepy::Result<i64> = db.query_row(ENDLESS, &[], |row| row.get(0));
    assert_eq!(kind(endless), Some(ErrorKind::Timeout));
    assert!(began.elapsed() < default, "the default has ended the call");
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
fn a_handle_that_does_not_run_its_shared_node_answers_reads_itself() -> TestResult {
    let (directory, address) = (tempfile::tempdir()?, free_address()?);
    let first = Node::new(1, &address, &directory, &[])?;
    let second = Node::new(1, &address, &directory, &[])?;
    for node in [&first, &second] {
        node.set_shared(true)?;
        node.launch()?;
    }
    let connection = second.open("test.db")?;
    connection.set_read_mode(ReadMode::Linearizable)?;
    connection.execute_batch("CREATE TABLE t (a); INSERT INTO t VALUES (1)")?;
    assert_eq!(content(&connection)?, "1");
    let is_counted = |line: &str| line.starts_with("dqlitepy_node_worker_reads_total") && line.ends_with(" 1");
    eventually("the report of the read", || {
        let metrics = first.metrics(MetricsFormat::Prometheus).ok()?;
        metrics.lines().any(is_counted).then_some(())
    })
}

#[test]
fn waits_for_an_absent_cluster_can_be_interrupted() -> TestResult {
    let (directory, address, absent) = (tempfile::tempdir()?, free_address()?, free_address()?);
    let node = Node::new(2, &address, &directory, &[&absent, &address])?;
    node.set_bootstrap(Bootstrap::Never)?;
    assert_eq!(
        interrupted(node.get_interrupt_handle(), || kind(node.launch_and_join()))?,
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
