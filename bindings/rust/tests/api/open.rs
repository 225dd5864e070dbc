//! Tests the call that starts a node and opens a database.

use dqlitepy::ErrorKind;

use crate::support::{TestResult, content, free_address, kind};

#[test]
fn the_data_outlives_a_shutdown() -> TestResult {
    let (directory, address) = (tempfile::tempdir()?, free_address()?);
    let uri = format!("file:app.db?dir={}&address={address}", directory.path().display());
    let db = dqlitepy::open(&uri)?;
    db.execute_batch("CREATE TABLE t AS SELECT 7 AS a")?;
    dqlitepy::shutdown()?;
    assert_eq!(kind(content(&db)), Some(ErrorKind::Shutdown));
    assert_eq!(content(&dqlitepy::open(&uri)?)?, "7");
    Ok(dqlitepy::shutdown()?)
}
