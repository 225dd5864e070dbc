//! One node, one database, a few rows:  cargo run --example hello -- [URI]

use std::env;

use dqlitepy::{Result, Value};

const DEFAULT_URI: &str = "file:hello.db?dir=hello-data&address=127.0.0.1:9001";

fn main() -> Result<()> {
    let uri = env::args().nth(1).unwrap_or_else(|| DEFAULT_URI.to_owned());
    let mut db = dqlitepy::open(&uri)?;
    db.execute(
        "CREATE TABLE IF NOT EXISTS greeting (id INTEGER PRIMARY KEY, text TEXT)",
        &[],
    )?;
    let inserted = db.execute(
        "INSERT INTO greeting (text) VALUES (?), (?)",
        &["hello".into(), "world".into()],
    )?;
    println!("inserted {inserted} rows");

    // Dropped without a commit, it is rolled back.
    let transaction = db.transaction()?;
    transaction.execute("DELETE FROM greeting", &[])?;
    drop(transaction);

    match db.execute("INSERT INTO greeting (id) VALUES (?)", &[1.into()]) {
        // SQLite's errors have its code plus 1000; 19 is a constraint.
        Err(error) if error.code() == 1019 => println!("id 1 exists already"),
        other => println!("unexpected: {other:?}"),
    }
    for row in db.query("SELECT id, text FROM greeting ORDER BY id DESC LIMIT 2", &[])? {
        if let [Value::Integer(id), Value::Text(text)] = &row?[..] {
            println!("{id}: {text}");
        }
    }
    drop(db);
    dqlitepy::shutdown()
}
