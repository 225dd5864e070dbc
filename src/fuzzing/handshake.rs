//! Fuzzes the handshake. Arbitrary input must cause little output, and must end in a refusal or a wait for more input.

use std::sync::{Arc, LazyLock};

use crate::tls::{Session, Settings, Tls};

/// A certificate and its key, used only for fuzzing.
const IDENTITY: &str = include_str!("fuzz.pem");

/// The maximum number of bytes that may be sent to a peer that never authenticates. This covers the TLS hello, the certificate
/// and alerts.
const MOST: usize = 16 << 10;

static SIDE: LazyLock<Option<Arc<Tls>>> = LazyLock::new(|| {
    let settings = Settings {
        certificate: IDENTITY.to_owned(),
        key: IDENTITY.to_owned().into(),
        ..Settings::default()
    };
    Tls::new(&settings).ok()
});

/// Fuzzes a handshake. The first byte of `data` selects the side under test (server or client) and a chunk size. That side then
/// receives the rest of `data` in chunks of that size.
pub(crate) fn handshake(data: &[u8]) {
    let (Some(tls), Some((first, bytes))) = (&*SIDE, data.split_first()) else {
        return;
    };
    let session = if first & 1 == 0 { tls.accept() } else { tls.dial("fuzz") };
    let Ok(mut session) = session else { return };
    let mut said = session.take_outgoing().len();
    for piece in bytes.chunks(usize::from(first >> 1) + 1) {
        let taken = session.receive(piece);
        said += session.take_outgoing().len();
        check(&mut session, said);
        if taken.is_err() {
            return;
        }
    }
}

fn check(session: &mut Session, said: usize) {
    assert!(session.is_handshaking(), "nobody has proven anything");
    assert!(!session.has_data() && session.read(&mut [0; 8]) == 0);
    assert!(said <= MOST, "{said} bytes were sent");
}
