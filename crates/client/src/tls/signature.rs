//! Signs a statement with a member's key, so that other members can check it after the signer has changed its certificate.

use dqlitepy_trust::certificate::{Facts, elements};
use dqlitepy_trust::encoding::{decode_base64, encode_base64};
use dqlitepy_trust::{Rights, Usage};
use rustls::pki_types::{CertificateDer, UnixTime};

use super::loaded::Loaded;

/// Returns the certificate and its key's signature, as two words of base64.
pub(super) fn sign(loaded: &Loaded, statement: &str) -> Option<String> {
    let (pair, algorithms) = (
        &loaded.identity.pair,
        loaded.client.crypto_provider().signature_verification_algorithms,
    );
    let signer = pair.key.choose_scheme(&algorithms.supported_schemes())?;
    let signature = signer.sign(statement.as_bytes()).ok()?;
    Some(format!(
        "{} {}",
        encode_base64(pair.cert.first()?),
        encode_base64(&signature)
    ))
}

/// Returns the rights that the signer's certificate has now, or None if `proof` is no trusted signature of the statement.
pub(super) fn signers_rights(loaded: &Loaded, statement: &str, proof: &str) -> Option<Rights> {
    let (certificate, signature) = proof.split_once(' ')?;
    let (certificate, signature) = (
        CertificateDer::from(decode_base64(certificate)?),
        decode_base64(signature)?,
    );
    // A proof has no room for a chain, so our own intermediate certificates stand in.
    let chain = loaded.identity.pair.cert.get(1..)?;
    let rights = loaded
        .pools
        .rights(&certificate, chain, UnixTime::now(), Usage::Node)
        .ok()?;
    let facts = Facts::read(&certificate)?;
    let mut fields = elements(&facts.key);
    // The key is a bit string, which begins with its number of unused bits.
    let (kind, key) = (fields.next()?.value(), fields.next()?.value().strip_prefix(&[0])?);
    let algorithms = loaded
        .client
        .crypto_provider()
        .signature_verification_algorithms
        .all
        .iter();
    algorithms
        .filter(|it| *it.public_key_alg_id() == *kind)
        .any(|it| it.verify_signature(key, statement.as_bytes(), &signature).is_ok())
        .then_some(rights)
}
