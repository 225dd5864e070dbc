//! Finds the certificates and keys in the content of a file or a setting, without I/O.
//!
//! Like OpenSSL, the parser accepts DER, and PEM with any text around its blocks. It also accepts PEM as it often appears in
//! environment variables: quoted, with spaces or `\n` as line ends, or base64-encoded as a whole.

use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{Engine, alphabet};
use der::asn1::AnyRef;
use der::{Encode, Tag, TagNumber, Tagged};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::certificate::{elements, first_sequence};

/// An error message about an unusable certificate or key. It is static, so it cannot leak key material.
pub type Problem = &'static str;

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";
/// Writes padding, and also reads text that has lost it.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

const DAMAGED: Problem = "a block of PEM in it is damaged or cut off";
const ENCRYPTED: Problem = "it is encrypted; write it without a passphrase (openssl pkey -in KEY -out NEW)";
const PKCS12: Problem = "it is a PKCS #12 archive; convert it to PEM (openssl pkcs12 -in FILE -noenc -out NEW)";

/// Returns true if `text` is the content of a certificate or key file, and not a path.
pub fn is_content(text: &str) -> bool {
    let is_file = |bytes: Vec<u8>| is_der(&bytes) || String::from_utf8_lossy(&bytes).contains(BEGIN);
    text.contains(BEGIN) || decode_base64(text).is_some_and(is_file)
}

/// Parses all certificates in `content`. Fails if there are none.
pub fn certificates(content: &[u8]) -> Result<Vec<CertificateDer<'static>>, Problem> {
    let mut found = Vec::new();
    for bytes in blocks(content, |label| {
        ["CERTIFICATE", "X509 CERTIFICATE", "TRUSTED CERTIFICATE"].contains(&label)
    })? {
        // OpenSSL's trust settings follow a TRUSTED CERTIFICATE. They are not part of the certificate.
        let first = elements(&bytes).next().and_then(to_der);
        found.push(first.unwrap_or(bytes).into());
    }
    if found.is_empty() {
        return Err("it holds no certificate");
    }
    Ok(found)
}

/// Returns the first private key in `content`. `public_key` is the DER content of the matching certificate's
/// SubjectPublicKeyInfo.
pub fn private_key(content: &[u8], public_key: &[u8]) -> Result<PrivateKeyDer<'static>, Problem> {
    const NONE: Problem = "it holds no private key";
    let keys = blocks(content, |label| label.ends_with("PRIVATE KEY"))?;
    let key = keys.into_iter().next().ok_or(NONE)?;
    if field_tags(&key).starts_with(&[Tag::Sequence, Tag::OctetString]) {
        return Err(ENCRYPTED);
    }
    PrivateKeyDer::try_from(with_public_key(&key, public_key).unwrap_or(key)).map_err(|_| NONE)
}

/// Decodes the PEM blocks whose label satisfies `is_wanted`. If `content` is DER, which has no labels, returns all of its
/// top-level elements.
fn blocks(content: &[u8], is_wanted: impl Fn(&str) -> bool) -> Result<Vec<Vec<u8>>, Problem> {
    let decoded = str::from_utf8(content).ok().and_then(decode_base64);
    let content = decoded.as_deref().unwrap_or(content);
    let text = String::from_utf8_lossy(content);
    if !text.contains(BEGIN) && is_der(content) {
        if is_pkcs12(content) {
            return Err(PKCS12);
        }
        return Ok(elements(content).filter_map(to_der).collect());
    }
    let mut found = Vec::new();
    for (at, _) in text.match_indices(BEGIN) {
        let Some((label, rest)) = text[at + BEGIN.len()..].split_once(DASHES) else {
            return Err(DAMAGED);
        };
        if !is_wanted(label) || is_commented_out(&text[..at]) {
            continue;
        }
        let (body, _) = rest.split_once("-----END ").ok_or(DAMAGED)?;
        if label.starts_with("ENCRYPTED") || body.contains("Proc-Type:") {
            return Err(ENCRYPTED);
        }
        found.push(decode_base64(body).ok_or(DAMAGED)?);
    }
    Ok(found)
}

/// Returns true if a PEM block is commented out. `before` is all text before the block's `-----BEGIN`. A block is commented out
/// if:
///
/// * the block's line starts with `#`, or
/// * the block is not on the first line, and its line starts with text other than quotes or the end of another block.
///
/// Such blocks must be ignored, because OpenSSL ignores them and an operator may rely on that to disable a certificate.
fn is_commented_out(before: &str) -> bool {
    let (has_lines, line) = before
        .rsplit_once('\n')
        .map_or((false, before), |(_, line)| (true, line));
    let line = line.trim_start_matches(['\u{feff}', '"', '\'']);
    let follows_block = line.trim_end().ends_with(DASHES) || line.ends_with("\\n");
    line.starts_with('#') || (has_lines && !line.is_empty() && !follows_block)
}

/// Decodes base64 that may have quotes around it, and spaces or escaped line ends in it.
pub fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let text = text.trim().trim_matches(['"', '\'']);
    let text = text.replace("\\r", "").replace("\\n", "");
    BASE64.decode(text.split_whitespace().collect::<String>()).ok()
}

pub fn encode_base64(bytes: &[u8]) -> String {
    BASE64.encode(bytes)
}

fn to_der(element: AnyRef<'_>) -> Option<Vec<u8>> {
    let mut der = vec![0; usize::try_from(element.encoded_len().ok()?).ok()?];
    element.encode_to_slice(&mut der).ok()?;
    Some(der)
}

fn field_tags(der: &[u8]) -> Vec<Tag> {
    let fields = elements(first_sequence(der).unwrap_or_default());
    fields.map(|field| field.tag()).collect()
}

/// Returns true if `bytes` looks like a DER certificate or key, that is, a sequence of at least two fields.
fn is_der(bytes: &[u8]) -> bool {
    field_tags(bytes).len() >= 2
}

/// Returns true if `der` is a PKCS #12 archive, which begins with the version number 3. [RFC 7292, 4]
fn is_pkcs12(der: &[u8]) -> bool {
    first_sequence(der).is_some_and(|fields| fields.starts_with(&[2, 1, 3]))
}

/// Re-encodes an ECDSA private key with the certificate's `public_key` and without curve parameters (RFC 5915, section 3).
/// Returns None for other key types. This is needed because the `ring` crate requires the private key to embed its uncompressed
/// public key, which keys written by Java lack. `ring` still checks that the private key matches `public_key`.
fn with_public_key(key: &[u8], public_key: &[u8]) -> Option<Vec<u8>> {
    let fields: Vec<AnyRef<'_>> = elements(first_sequence(key)?).collect();
    let (version, private) = match fields[..] {
        [version, private, ..] if private.tag() == Tag::OctetString => (version, private),
        // PKCS #8 wraps that structure.
        [_, _, inner, ..] if inner.tag() == Tag::OctetString => {
            let mut fields = elements(first_sequence(inner.value())?);
            (fields.next()?, fields.next().filter(|it| it.tag() == Tag::OctetString)?)
        }
        _ => return None,
    };
    let encode = |tag, content: &[u8]| to_der(AnyRef::new(tag, content).ok()?);
    let (constructed, number) = (true, TagNumber(1));
    let point = to_der(elements(public_key).nth(1)?)?;
    let point = encode(Tag::ContextSpecific { constructed, number }, &point)?;
    let fields = [to_der(version)?, to_der(private)?, point];
    encode(Tag::Sequence, &fields.concat())
}
