//! Names the algorithms of certificates for error messages.

use der::asn1::{AnyRef, BitStringRef, ObjectIdentifier, UintRef};

use crate::certificate::{elements, first_sequence};

/// The list of supported algorithms, appended to error messages about an unsupported one.
pub const SUPPORTED: &str =
    "supported are ECDSA on P-256 or P-384, Ed25519, and RSA with 2048 to 8192 bits, with SHA-256 or SHA-384";

const RSA: &str = "1.2.840.113549.1.1.1";
const ECDSA: &str = "1.2.840.10045.2.1";

const NAMES: &[(&str, &str)] = &[
    (RSA, "RSA"),
    ("1.2.840.113549.1.1.4", "RSA with MD5"),
    ("1.2.840.113549.1.1.5", "RSA with SHA-1"),
    ("1.2.840.113549.1.1.10", "RSA-PSS"),
    ("1.2.840.113549.1.1.11", "RSA with SHA-256"),
    ("1.2.840.113549.1.1.12", "RSA with SHA-384"),
    ("1.2.840.113549.1.1.13", "RSA with SHA-512"),
    ("1.2.840.113549.1.1.14", "RSA with SHA-224"),
    ("1.2.840.10040.4.1", "DSA"),
    ("1.2.840.10040.4.3", "DSA with SHA-1"),
    ("2.16.840.1.101.3.4.3.2", "DSA with SHA-256"),
    (ECDSA, "ECDSA"),
    ("1.2.840.10045.4.1", "ECDSA with SHA-1"),
    ("1.2.840.10045.4.3.1", "ECDSA with SHA-224"),
    ("1.2.840.10045.4.3.2", "ECDSA with SHA-256"),
    ("1.2.840.10045.4.3.3", "ECDSA with SHA-384"),
    ("1.2.840.10045.4.3.4", "ECDSA with SHA-512"),
    ("1.2.840.10045.3.1.7", "P-256"),
    ("1.3.132.0.10", "secp256k1"),
    ("1.3.132.0.33", "P-224"),
    ("1.3.132.0.34", "P-384"),
    ("1.3.132.0.35", "P-521"),
    ("1.3.36.3.3.2.8.1.1.7", "brainpoolP256r1"),
    ("1.3.36.3.3.2.8.1.1.11", "brainpoolP384r1"),
    ("1.3.101.112", "Ed25519"),
    ("1.3.101.113", "Ed448"),
    ("2.16.840.1.101.3.4.3.17", "ML-DSA-44"),
    ("2.16.840.1.101.3.4.3.18", "ML-DSA-65"),
    ("2.16.840.1.101.3.4.3.19", "ML-DSA-87"),
];

/// Returns an algorithm's name, such as "ECDSA on P-521", or its dotted OID if it is unknown. `identifier` is the DER content of
/// an AlgorithmIdentifier.
pub fn name(identifier: &[u8]) -> String {
    let mut parts = elements(identifier);
    let Some(algorithm) = parts.next().and_then(dotted) else {
        return "an unknown algorithm".to_owned();
    };
    match parts.next().and_then(dotted) {
        Some(curve) if algorithm == ECDSA => format!("ECDSA on {}", known(curve)),
        _ => known(algorithm),
    }
}

/// Returns the name of a public key's algorithm, with the key size for RSA. `info` is the DER content of a SubjectPublicKeyInfo.
pub fn key_name(info: &[u8]) -> String {
    let algorithm = name(first_sequence(info).unwrap_or_default());
    match rsa_bits(info) {
        Some(bits) => format!("{algorithm} with {bits} bits"),
        None => algorithm,
    }
}

/// Returns true if this library can verify signatures with the public key `info`. `info` is the DER content of a
/// SubjectPublicKeyInfo.
pub fn is_supported_key(info: &[u8]) -> bool {
    match rsa_bits(info) {
        Some(bits) => (2048..=8192).contains(&bits),
        None => ["ECDSA on P-256", "ECDSA on P-384", "Ed25519"].contains(&key_name(info).as_str()),
    }
}

/// Returns the size of an RSA key in bits, or None for other key types.
pub fn rsa_bits(info: &[u8]) -> Option<usize> {
    if dotted(elements(first_sequence(info)?).next()?)? != RSA {
        return None;
    }
    let key: BitStringRef<'_> = elements(info).nth(1)?.decode_as().ok()?;
    let modulus: UintRef<'_> = elements(first_sequence(key.raw_bytes())?).next()?.decode_as().ok()?;
    let modulus = modulus.as_bytes();
    Some(modulus.len() * 8 - modulus.first()?.leading_zeros() as usize)
}

fn known(identifier: String) -> String {
    let found = NAMES.iter().find(|(number, _)| *number == identifier);
    found.map_or(identifier, |(_, name)| (*name).to_owned())
}

/// Formats an object identifier in dotted notation. The result is short even for untrusted input, because the decoder rejects
/// overlong identifiers.
fn dotted(element: AnyRef<'_>) -> Option<String> {
    Some(element.decode_as::<ObjectIdentifier>().ok()?.to_string())
}
