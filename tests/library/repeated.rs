//! The Rust crate's part of test_repeats.py. After its DELETE, each attempt prints "ran" and reads its further steps.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::{env, io};

fn main() -> dqlitepy::Result<()> {
    let mut db = dqlitepy::open(&env::args().nth(1).expect("a URI"))?;
    let attempt = |transaction: &dqlitepy::Transaction<'_>| {
        transaction.execute_batch("DELETE FROM t")?;
        println!("ran");
        let mut steps = String::new();
        io::stdin().read_line(&mut steps).expect("the steps");
        for step in steps.trim().split_terminator(';') {
            match step {
                "interrupt" => transaction.get_interrupt_handle().interrupt(),
                "raise" => panic!("as planned"),
                sql => transaction.execute_batch(sql)?,
            }
        }
        Ok(())
    };
    let result = catch_unwind(AssertUnwindSafe(|| db.run_transaction(attempt)));
    db.execute_batch("BEGIN; COMMIT")?;
    println!(
        "{}",
        result.map_or(-1, |it| it.map_or_else(|error| error.code(), |()| 0))
    );
    Ok(())
}
