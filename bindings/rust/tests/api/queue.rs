//! Tests requests that do not block.

use std::os::fd::AsFd;
use std::time::Duration;

use dqlitepy::{ErrorKind, Queue, QueuedRows, Reply, Step, Token, params};

use crate::support::{ENDLESS, TestResult, content, eventually, kind, single};

/// Waits for the next result, which has to be that of `token`.
pub(crate) fn reply(queue: &Queue, token: Token) -> TestResult<dqlitepy::Result<Reply>> {
    let completion = eventually("a result", || queue.poll().transpose())??;
    assert_eq!(completion.token, token);
    Ok(completion.result)
}

/// Returns the variant of the request's reply, or fails the test.
macro_rules! expect {
    ($queue:ident.$method:ident($($argument:expr),*), $pattern:pat => $result:expr) => {
        match reply(&$queue, $queue.$method($($argument),*)?)?? {
            $pattern => $result,
            other => return Err(format!("unexpected: {other:?}").into()),
        }
    };
}

/// Returns the sum of the first column, and how often more rows had to be requested.
fn sum(queue: &Queue, mut rows: QueuedRows) -> TestResult<(i64, u32)> {
    let (mut sum, mut requests) = (0, 0);
    loop {
        match rows.step()? {
            Step::Row(row) => sum += row.get::<_, i64>(0)?,
            Step::Pending => {
                let token = queue.more_rows(&mut rows)?;
                assert!(matches!(rows.step()?, Step::Pending));
                assert_eq!(kind(queue.more_rows(&mut rows)), Some(ErrorKind::Misuse));
                reply(queue, token)??;
                requests += 1;
            }
            Step::Done => break,
        }
    }
    expect!(queue.close_rows(rows), Reply::Done => Ok((sum, requests)))
}

#[test]
fn each_kind_of_request_has_its_reply() -> TestResult {
    let (it, queue) = (single()?, Queue::new(0)?);
    queue.as_fd().try_clone_to_owned()?;
    let db = expect!(queue.open_on(&it.node, "test.db"), Reply::Connection(db) => db);
    let sql = "INSERT INTO t VALUES (?)";
    let done = expect!(queue.execute(&db, sql, params![1]), Reply::Executed { changes, last_insert_rowid } => (changes, last_insert_rowid));
    assert_eq!(done, (1, 1));
    expect!(queue.execute_many(&db, sql, &[params![2], params![3]]), Reply::Executed { changes: 2, .. } => ());
    assert_eq!(
        kind(queue.execute_many(&db, sql, &[params![4], params![]])),
        Some(ErrorKind::Invalid)
    );
    let refused = reply(&queue, queue.execute(&db, sql, params![1])?)?
        .err()
        .ok_or("a second 1")?;
    assert!(refused.sqlite_code() == Some(2067) && refused.to_string().contains("UNIQUE"));

    let mut insert = expect!(queue.prepare(&db, sql), Reply::Statement(statement) => statement);
    insert.bind(1, 4)?;
    expect!(queue.execute_statement(&mut insert), Reply::Executed { changes: 1, .. } => ());
    insert.bind(1, 5)?;
    insert.add_batch()?;
    expect!(queue.run_batch(&mut insert), Reply::Executed { changes: 1, .. } => ());
    let mut select = expect!(queue.prepare(&db, "SELECT a FROM t"), Reply::Statement(statement) => statement);
    let rows = expect!(queue.query_statement(&mut select), Reply::Rows(rows) => rows);
    assert_eq!(rows.column_names(), ["a"]);
    assert_eq!(sum(&queue, rows)?.0, 15);

    let rows = expect!(queue.query(&db, "SELECT a, zeroblob(100000) FROM t", &[]), Reply::Rows(rows) => rows);
    assert!(matches!(sum(&queue, rows)?, (15, 1..)));
    expect!(queue.close(db), Reply::Done => ());
    assert!(select.raw_query().is_err());
    let remote = expect!(queue.open(&[&it.address], "test.db"), Reply::Connection(db) => db);
    assert_eq!(content(&remote)?, "1,2,3,4,5");
    Ok(())
}

#[test]
fn requests_wait_are_cancelled_and_fill_the_queue() -> TestResult {
    let (it, queue) = (single()?, Queue::new(1)?);
    let before = it.db.database_version()?;
    let waiting = queue.await_change(&it.db, before)?;
    assert!(queue.poll()?.is_none());
    assert_eq!(kind(queue.execute(&it.db, "SELECT 1", &[])), Some(ErrorKind::Full));
    it.db.execute_batch("INSERT INTO t VALUES (1)")?;
    assert!(matches!(reply(&queue, waiting)??, Reply::Version(version) if version > before));

    let endless = queue.query(&it.db, ENDLESS, &[])?;
    queue.cancel(endless)?;
    assert_eq!(kind(reply(&queue, endless)?), Some(ErrorKind::Interrupted));
    assert_eq!(kind(queue.cancel(endless)), Some(ErrorKind::NotFound));
    Ok(())
}

#[test]
fn a_watcher_gives_its_rows_with_and_without_a_queue() -> TestResult {
    let (it, queue) = (single()?, Queue::new(0)?);
    assert_eq!(kind(it.db.watch("SELECT random()", &[])), Some(ErrorKind::Invalid));
    let watcher = it.db.watch("SELECT count(*) + ? FROM t", params![10])?;
    let number = |mut rows: dqlitepy::Rows<'_>| -> TestResult<i64> { Ok(rows.next_row()?.ok_or("no row")?.get(0)?) };
    let first = number((&watcher).next().ok_or("no rows")??)?;
    let ready = queue.await_watcher(&watcher)?;
    assert!(watcher.poll(Duration::ZERO)?.is_none() && queue.poll()?.is_none());
    it.db.execute_batch("INSERT INTO t VALUES (1)")?;
    reply(&queue, ready)??;
    assert_eq!(number(watcher.take_rows()?.ok_or("no rows")?)?, first + 1);
    let ended = queue.await_watcher(&watcher)?;
    std::thread::scope(|scope| {
        scope.spawn(|| watcher.close());
        assert!((&watcher).next().is_none());
    });
    assert_eq!(kind(reply(&queue, ended)?), Some(ErrorKind::Shutdown));
    Ok(())
}

#[test]
fn a_whole_transaction_has_the_same_results_with_and_without_a_queue() -> TestResult {
    let (it, queue) = (single()?, Queue::new(0)?);
    let db = it.node.open("test.db")?;
    let (insert, none, one, two) = ("INSERT INTO t VALUES (?)", params![], params![1], params![2]);
    let good = [
        (insert, one),
        (insert, two),
        ("SELECT count(*) FROM t", none),
        ("DELETE FROM t", none),
    ];
    let queued = expect!(queue.run_whole(&db, &good), Reply::Committed(results) => results);
    for mut results in [db.run_whole(&good)?, queued] {
        assert_eq!(results[1].changes()?.last_insert_rowid, Some(2));
        assert_eq!(results[2].next().transpose()?.as_deref(), Some(two));
        assert_eq!(results[3].changes()?.rows, 2);
    }
    let bad = [(insert, one), (insert, one), (insert, two)];
    for error in [
        db.run_whole(&bad).err(),
        reply(&queue, queue.run_whole(&db, &bad)?)?.err(),
    ] {
        assert_eq!(
            error.map(|it| (it.kind(), it.statement_index())),
            Some((ErrorKind::Sqlite(19), Some(1)))
        );
    }
    let unbound = db.run_whole(&[(insert, one), (insert, none)]).err();
    assert_eq!(unbound.and_then(|it| it.statement_index()), Some(1));
    assert_eq!(db.execute("DELETE FROM t", none)?, 0);
    Ok(())
}
