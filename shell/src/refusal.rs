//! Detects a cluster that refuses this program's certificate, or its lack of one, without waiting for a leader.

use crate::library::{Client, Failure, Result};

const TIMEOUT_MS: u32 = 1000;

/// Returns the addresses, unless members refuse the connection because of a certificate and none accepts it. The library keeps
/// trying in that case, because certificates may be replaced while an application runs;
/// here a retry would not help.
pub(crate) fn check_certificate(addresses: String) -> Result<String> {
    let client = Client::new(&addresses, TIMEOUT_MS)?;
    if !client.leader().is_err_and(|failure| is_about_certificate(&failure)) {
        return Ok(addresses);
    }
    let mut refusal = None;
    for address in addresses.split(',').map(str::trim) {
        match client.describe(address) {
            Ok(_) => return Ok(addresses),
            Err(failure) if is_about_certificate(&failure) => refusal = refusal.or(Some((address, failure))),
            Err(_) => {}
        }
    }
    let Some((address, failure)) = refusal else {
        return Ok(addresses);
    };
    Err(Failure::new(format!(
        "no connection to {address}: {failure}. What to do: name a certificate of this cluster with --cert, --key and --ca"
    )))
}

/// The library has no error code for this.
fn is_about_certificate(failure: &Failure) -> bool {
    failure.message.contains("certificate") || failure.message.contains("expects TLS")
}
