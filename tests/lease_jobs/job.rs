//! The job of job.py in Rust: job CLUSTER MILLISECONDS

use std::error::Error;
use std::time::Duration;
use std::{env, io};

use dqlitepy::Connection;

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<_> = env::args().collect();
    let members: Vec<_> = arguments[1].split(',').collect();
    let open = || Connection::open(&members, "job.db");
    let (mut connection, mut late) = (open()?, open()?);
    let lease = connection.lease("job", "Rust", Duration::from_millis(arguments[2].parse()?))?;
    let Some(guard) = lease.hold(&mut connection, Duration::ZERO)? else {
        println!("taken");
        return Ok(());
    };
    if lease.hold(&mut late, Duration::ZERO)?.is_some() {
        return Err("one lease has two guards".into());
    }
    late.set_lease(Some(&lease))?;
    println!("{}", guard.number());
    let insert = format!("INSERT INTO step (number) VALUES ({})", guard.number());
    for command in io::stdin().lines() {
        let sql = match command?.as_str() {
            "write" => insert.clone(),
            "begin" => format!("BEGIN IMMEDIATE; {insert}"),
            "commit" => "COMMIT".to_owned(),
            _ => break,
        };
        match guard.execute_batch(&sql) {
            Ok(()) => println!("ok"),
            Err(error) => {
                println!("{error:?}");
                let _ = guard.execute_batch("ROLLBACK");
            }
        }
    }
    drop(guard);
    println!("ok");
    io::read_to_string(io::stdin())?;
    let _ = late.execute_batch(&insert);
    Ok(())
}
