//! Tells from members' addresses which of them share a host.

use std::net::IpAddr;

/// Returns the IP address or the name in "HOST:PORT". Returns "" for all addresses on loopback, and for Unix sockets. Names are
/// not resolved, so two names of one host count as two hosts.
pub fn host(address: &str) -> &str {
    let (host, _) = address.rsplit_once(':').unwrap_or_default();
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    let is_local = host == "localhost" || host.starts_with('@') || ip.is_ok_and(|it| it.to_canonical().is_loopback());
    if is_local { "" } else { host }
}
