//! Tests the calls that most programs make, and the traits of their types.

use dqlitepy::{Connection, Node, Outcome, Value};

use crate::support::{TestResult, free_address};

#[test]
fn values_transactions_and_errors() -> TestResult {
    let (temporary, address) = (tempfile::tempdir()?, free_address()?);
    let directory = temporary.path().to_owned();
    let node = Node::start(1, &address, &directory)?;
    let mut db = Connection::open(&[&address], "test.db")?;
    db.execute("CREATE TABLE t (a UNIQUE); CREATE TABLE u (a)", &[])?;

    let values = [
        Value::Null,
        i64::MIN.into(),
        1.5.into(),
        "täxt".into(),
        String::new().into(),
        vec![0, 255].into(),
        vec![].into(),
    ];
    for value in &values {
        assert_eq!(db.execute("INSERT INTO t VALUES (?)", std::slice::from_ref(value))?, 1);
    }
    let rows: Vec<_> = db
        .query("SELECT a FROM t ORDER BY rowid", &[])?
        .collect::<Result<_, _>>()?;
    assert_eq!(rows.concat(), values);
    assert_eq!(db.query("SELECT a FROM t WHERE a > ?", &[1.into()])?.count(), 5);
    // Rows that are dropped in the middle leave the connection usable.
    drop(db.query("SELECT a FROM t", &[])?.next());

    let Err(error) = db.execute("INSERT INTO t VALUES (1.5)", &[]) else {
        return Err("the second 1.5 was accepted".into());
    };
    assert_eq!(
        (error.code(), error.sqlite_code(), error.outcome()),
        (1019, Some(2067), Outcome::NotApplied)
    );
    assert!(db.execute("INSERT INTO t VALUES (?)", &[1.into(), 2.into()]).is_err());
    assert!(db.query("SELECT 'a\0b'", &[]).is_err());

    let transaction = db.transaction()?;
    transaction.execute("INSERT INTO u VALUES (1)", &[])?;
    drop(transaction);
    let transaction = db.transaction()?;
    transaction.execute("INSERT INTO u VALUES (2)", &[])?;
    transaction.commit()?;
    let kept: Vec<_> = db.query("SELECT a FROM u", &[])?.collect::<Result<_, _>>()?;
    assert_eq!(kept, [[Value::Integer(2)]]);

    let (backup, before) = (directory.join("backup.db"), directory.join("before.db"));
    db.dump(&backup)?;
    db.execute("DELETE FROM u", &[])?;
    assert!(db.restore(&backup).is_err());
    db.restore_replacing(&backup, &before)?;
    assert_eq!(db.query("SELECT a FROM u", &[])?.count(), 1);
    let copy = node.open("copy.db")?;
    copy.restore(&before)?;
    assert_eq!(copy.query("SELECT a FROM u", &[])?.count(), 0);

    // The first attempt loses its node.
    let (mut running, mut attempts) = (Some(node), 0);
    let changed = db.run_transaction(|transaction| {
        transaction.execute("INSERT INTO u VALUES (3)", &[])?;
        attempts += 1;
        if attempts == 1 {
            running.take().map_or(Ok(()), Node::stop)?;
            running = Some(Node::start(1, &address, &directory)?);
        }
        transaction.execute("UPDATE u SET a = 4 WHERE a = 3", &[])
    })?;
    assert_eq!((changed, attempts), (1, 2));

    drop((db, copy));
    running.map_or(Ok(()), Node::stop)?;
    assert!(Node::start(0, &address, &directory).is_err());
    Ok(())
}

#[test]
fn types_stay_shareable_and_literals_stay_inferred() {
    fn is_shareable<T: Send + Sync>() {}
    is_shareable::<(
        Node,
        Connection,
        dqlitepy::Transaction<'_>,
        dqlitepy::Rows<'_>,
        dqlitepy::Error,
    )>();
    assert_eq!(Value::Integer(5_000_000_000), 5_000_000_000.into());
}
