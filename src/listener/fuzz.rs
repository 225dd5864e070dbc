//! Fuzzes request validation. Only complete, valid requests may pass, however the input is split into chunks.

use super::inbound::{Greeting, LaterRequests, Step};
use crate::tls::Rights;
use crate::wire::{HEADER_LEN, Header, Request};

const FIRST: u64 = 1 << 10;
const LIMIT: u64 = 1 << 16;

/// Fuzzes request validation. The first byte of `data` gives a chunk size. The remaining bytes arrive in chunks of that size.
pub(crate) fn door(data: &[u8]) {
    let Some((size, bytes)) = data.split_first() else {
        return;
    };
    let (taken, step) = greet(bytes, bytes.len());
    let pieces = greet(bytes, usize::from(*size).max(1));
    assert_eq!(pieces, (taken, step), "cut into pieces of {size}");
    if pieces.1 == Step::Request {
        check(&bytes[HEADER_LEN..taken]);
        follow(&bytes[taken..]);
    }
}

fn greet(bytes: &[u8], size: usize) -> (usize, Step) {
    let mut greeting = Greeting::default();
    loop {
        let taken = greeting.buffer().len();
        match greeting.step(FIRST) {
            Step::More(lacking) if taken < bytes.len() => {
                let end = bytes.len().min(taken + lacking.min(size));
                greeting.buffer().extend_from_slice(&bytes[taken..end]);
            }
            step => return (taken, step),
        }
    }
}

/// Runs the checks that the dqlite engine calls for a connection's second and later requests.
fn follow(mut rest: &[u8]) {
    let mut later = LaterRequests::default();
    while let Some((head, after)) = rest.split_first_chunk() {
        let length = usize::try_from(Header::parse(head).body_len()).unwrap_or(usize::MAX);
        if later.header(head, LIMIT, Rights::Member).is_err() {
            return;
        }
        assert!(length as u64 <= LIMIT && length > 0);
        let Some(body) = after.get(..length) else { return };
        if later.body(body).is_err() {
            return;
        }
        check(&rest[..HEADER_LEN + length]);
        rest = &after[length..];
    }
}

/// Asserts that `request` is exactly one valid request.
fn check(request: &[u8]) {
    let Some((head, body)) = request.split_first_chunk::<HEADER_LEN>() else {
        panic!("part of a header passed");
    };
    assert!(
        Request::decode(Header::parse(head), body).is_ok(),
        "a request passed that does not decode"
    );
}
