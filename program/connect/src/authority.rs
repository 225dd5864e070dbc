//! Certificate authorities, one for each kind of owner, and the certificates that they sign.

use std::path::{Path, PathBuf};

use dqlitepy_base::failure::{Failure, Result};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use time::{Duration, OffsetDateTime};

/// The files of a node's or a client's own certificate.
pub const CERTIFICATE: &str = "cluster.crt";
pub const KEY: &str = "cluster.key";

/// Certificates are valid from this long ago, because the hosts' clocks may differ.
const LEEWAY: Duration = Duration::hours(1);
/// With this organizational unit the library uses TLS also for a node on loopback, whose Unix socket would give all rights.
const RESTRICTED: &str = "dqlitepy restricted client";

/// A kind of certificate. Each has an authority of its own, so a node that does not know a kind refuses it.
#[derive(PartialEq)]
pub struct Kind {
    /// The name of the authority's files, without their endings.
    pub authority: &'static str,
    /// The file in a node's data directory that holds the authority's certificate. The members' is in `CERTIFICATE`.
    pub pool: Option<&'static str>,
    pub owner: &'static str,
}

pub const MEMBER: Kind = Kind {
    authority: "ca",
    pool: None,
    owner: "member",
};
pub const CLIENT: Kind = Kind {
    authority: "clients-ca",
    pool: Some("clients.crt"),
    owner: "client",
};
pub const ADMINISTRATOR: Kind = Kind {
    authority: "admins-ca",
    pool: Some("admins.crt"),
    owner: "administrator",
};
pub const READER: Kind = Kind {
    authority: "readers-ca",
    pool: Some("readers.crt"),
    owner: "reader",
};

impl Kind {
    /// The path of one of its authority's files.
    pub fn file(&self, dir: &Path, ending: &str) -> PathBuf {
        dir.join(format!("{}.{ending}", self.authority))
    }

    /// The organizational unit of its certificates.
    pub fn unit(&self) -> Option<String> {
        (*self == ADMINISTRATOR || *self == READER).then(|| format!("{RESTRICTED}: {}", self.owner))
    }
}

pub struct Authority {
    /// Its own certificate, as PEM.
    pub certificate: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Without `days` it does not expire.
    pub fn new(title: &str, key: KeyPair, days: Option<u32>) -> Result<Self> {
        let mut params = params(&[], title, days)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(Self {
            certificate: params.self_signed(&key).map_err(certificate_failed)?.pem(),
            issuer: Issuer::new(params, key),
        })
    }

    pub fn from_pem(certificate: String, key: &str) -> Result<Self> {
        let key = KeyPair::from_pem(key).map_err(certificate_failed)?;
        let issuer = Issuer::from_ca_cert_pem(&certificate, key).map_err(certificate_failed)?;
        Ok(Self { certificate, issuer })
    }

    /// Returns its key as PKCS #8, for signing tokens.
    pub fn private_key(&self) -> &[u8] {
        self.issuer.key().serialized_der()
    }

    /// Returns a certificate for `key`, as PEM. Without `days` it does not expire.
    pub fn sign(&self, kind: &Kind, title: &str, names: &[String], key: &KeyPair, days: Option<u32>) -> Result<String> {
        let mut params = params(names, title, days)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        let serves = (*kind == MEMBER).then_some(ExtendedKeyUsagePurpose::ServerAuth);
        params.extended_key_usages = serves
            .into_iter()
            .chain([ExtendedKeyUsagePurpose::ClientAuth])
            .collect();
        if let Some(unit) = kind.unit() {
            params.distinguished_name.push(DnType::OrganizationalUnitName, unit);
        }
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(key, &self.issuer).map_err(certificate_failed)?.pem())
    }
}

fn params(names: &[String], title: &str, days: Option<u32>) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(names).map_err(certificate_failed)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, title);
    let now = OffsetDateTime::now_utc();
    (params.not_before, params.not_after) = match days {
        Some(days) => (now - LEEWAY, now + Duration::days(days.into())),
        None => (OffsetDateTime::UNIX_EPOCH, rcgen::date_time_ymd(9999, 1, 1)),
    };
    Ok(params)
}

pub fn certificate_failed(error: rcgen::Error) -> Failure {
    Failure::new(format!("creating a certificate: {error}"))
}
