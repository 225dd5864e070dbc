//! Tests a connection without a node.

use std::os::unix::net::UnixStream;

use dqlitepy_session_rules::failure::{Failed, TOO_BIG, not_run};

use super::*;
use crate::wire::{Params, Value};

#[test]
fn a_statement_above_the_limit_of_the_port_is_refused_before_it_is_encoded() {
    let (ours, _theirs) = UnixStream::pair().unwrap();
    let mut conn = Conn::new(Stream::from_unix(ours));
    let blob = vec![0; 1 << 20];
    let values = vec![Value::Blob(&blob); 1024];
    let (db, stmt, params) = (0, 0, Params::new(&values));
    let broken = conn
        .queue(&Request::Exec { db, stmt, params }, When::Always)
        .unwrap_err();
    assert!(matches!(not_run(&broken), Failed::Refused(error) if error.sqlite_code() == TOO_BIG));
    assert!(conn.out.capacity() < BUFFER);
}
