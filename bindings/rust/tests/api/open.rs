//! Tests the call that starts a node and opens a database.

use std::sync::Mutex;

use dqlitepy::{ErrorKind, MetricsFormat, NodeState, Probe};

use crate::support::{TestResult, content, free_address, kind};

/// `shutdown` stops every node of `open` in the process, so the tests that use them take turns.
pub(crate) static OPENED_NODES: Mutex<()> = Mutex::new(());

#[test]
fn the_data_outlives_a_shutdown() -> TestResult {
    let _alone = OPENED_NODES.lock();
    let (directory, address) = (tempfile::tempdir()?, free_address()?);
    let uri = format!("file:app.db?dir={}&address={address}", directory.path().display());
    let db = dqlitepy::open(&uri)?;
    db.execute_batch("CREATE TABLE t AS SELECT 7 AS a")?;
    dqlitepy::shutdown()?;
    assert_eq!(kind(content(&db)), Some(ErrorKind::Shutdown));
    assert_eq!(content(&dqlitepy::open(&uri)?)?, "7");
    Ok(dqlitepy::shutdown()?)
}

#[test]
fn a_connection_monitors_its_host() -> TestResult {
    let _alone = OPENED_NODES.lock();
    let (directory, address) = (tempfile::tempdir()?, free_address()?);
    let db = dqlitepy::open(&format!(
        "file:app.db?dir={}&address={address}",
        directory.path().display()
    ))?;
    db.execute_batch("CREATE TABLE t (a)")?;
    let host = db.host();
    assert_eq!(host.status()?.state, NodeState::Running);
    assert_eq!(host.probe(Probe::Ready)?, address);
    assert_eq!(host.client()?.leader()?, address);
    assert!(host.metrics(MetricsFormat::Json)?.contains("\"dqlitepy_node_role\""));
    dqlitepy::shutdown()?;
    assert_eq!(kind(host.probe(Probe::Live)), Some(ErrorKind::Shutdown));
    Ok(())
}

#[test]
fn keys_reach_the_node_and_a_folder_is_refused() -> TestResult {
    let _alone = OPENED_NODES.lock();
    let directory = tempfile::tempdir()?;
    let keys = format!("dir={}&address=127.0.0.1:0&node_id=77", directory.path().display());
    dqlitepy::open(&format!("file:app.db?{keys}"))?.execute_batch("CREATE TABLE t AS SELECT 7 AS a")?;
    let second = format!("file:bob/app.db?{keys}");
    assert!(dqlitepy::open(&second).is_err_and(|error| error.to_string().contains("alias=yes")));
    assert_eq!(content(&dqlitepy::open(&format!("{second}&alias=on"))?)?, "7");
    dqlitepy::shutdown()?;

    let node = dqlitepy::Node::new(5, "127.0.0.1:0", directory.path(), &[])?;
    assert!(node.launch().is_err_and(|error| error.to_string().contains("node 77")));
    node.set_option("node_id", "77")?;
    Ok(node.launch()?)
}
