//! Certificate authorities, one for each kind of owner, and the certificates that they sign.

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use time::{Duration, OffsetDateTime};

use crate::failure::{Failure, Result};

/// The files of a node's or a client's own certificate.
pub(crate) const CERTIFICATE: &str = "cluster.crt";
pub(crate) const KEY: &str = "cluster.key";

/// Certificates are valid from this long ago, because the hosts' clocks may differ.
const LEEWAY: Duration = Duration::hours(1);
/// With this organizational unit the library uses TLS also for a node on loopback, whose Unix socket would give all rights.
const RESTRICTED: &str = "dqlitepy restricted client";

/// A kind of certificate. Each has an authority of its own, so a node that does not know a kind refuses it.
#[derive(PartialEq)]
pub(crate) struct Kind {
    /// The name of the authority's files, without their endings.
    pub(crate) authority: &'static str,
    /// The file in a node's data directory that holds the authority's certificate. The members' is in `CERTIFICATE`.
    pub(crate) pool: Option<&'static str>,
    pub(crate) owner: &'static str,
}

pub(crate) const MEMBER: Kind = Kind {
    authority: "ca",
    pool: None,
    owner: "member",
};
pub(crate) const CLIENT: Kind = Kind {
    authority: "clients-ca",
    pool: Some("clients.crt"),
    owner: "client",
};
pub(crate) const ADMINISTRATOR: Kind = Kind {
    authority: "admins-ca",
    pool: Some("admins.crt"),
    owner: "administrator",
};
pub(crate) const READER: Kind = Kind {
    authority: "readers-ca",
    pool: Some("readers.crt"),
    owner: "reader",
};

impl Kind {
    /// The organizational unit of its certificates.
    pub(crate) fn unit(&self) -> Option<String> {
        (*self == ADMINISTRATOR || *self == READER).then(|| format!("{RESTRICTED}: {}", self.owner))
    }
}

pub(crate) struct Authority {
    /// Its own certificate, as PEM.
    pub(crate) certificate: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Without `days` it does not expire.
    pub(crate) fn new(title: &str, key: KeyPair, days: Option<u32>) -> Result<Self> {
        let mut params = params(&[], title, days)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(Self {
            certificate: params.self_signed(&key)?.pem(),
            issuer: Issuer::new(params, key),
        })
    }

    pub(crate) fn from_pem(certificate: String, key: &str) -> Result<Self> {
        let issuer = Issuer::from_ca_cert_pem(&certificate, KeyPair::from_pem(key)?)?;
        Ok(Self { certificate, issuer })
    }

    /// Returns a certificate for `key`, as PEM. Without `days` it does not expire.
    pub(crate) fn sign(
        &self,
        kind: &Kind,
        title: &str,
        names: &[String],
        key: &KeyPair,
        days: Option<u32>,
    ) -> Result<String> {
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
        Ok(params.signed_by(key, &self.issuer)?.pem())
    }
}

fn params(names: &[String], title: &str, days: Option<u32>) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, title);
    let now = OffsetDateTime::now_utc();
    (params.not_before, params.not_after) = match days {
        Some(days) => (now - LEEWAY, now + Duration::days(days.into())),
        None => (OffsetDateTime::UNIX_EPOCH, rcgen::date_time_ymd(9999, 1, 1)),
    };
    Ok(params)
}

impl From<rcgen::Error> for Failure {
    fn from(error: rcgen::Error) -> Self {
        Self::new(format!("creating a certificate: {error}"))
    }
}
