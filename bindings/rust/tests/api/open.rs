//! Tests the call that starts a node and opens a database.

use std::sync::Mutex;

use dqlitepy::ErrorKind;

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
