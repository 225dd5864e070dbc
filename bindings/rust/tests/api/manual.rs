//! Runs the samples of docs/using/rust.md.

use crate::open::OPENED_NODES;
use crate::support::{TestResult, free_address};

#[test]
fn the_samples_here_are_those_of_the_page() -> TestResult {
    let lines = |text: &str| text.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let here = lines(include_str!("manual.rs"));
    let samples: Vec<_> = include_str!("../../../../docs/using/rust.md")
        .split("```rust\n")
        .skip(1)
        .collect();
    assert!(!samples.is_empty());
    for sample in samples {
        let (sample, _) = sample.split_once("```").ok_or("a sample has no end")?;
        assert!(here.contains(&lines(sample)), "this file lacks the sample\n{sample}");
    }
    Ok(())
}

#[test]
fn the_samples_run() -> TestResult {
    let _alone = OPENED_NODES.lock();
    let directory = tempfile::tempdir()?;
    samples(&directory.path().to_string_lossy(), &free_address()?)?;
    Ok(dqlitepy::shutdown()?)
}

#[rustfmt::skip] // the lines are those of the page
fn samples(directory: &str, address: &str) -> TestResult {
    use dqlitepy::{ErrorKind, OptionalExtension, Outcome, params};

    let mut db = dqlitepy::open(&format!("file:app.db?dir={directory}&address={address}"))?;
    db.execute_batch("CREATE TABLE IF NOT EXISTS account (name TEXT UNIQUE, balance INTEGER)")?;
    db.execute_many("REPLACE INTO account VALUES (?, ?)", [params!["Ada", 100], params!["Bob", 20]])?;

    let sql = "SELECT name FROM account WHERE balance > ?";
    for name in db.prepare(sql)?.query_map(params![50], |row| row.get("name"))? {
        let name: String = name?;
        assert_eq!(name, "Ada");
    }
    let nobody: Option<String> = db.query_row(sql, params![500], |row| row.get(0)).optional()?;
    assert_eq!(nobody, None);

    db.run_transaction(|transaction| {
        transaction.execute("UPDATE account SET balance = balance - 30 WHERE name = 'Ada'", &[])?;
        transaction.execute("UPDATE account SET balance = balance + 30 WHERE name = 'Bob'", &[])
    })?;

    match db.execute("INSERT INTO account VALUES ('Ada', 0)", &[]) {
        Err(error) if error.kind() == ErrorKind::Sqlite(19) => println!("the name is taken"),
        Err(error) if error.outcome() == Outcome::Unknown => println!("look before you repeat it"),
        other => return Err(format!("unexpected: {other:?}").into()),
    }
    Ok(())
}
