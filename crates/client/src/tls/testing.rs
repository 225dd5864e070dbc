//! Makes settings from the certificates of tests.

pub(crate) use dqlitepy_certificates::{Authority, Pair, USUAL};

use crate::tls::Settings;

/// Returns the settings of a member with a new certificate for these names.
pub(crate) fn member_of(authority: &Authority, names: &[&str]) -> Settings {
    trusting(authority, &authority.sign(names))
}

pub(crate) fn trusting(authority: &Authority, pair: &Pair) -> Settings {
    Settings {
        pool: Some(authority.pem()),
        ..presenting(pair)
    }
}

pub(crate) fn presenting(pair: &Pair) -> Settings {
    Settings {
        certificate: pair.certificate.clone(),
        key: pair.key.clone().into(),
        ..Settings::default()
    }
}
