//! Tests the calls for connection pools.

use dqlitepy::{ConnectionState, ErrorKind};

use crate::support::{TestResult, content, kind, single};

#[test]
fn one_call_runs_each_statement_of_a_text() -> TestResult {
    let single = single()?;
    let mut sql = "INSERT INTO t VALUES (1); INSERT INTO t (rowid, a) VALUES (0, 2) RETURNING a; SELECT a FROM t; \
                   DELETE FROM t; DROP TABLE t; -- the end";
    let mut seen = Vec::new();
    while let Some((mut statement, rest)) = single.db.prepare_first(sql)? {
        let mut rows = statement.run()?;
        let count = rows.by_ref().count();
        let changes = rows.changes()?;
        seen.push((count, changes.rows, changes.last_insert_rowid));
        sql = rest;
    }
    assert_eq!(
        seen,
        [
            (0, 1, Some(1)),
            (1, 1, Some(0)),
            (2, 0, None),
            (0, 2, None),
            (0, 0, None)
        ]
    );
    Ok(())
}

#[test]
fn a_resumed_transaction_is_lost() -> TestResult {
    let single = single()?;
    let db = &single.db;
    db.execute_batch("BEGIN; PRAGMA foreign_keys = OFF; INSERT INTO t VALUES (1)")?;
    let state = db.state()?;
    assert!(state.in_transaction && state.has_counters && state.foreign_keys_off && !state.has_temporary_state);
    db.resume(&state.saved)?;
    assert_eq!(kind(db.execute_batch("COMMIT")), Some(ErrorKind::TransactionLost));
    db.reset()?;
    assert_eq!(db.state()?, ConnectionState::default());
    assert_eq!(content(db)?, "");
    Ok(())
}

#[test]
fn a_spare_reads_beside_a_transaction() -> TestResult {
    let single = single()?;
    let (db, before) = (&single.db, content(&single.db)?);
    db.execute_batch("BEGIN; INSERT INTO t VALUES (1)")?;
    let spare = db.spare()?.ok_or("no spare")?;
    assert_eq!(content(&spare)?, before);
    db.execute_batch("COMMIT; CREATE TEMP TABLE own (a)")?;
    assert_ne!(content(&spare)?, before);
    assert!(db.spare()?.is_none());
    Ok(())
}
