//! Tests reading certificates.

use dqlitepy_certificates::{Authority, Pair};
use proptest::prelude::*;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::*;

fn der(pair: &Pair) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(pair.certificate.as_bytes()).unwrap()
}

#[test]
fn names_and_dates_are_those_of_the_certificate() {
    let pair = Authority::new().sign_for(&["10.0.0.1", "db1", "::1", "*.example.org"], (1999, 2051), &[]);
    let facts = Facts::read(&der(&pair)).unwrap();
    assert_eq!(facts.names, ["db1", "*.example.org", "10.0.0.1", "::1"]);
    assert_eq!(facts.first_dns_name(), Some("db1"));
    assert_eq!(facts.not_before.to_string(), "1999-01-01 00:00 UTC");
    assert_eq!(facts.not_after.to_string(), "2051-01-01 00:00 UTC");
}

/// Years before 1970 are parsed, because Go writes the year 1 for an unset date.
#[test]
fn years_before_1970_are_read() {
    for (year, text) in [(1, "0001-01-01 00:00 UTC"), (1950, "1950-01-01 00:00 UTC")] {
        let facts = Facts::read(&der(&Pair::own_authority(&["db1"], (year, 9999)))).unwrap();
        assert_eq!(facts.not_before.to_string(), text);
        assert_eq!(facts.not_after, Moment(253_370_764_800));
    }
}

proptest! {
    #![proptest_config(dqlitepy_random::properties())]

    #[test]
    fn any_bytes_are_read_without_a_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let _ = Facts::read(&bytes);
    }

    #[test]
    fn a_damaged_certificate_is_read_without_a_panic(at in 0_usize..400, byte in any::<u8>()) {
        static PAIR: std::sync::LazyLock<Pair> = std::sync::LazyLock::new(|| Authority::new().sign(&["db1", "10.0.0.1"]));
        let mut bytes = der(&PAIR).to_vec();
        let at = at % bytes.len();
        bytes[at] = byte;
        let _ = Facts::read(&bytes);
    }
}
