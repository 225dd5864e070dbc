//! Decides where `--http` listens.

use std::net::{SocketAddr, ToSocketAddrs};

pub struct HttpPlaces {
    pub pages: String,
    /// Other hosts get only /active at `pages`, because the rest has no authentication.
    pub(super) is_local: bool,
    /// A second address, which has only /active.
    pub balancer: Option<String>,
}

impl HttpPlaces {
    /// `http` is an address, or a port on loopback. If a load balancer asks, `node` has the node's address and listening address.
    pub fn new(http: &str, node: Option<(&str, &str)>) -> Self {
        let Ok(port) = http.parse::<u16>() else {
            return Self {
                pages: http.to_owned(),
                is_local: false,
                balancer: None,
            };
        };
        let reached = node.map(|(address, bind)| reached_at(address, bind));
        let host = reached.and_then(|it| it.rsplit_once(':')).map(|(host, _)| host);
        let (pages, balancer) = match host.filter(|host| !["127.0.0.1", "localhost"].contains(host)) {
            // No second socket can have the port beside one for every interface.
            Some(every @ ("0.0.0.0" | "[::]")) => (every, None),
            host => ("127.0.0.1", host),
        };
        Self {
            pages: format!("{pages}:{port}"),
            is_local: true,
            balancer: balancer.map(|host| format!("{host}:{port}")),
        }
    }
}

/// Returns whichever of a node's `address` and `bind` other hosts can reach.
pub(super) fn reached_at<'a>(address: &'a str, bind: &'a str) -> &'a str {
    if is_name_of_loopback(address) { bind } else { address }
}

/// Debian resolves a host's own name to 127.0.1.1, while the other hosts know its real address.
fn is_name_of_loopback(address: &str) -> bool {
    address.parse::<SocketAddr>().is_err()
        && !address.starts_with("localhost:")
        && address
            .to_socket_addrs()
            .is_ok_and(|mut all| all.all(|it| it.ip().is_loopback()))
}
