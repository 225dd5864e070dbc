//! The Rust program of benches/languages.py. Its first argument is `main` or `spawned`, the thread that makes the calls.

use std::error::Error;
use std::ffi::{CString, c_char, c_int};

unsafe extern "C" {
    fn dqlitepy_open(uri: *const c_char, session: &mut u64) -> c_int;
    fn dqlitepy_session_query(session: u64, sql: *const c_char, size: i64, rows: &mut u64) -> c_int;
    safe fn dqlitepy_rows_step(rows: u64) -> c_int;
    safe fn dqlitepy_rows_close(rows: u64) -> c_int;
}

const OK: c_int = 0;
const ROW: c_int = 200;

fn look_up() -> Result<(), Box<dyn Error + Send + Sync>> {
    let arguments: Vec<String> = std::env::args().collect();
    let (uri, sql) = (CString::new(&*arguments[2])?, CString::new(&*arguments[3])?);
    let (mut session, mut rows) = (0, 0);
    // SAFETY: the text ends with a NUL.
    assert_eq!(unsafe { dqlitepy_open(uri.as_ptr(), &mut session) }, OK);
    for _ in std::io::stdin().lines() {
        for _ in 0..arguments[4].parse::<u32>()? {
            // SAFETY: as above.
            let code = unsafe { dqlitepy_session_query(session, sql.as_ptr(), -1, &mut rows) };
            assert_eq!(
                (code, dqlitepy_rows_step(rows), dqlitepy_rows_close(rows)),
                (OK, ROW, OK)
            );
        }
        println!();
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    match std::env::args().nth(1).as_deref() {
        Some("main") => look_up(),
        _ => std::thread::spawn(look_up).join().or(Err("the thread has failed"))?,
    }
}
