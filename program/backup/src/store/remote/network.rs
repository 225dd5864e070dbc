//! Reads the settings for proxies and trusted certificates, and keeps the connections to a service.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dqlitepy_base::failure::{Failure, Result};
use ureq::http::Uri;
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{ConnectProxyConnector, Connector, TcpConnector};
use ureq::{Agent, Proxy};

use super::trust::BundleConnector;
use super::variables::variable;
use crate::store::interface::PARALLEL;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const SILENCE_TIMEOUT: Duration = Duration::from_secs(20);
/// These end an answer that trickles in. A download then continues where it was.
const HEAD_TIMEOUT: Duration = Duration::from_secs(60);
const BODY_TIMEOUT: Duration = Duration::from_secs(600);
/// This lets a part of 16 MiB through at 5 KiB/s.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(3600);
/// Where Linux distributions keep the certificate authorities that the host trusts.
const SYSTEM_BUNDLES: &[&str] = &[
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// The addresses of services that issue the keys of this very machine, in the form of NO_PROXY.
const METADATA_SERVICES: [&str; 3] = ["169.254.0.0/16", "fd00:ec2::/32", "metadata.google.internal"];

/// Checks the URL in a setting, and returns it without a final slash. The message omits it, as it may hold a password.
pub(super) fn endpoint(setting: &str, url: &str) -> Result<String> {
    let is_valid = url.parse::<Uri>().is_ok_and(|uri| {
        let has_host = uri.host().is_some_and(|host| !host.is_empty());
        matches!(uri.scheme_str(), Some("http" | "https")) && has_host && !url.contains(['@', '?', '#'])
    });
    // The crate parses it again, with stricter rules, and panics if that fails.
    if !is_valid || url::Url::parse(url).is_err() {
        return Err(Failure::new(format!(
            "{setting} does not have the form https://HOST:PORT"
        )));
    }
    Ok(url.trim_end_matches('/').to_owned())
}

pub(super) fn is_metadata_service(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default();
    METADATA_SERVICES.iter().any(|entry| covers(entry, host, 0))
}

/// The connection pools: one without a proxy, and one for each scheme's proxy.
pub struct Network {
    direct: Agent,
    http_proxy: Option<Agent>,
    https_proxy: Option<Agent>,
    no_proxy: String,
}

impl Network {
    /// `bundle` is a PEM file with the certificate authorities to trust in place of the host's.
    pub fn new(bundle: Option<String>) -> Result<Self> {
        #[allow(
            deprecated,
            reason = "ring lacks post-quantum key exchanges, but needs no second crypto library"
        )]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let tls = match bundle.or_else(|| variable(&["SSL_CERT_FILE"])) {
            Some(path) => {
                let connector = BundleConnector::new(&read_bundle(Path::new(&path))?, &provider);
                Trust::Bundle(connector.ok_or_else(|| Failure::new(format!("{path} holds no usable certificate")))?)
            }
            None => {
                let system = SYSTEM_BUNDLES.iter().find_map(|path| read_bundle(Path::new(path)).ok());
                let roots = system.map_or(RootCerts::WebPki, |found| RootCerts::new_with_certs(&found));
                Trust::Host(
                    TlsConfig::builder()
                        .unversioned_rustls_crypto_provider(provider)
                        .root_certs(roots)
                        .build(),
                )
            }
        };
        let proxied = |names: [&str; 2]| {
            let Some(url) = variable(&names).or_else(|| variable(&["all_proxy", "ALL_PROXY"])) else {
                return Ok(None);
            };
            let invalid = || {
                Failure::new(format!(
                    "{} or ALL_PROXY does not have the form http://HOST:PORT",
                    names[1]
                ))
            };
            Ok::<_, Failure>(Some(agent(&tls, Some(Proxy::new(url.trim()).map_err(|_| invalid())?))))
        };
        Ok(Self {
            direct: agent(&tls, None),
            http_proxy: proxied(["http_proxy", "HTTP_PROXY"])?,
            https_proxy: proxied(["https_proxy", "HTTPS_PROXY"])?,
            no_proxy: variable(&["no_proxy", "NO_PROXY"]).unwrap_or_default(),
        })
    }

    pub fn agent_for(&self, uri: &Uri) -> &Agent {
        let (proxy, default_port) = match uri.scheme_str() {
            Some("https") => (&self.https_proxy, 443),
            _ => (&self.http_proxy, 80),
        };
        let (host, port) = (uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(default_port));
        let is_exempt = || self.no_proxy.split([',', ' ']).any(|entry| covers(entry, host, port));
        // Through a proxy, a metadata service would issue the keys of the proxy's machine.
        proxy
            .as_ref()
            .filter(|_| !is_exempt() && !is_metadata_service(uri))
            .unwrap_or(&self.direct)
    }
}

enum Trust {
    Bundle(BundleConnector),
    /// The host's authorities, or else the built-in list from Mozilla.
    Host(TlsConfig),
}

fn agent(trust: &Trust, proxy: Option<Proxy>) -> Agent {
    let config = Agent::config_builder()
        .proxy(proxy)
        .http_status_as_error(false)
        .max_redirects(0)
        .max_idle_connections_per_host(PARALLEL)
        .timeout_resolve(Some(CONNECT_TIMEOUT))
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .timeout_send_body(Some(UPLOAD_TIMEOUT))
        .timeout_recv_response(Some(HEAD_TIMEOUT))
        .timeout_recv_body(Some(BODY_TIMEOUT))
        .timeout_per_read(Some(SILENCE_TIMEOUT))
        .timeout_per_write(Some(SILENCE_TIMEOUT));
    match trust {
        Trust::Host(tls) => config.tls_config(tls.clone()).build().into(),
        Trust::Bundle(tls) => {
            let plain = ().chain(ConnectProxyConnector::default()).chain(TcpConnector::default());
            Agent::with_parts(config.build(), plain.chain(tls.clone()), DefaultResolver::default())
        }
    }
}

fn read_bundle(path: &Path) -> Result<Vec<Certificate<'static>>> {
    let failed = |reason: &str| Failure::new(format!("the certificate authorities in {}: {reason}", path.display()));
    let pem = fs::read(path).map_err(|error| failed(&error.to_string()))?;
    let certificates = ureq::tls::parse_pem(&pem).filter_map(|item| match item {
        Ok(PemItem::Certificate(certificate)) => Some(certificate),
        _ => None,
    });
    match certificates.collect::<Vec<_>>() {
        none if none.is_empty() => Err(failed("the file holds no certificate")),
        certificates => Ok(certificates),
    }
}

/// Whether an entry of NO_PROXY covers a host. An entry is `*`, a network, or an address or domain with an optional port.
fn covers(entry: &str, host: &str, port: u16) -> bool {
    let address = |text: &str| text.trim_matches(['[', ']']).parse::<IpAddr>().ok();
    let (entry, host) = (entry.trim().to_ascii_lowercase(), host.to_ascii_lowercase());
    if let Some((network, bits)) = entry.split_once('/') {
        let (network, host, width) = match (address(network), address(&host)) {
            (Some(IpAddr::V4(network)), Some(IpAddr::V4(host))) => {
                (network.to_bits().into(), host.to_bits().into(), 32)
            }
            (Some(IpAddr::V6(network)), Some(IpAddr::V6(host))) => (network.to_bits(), host.to_bits(), 128_u32),
            _ => return false,
        };
        let host_bits = bits.parse().ok().and_then(|bits| width.checked_sub(bits));
        return host_bits.is_some_and(|bits| u128::checked_shr(network ^ host, bits).unwrap_or(0) == 0);
    }
    let name = match entry.strip_suffix(&format!(":{port}")) {
        Some(name) if address(&entry).is_none() => name,
        _ => &entry,
    };
    // "10.*" covers every host that begins with "10.".
    if let Some(beginning) = name.strip_suffix('*') {
        return host.starts_with(beginning);
    }
    if address(&host).is_some() {
        return address(name) == address(&host);
    }
    let domain = name.trim_start_matches(['*', '.']);
    !domain.is_empty() && (host == domain || host.ends_with(&format!(".{domain}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_covers_domains_addresses_and_networks() {
        for (entry, host, expected) in [
            ("*", "s3.example", true),
            ("", "s3.example", false),
            ("Example", "s3.example", true),
            (".example", "example", true),
            ("*.example", "s3.example", true),
            ("ample", "s3.example", false),
            ("example:9000", "s3.example", true),
            ("example:9001", "s3.example", false),
            ("10.0.0.0/8", "10.1.2.3", true),
            ("10.0.0.0/16", "10.1.2.3", false),
            ("10.0.0.0/33", "10.0.0.0", false),
            ("10.*", "10.1.2.3", true),
            ("2.3", "10.1.2.3", false),
            ("::1", "[::1]", true),
            ("[::1]:9000", "[::1]", true),
            ("::/0", "[fd00::1]", true),
        ] {
            assert_eq!(covers(entry, host, 9000), expected, "{entry} {host}");
        }
    }
}
