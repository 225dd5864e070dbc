//! Creates certificates for tests.

#![allow(clippy::unwrap_used, clippy::new_without_default)]

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair, date_time_ymd,
};

/// A certificate authority for tests.
pub struct Authority(CertifiedIssuer<'static, KeyPair>);

/// PEM texts of a certificate and its key.
#[derive(Clone)]
pub struct Pair {
    pub certificate: String,
    pub key: String,
}

/// A certificate's validity period as (first year, expiry year). Each bound is the start of its year.
pub type Years = (i32, i32);
pub const USUAL: Years = (2020, 2090);

fn params(names: &[&str], (from, to): Years) -> CertificateParams {
    let names: Vec<String> = names.iter().map(ToString::to_string).collect();
    let mut params = CertificateParams::new(names).unwrap();
    params.not_before = date_time_ymd(from, 1, 1);
    params.not_after = date_time_ymd(to, 1, 1);
    params
}

impl Authority {
    pub fn new() -> Self {
        let mut params = params(&[], USUAL);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    pub fn pem(&self) -> String {
        self.0.pem()
    }

    pub fn sign(&self, names: &[&str]) -> Pair {
        self.sign_for(names, USUAL, &[])
    }

    pub fn sign_for(&self, names: &[&str], years: Years, uses: &[ExtendedKeyUsagePurpose]) -> Pair {
        let (mut params, key) = (params(names, years), KeyPair::generate().unwrap());
        params.extended_key_usages = uses.to_vec();
        Pair {
            certificate: params.signed_by(&key, &self.0).unwrap().pem(),
            key: key.serialize_pem(),
        }
    }
}

impl Pair {
    /// Creates a self-signed CA certificate that every member presents as its own, as in go-dqlite's documented setup.
    pub fn own_authority(names: &[&str], years: Years) -> Self {
        let (mut params, key) = (params(names, years), KeyPair::generate().unwrap());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self {
            certificate: params.self_signed(&key).unwrap().pem(),
            key: key.serialize_pem(),
        }
    }
}
