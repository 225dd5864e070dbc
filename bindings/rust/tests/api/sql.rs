//! Tests statements, rows, transactions, batches, limits, interrupts and change notification.

use std::time::Duration;

use dqlitepy::{ErrorKind, OptionalExtension, Outcome, TransactionBehavior, Value, ValueRef, params};

use crate::support::{ENDLESS, TestResult, content, interrupted, kind, single};

#[test]
fn rust_types_go_in_and_come_out() -> TestResult {
    let it = single()?;
    let sql = "SELECT ? AS small, ? AS large, ? AS real, ? AS text, ? AS blob, ? AS absent, ? AS flag";
    let parameters = params![7_u8, i64::MIN, 1.5_f32, "täxt", [0_u8, 255], None::<i32>, true];
    it.db.query_row(sql, parameters, |row| {
        assert_eq!((row.get(0)?, row.get("LARGE")?, row.get(2)?), (7_usize, i64::MIN, 1.5));
        assert_eq!((row.get(3)?, row.get(4)?), ("täxt".to_owned(), vec![0_u8, 255]));
        assert_eq!((row.get(5)?, row.get(6)?, row.get(0)?), (None::<i32>, true, 7.0));
        assert_eq!(row.get_ref("text")?, ValueRef::Text("täxt".as_bytes()));
        let refused = [
            kind(row.get::<_, i32>("large")),
            kind(row.get::<_, i64>("real")),
            kind(row.get::<_, String>("blob")),
            kind(row.get::<_, String>("absent")),
            kind(row.get::<_, Value>("other")),
            kind(row.get::<_, Value>(7)),
        ];
        assert_eq!(refused, [Some(ErrorKind::Column); 6]);
        Ok(())
    })?;
    assert_eq!(
        it.db
            .query_row("SELECT a FROM t", params![], |row| row.get::<_, i64>(0))
            .optional()?,
        None
    );

    // The row is inserted although it cannot be converted.
    let returned = it.db.query_row("INSERT INTO t VALUES ('x') RETURNING a", &[], |row| {
        row.get::<_, i64>(0)
    });
    assert_eq!(returned.map_err(|error| error.outcome()), Err(Outcome::Unknown));
    assert_eq!(content(&it.db)?, "x");
    Ok(())
}

#[test]
fn statements_bind_by_index_and_name() -> TestResult {
    let it = single()?;
    let mut insert = it.db.prepare("INSERT OR IGNORE INTO t VALUES (:a)")?;
    assert_eq!(
        (insert.insert(params![5])?, insert.insert(params![5])?),
        (Some(1), None)
    );
    assert_eq!(insert.execute(params![6])?, 1);
    assert_eq!(
        (insert.parameter_count()?, insert.parameter_name(1)?),
        (1, Some(":a".to_owned()))
    );
    assert_eq!(kind(insert.bind(":b", 1)), Some(ErrorKind::NotFound));
    assert_eq!(kind(insert.bind((1 << 32) + 1, 1)), Some(ErrorKind::Invalid));

    let mut select = it.db.prepare("SELECT ?, :named")?;
    assert_eq!(select.parameter_name(1)?, None);
    select.bind_time(":named", 86_400, 500_000_000)?;
    for value in params![None::<i64>, 1, 0.5, "", "text", [0_u8; 0], [1_u8]] {
        select.bind(1, value)?;
        let row = select.raw_query()?.next().transpose()?;
        assert_eq!(row, Some(vec![value.clone(), "1970-01-02 00:00:00.5+00:00".into()]));
    }
    select.clear_bindings()?;
    let mut rows = select.raw_query()?;
    assert_eq!(rows.column_names(), ["?", ":named"]);
    assert_eq!(rows.next_row()?.ok_or("no row")?.values(), [ValueRef::Null; 2]);
    rows.close()?;

    let mut above = it.db.prepare("SELECT a FROM t WHERE a > ? ORDER BY a")?;
    let found: Vec<u8> = above
        .query_map(params![0], |row| row.get(0))?
        .collect::<Result<_, _>>()?;
    assert_eq!((found, above.query_row(params![5], |row| row.get(0))?), (vec![5, 6], 6));
    Ok(())
}

#[test]
fn a_second_statement_after_parameters_is_refused_and_not_dropped() -> TestResult {
    let it = single()?;
    for rest in ["; DELETE FROM t", "; /* c */ -- c\n DELETE FROM t", ";é"] {
        let done = it.db.execute(&format!("INSERT INTO t VALUES (?){rest}"), params![0]);
        assert_eq!(kind(done), Some(ErrorKind::Invalid), "{rest}");
    }
    for (number, rest) in (1..).zip([";", ";;\n", "; -- DELETE FROM t", "; /* ; */ /* open"]) {
        it.db
            .execute(&format!("INSERT INTO t VALUES (?){rest}"), params![number])?;
    }
    assert_eq!(content(&it.db)?, "1,2,3,4");
    assert_eq!(kind(it.db.prepare("-- nothing")), Some(ErrorKind::Invalid));
    Ok(())
}

#[test]
fn batches_apply_all_sets_or_none() -> TestResult {
    let it = single()?;
    let sql = "INSERT INTO t VALUES (?)";
    assert_eq!(it.db.execute_many(sql, (1..4).map(|a| [Value::Integer(a)]))?, 3);
    assert_eq!(
        kind(it.db.execute_many(sql, [params![9], params![1]])),
        Some(ErrorKind::Sqlite(19))
    );
    assert_eq!(
        kind(it.db.execute_many("UPDATE t SET a = $2 WHERE a = $1", [params![7, 1]])),
        Some(ErrorKind::Invalid)
    );
    let mut insert = it.db.prepare(sql)?;
    insert.bind_all(&[8])?;
    insert.add_batch()?;
    insert.clear_batch()?;
    assert_eq!((insert.run_batch()?, content(&it.db)?), (0, "1,2,3".to_owned()));

    let (script, mut end) = ("DELETE FROM t; INSERT INTO missing VALUES (1)", 0);
    let done = it.db.execute_script(script, |done, _| {
        end = done as usize;
        true
    });
    assert_eq!(
        (kind(done), &script[..end]),
        (Some(ErrorKind::Sqlite(1)), "DELETE FROM t")
    );
    Ok(())
}

#[test]
fn savepoints_nest_and_transactions_lock() -> TestResult {
    let mut it = single()?;
    let other = it.node.open("test.db")?;
    other.set_busy_timeout(Duration::ZERO)?;
    other.execute_batch("PRAGMA busy_timeout = 0")?;

    let mut transaction = it.db.transaction()?;
    assert_eq!(
        kind(other.execute_batch("INSERT INTO t VALUES (0)")),
        Some(ErrorKind::Sqlite(5))
    );
    let mut outer = transaction.savepoint()?;
    outer.execute_batch("INSERT INTO t VALUES (1)")?;
    outer.savepoint()?.execute_batch("INSERT INTO t VALUES (2)")?;
    outer.commit()?;
    let mut outer = transaction.savepoint()?;
    let inner = outer.savepoint()?;
    inner.execute_batch("INSERT INTO t VALUES (3)")?;
    inner.commit()?;
    outer.rollback()?;
    assert!(transaction.in_transaction());
    transaction.commit()?;
    assert!(!it.db.in_transaction());

    let transaction = it.db.transaction_with_behavior(TransactionBehavior::ReadOnly)?;
    assert_eq!(content(&transaction)?, "1");
    other.execute_batch("INSERT INTO t VALUES (4)")?;
    assert_eq!(content(&transaction)?, "1");
    transaction.rollback()?;
    assert_eq!(content(&it.db)?, "1,4");
    Ok(())
}

#[test]
fn interrupts_and_limits_end_a_query() -> TestResult {
    let it = single()?;
    let run = |sql: &str| kind(it.db.query_row(sql, &[], |_| Ok(())));
    assert_eq!(
        interrupted(it.db.get_interrupt_handle(), || run(ENDLESS))?,
        Some(ErrorKind::Interrupted)
    );
    it.db.set_max_result(1000)?;
    assert_eq!(run("SELECT zeroblob(2000)"), Some(ErrorKind::Sqlite(18)));
    assert_eq!(it.db.leader()?, it.address);
    Ok(())
}

#[test]
fn a_change_ends_the_wait() -> TestResult {
    let it = single()?;
    let before = it.db.database_version()?;
    it.node.open("test.db")?.execute_batch("INSERT INTO t VALUES (1)")?;
    let after = it.db.await_change(before)?.ok_or("no change")?;
    assert!(after > before);
    it.db.set_timeout(Duration::from_millis(20))?;
    assert_eq!(it.db.await_change(after)?, None);
    Ok(())
}

#[test]
fn columns_are_described_before_and_with_their_rows() -> TestResult {
    let (one, sql) = (single()?, "SELECT a AS b FROM t");
    let described = one.db.prepare(sql)?.describe()?;
    assert_eq!(
        (described.columns[0].origin.as_deref(), described.read_only),
        (Some("a"), true)
    );
    assert_eq!(kind(one.db.query(sql, &[])?.columns()), Some(ErrorKind::Misuse));
    one.db.set_column_info(true)?;
    assert_eq!(one.db.query(sql, &[])?.columns()?, described.columns);
    Ok(())
}

#[test]
fn dropping_a_transaction_after_a_lost_leader_ends_it() -> TestResult {
    let single = single()?;
    let mut db = dqlitepy::Connection::open(&[&single.address], "test.db")?;
    let transaction = db.transaction()?;
    transaction.execute_batch("INSERT INTO t VALUES (1)")?;
    single.node.stop()?;
    drop(transaction);
    let _node = dqlitepy::Node::start(1, &single.address, single.directory.path().join("node"))?;
    db.execute_batch("INSERT INTO t VALUES (2)")?;
    assert_eq!(content(&db)?, "2");
    Ok(())
}

#[test]
fn a_dropped_table_can_keep_its_child_rows() -> TestResult {
    let single = single()?;
    let db = &single.db;
    db.set_foreign_keys(dqlitepy::ForeignKeys::KeepRows)?;
    db.execute_batch(
        "CREATE TABLE p (id PRIMARY KEY); ALTER TABLE t ADD p REFERENCES p ON DELETE CASCADE;
         BEGIN; INSERT INTO p VALUES (1); INSERT INTO t VALUES (7, 1); DROP TABLE p; COMMIT",
    )?;
    assert_eq!(content(db)?, "7");
    Ok(())
}
