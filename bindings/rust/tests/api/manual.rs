//! Runs the samples of docs/using/rust.md.

use std::time::Duration;

use dqlitepy::{
    Bootstrap, Client, ErrorKind, Node, OptionalExtension, Outcome, Probe, Queue, ReadMode, Reply, RestoreMode, params,
};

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

/// Stands for an event loop.
fn wait_until_readable(_: &Queue) {
    std::thread::sleep(Duration::from_millis(1));
}

#[test]
#[rustfmt::skip] // the lines are those of the page
fn the_samples_run() -> TestResult {
    let temporary = tempfile::tempdir()?;
    let [directory, second_directory, file] = ["1", "2", "copy"].map(|name| temporary.path().join(name));
    let addresses = [free_address()?, free_address()?];
    let [address, second_address] = addresses.each_ref().map(String::as_str);

    let node = Node::start(1, address, directory)?;
    let mut db = node.open("app.db")?;
    db.execute_batch("CREATE TABLE IF NOT EXISTS person (id INTEGER PRIMARY KEY, name TEXT UNIQUE, age INTEGER)")?;
    db.execute("INSERT INTO person (name, age) VALUES (?, ?)", params!["Ada", 36])?;

    let mut adults = db.prepare("SELECT name, age FROM person WHERE age >= ?")?;
    for person in adults.query_map(params![18], |row| Ok((row.get(0)?, row.get("age")?)))? {
        let (name, age): (String, Option<u32>) = person?;
        println!("{name}: {age:?}");
    }
    drop(adults);

    let sql = "SELECT id FROM person WHERE name = ?";
    let id: Option<i64> = db.query_row(sql, params!["Bob"], |row| row.get(0)).optional()?;
    assert_eq!(id, None);

    db.run_transaction(|transaction| {
        transaction.execute("UPDATE person SET age = age + 1", &[])?;
        transaction.execute("INSERT INTO person (name) VALUES (?)", params!["Bob"])
    })?;

    let inserted = db.execute_many("INSERT INTO person (name) VALUES (?)", [params!["Cy"], params!["Di"]])?;
    assert_eq!(inserted, 2);

    match db.execute("INSERT INTO person (name) VALUES ('Ada')", &[]) {
        Err(error) if error.kind() == ErrorKind::Sqlite(19) => println!("the name is taken"),
        Err(error) if error.outcome() == Outcome::Unknown => println!("look before you repeat it"),
        other => return Err(format!("unexpected: {other:?}").into()),
    }

    db.set_read_mode(ReadMode::Linearizable)?;
    let seen = db.database_version()?;
    node.open("app.db")?.execute("DELETE FROM person WHERE name = 'Di'", &[])?;
    assert!(db.await_change(seen)? > Some(seen));

    let handle = db.get_interrupt_handle();
    std::thread::spawn(move || handle.interrupt()).join().ok();

    db.dump(&file)?;
    let copy = node.open("copy.db")?;
    copy.restore_with(&file, RestoreMode::IntoEmpty, |done, total| {
        println!("{done} of {total} bytes");
        true
    })?;

    let member = Node::new(2, second_address, second_directory, &[address, second_address])?;
    member.set_bootstrap(Bootstrap::Unanimous)?;
    member.set_failure_domain(2)?;
    member.launch()?;
    println!("{} leads", member.probe(Probe::Member)?);

    for member in Client::new(&[address])?.members()? {
        println!("{} at {} is a {}", member.id, member.address, member.role.name());
    }

    let queue = Queue::new(64)?;
    let token = queue.execute(&db, "DELETE FROM person WHERE name = ?", params!["Cy"])?;
    let completion = loop {
        match queue.poll()? {
            Some(completion) => break completion,
            None => wait_until_readable(&queue),
        }
    };
    assert_eq!(completion.token, token);
    assert!(matches!(completion.result?, Reply::Executed { changes: 1, .. }));
    Ok(())
}
