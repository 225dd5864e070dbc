//! Finds out whether a node closed a plaintext connection because it expects TLS. go-dqlite nodes close it without an error
//! message.

use std::io::{Read, Write};
use std::time::Instant;

use crate::net::{self, Address};

/// Builds a minimal TLS 1.2 ClientHello, for probing whether a server speaks TLS. Every TLS server answers it with a handshake
/// message or an alert.
fn client_hello() -> Vec<u8> {
    let mut hello = vec![0x16, 3, 1, 0, 51, 1, 0, 0, 47, 3, 3];
    hello.extend([0x5a; 32]);
    // No session; four suites for RSA and ECDSA; no compression.
    hello.extend([0, 0, 8, 0xc0, 0x2f, 0xc0, 0x2b, 0, 0x9c, 0, 0x2f, 1, 0]);
    hello
}

/// Returns true if the node at `address` speaks TLS.
pub fn expects_tls(address: &Address, deadline: Instant) -> bool {
    let Ok(mut stream) = net::dial(address, deadline) else {
        return false;
    };
    let left = deadline.saturating_duration_since(Instant::now());
    let mut answer = [0; 2];
    !left.is_zero()
        && stream.set_read_timeout(Some(left)).is_ok()
        && stream.write_all(&client_hello()).is_ok()
        && stream.read_exact(&mut answer).is_ok()
        && matches!(answer, [0x15 | 0x16, 3])
}
