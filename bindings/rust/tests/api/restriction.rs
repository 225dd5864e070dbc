//! Tests restricted connections, and the names of SQLite's codes.

use dqlitepy::{Restriction, params};

use crate::support::{TestResult, single};

#[test]
fn a_restriction_only_tightens() -> TestResult {
    let it = single()?;
    let refusal = |sql| it.db.execute(sql, params![]).err().map(|it| it.sqlite_code_name());
    it.db.restrict(Restriction::OwnDatabase)?;
    assert_eq!(refusal("CREATE TABLE once (a UNIQUE)"), None);
    let twice = "INSERT INTO once VALUES (1), (1)";
    assert_eq!(refusal(twice), Some(Some("SQLITE_CONSTRAINT_UNIQUE")));
    assert_eq!(refusal("PRAGMA soft_heap_limit"), Some(Some("SQLITE_AUTH")));
    it.db.restrict(Restriction::ReadOnly)?;
    it.db.restrict(Restriction::OwnDatabase)?;
    assert_eq!(refusal(twice), Some(Some("SQLITE_READONLY")));
    Ok(())
}
