//! Signs and checks JWTs with the keys of authorities.
//!
//! Each provider that jsonwebtoken includes would add a second cryptographic library, so this one uses ring.

use dqlitepy_connect::authority::Authority;
use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::signature::{Error, Signer, Verifier};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use ring::rand::SystemRandom;
use ring::signature::{self, EcdsaKeyPair, Ed25519KeyPair, RsaKeyPair, UnparsedPublicKey, VerificationAlgorithm};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::oid_registry::{OID_KEY_TYPE_EC_PUBLIC_KEY, OID_PKCS1_RSAENCRYPTION, OID_SIG_ED25519};

use super::Claims;

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |algorithm, key| Ok(Box::new(RingKey(*algorithm, key.as_bytes().to_vec()))),
    verifier_factory: |algorithm, key| Ok(Box::new(RingKey(*algorithm, key.try_get_as_bytes()?.to_vec()))),
    key_utils: KeyUtils::new_unimplemented(),
};

/// An authority's public key. Its type decides the algorithm, which a token's header only has to repeat.
pub(super) struct PublicKey {
    algorithm: Algorithm,
    key: DecodingKey,
}

impl PublicKey {
    /// Returns None for a type of key that the node's TLS does not support either.
    pub(super) fn of(certificate: &[u8]) -> Option<Self> {
        // Every use of jsonwebtoken begins here. Only the first call has an effect.
        let _ = PROVIDER.install_default();
        let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
        let public = parsed.public_key();
        let (kind, bytes) = (&public.algorithm.algorithm, &*public.subject_public_key.data);
        let (algorithm, key) = match bytes.len() {
            65 if *kind == OID_KEY_TYPE_EC_PUBLIC_KEY => (Algorithm::ES256, DecodingKey::from_ec_der(bytes)),
            97 if *kind == OID_KEY_TYPE_EC_PUBLIC_KEY => (Algorithm::ES384, DecodingKey::from_ec_der(bytes)),
            _ if *kind == OID_SIG_ED25519 => (Algorithm::EdDSA, DecodingKey::from_ed_der(bytes)),
            _ if *kind == OID_PKCS1_RSAENCRYPTION => (Algorithm::RS256, DecodingKey::from_rsa_der(bytes)),
            _ => return None,
        };
        Some(Self { algorithm, key })
    }

    /// Returns the claims if this authority has signed them. The caller checks the expiry, as it must for cached tokens anyway.
    pub(super) fn claims(&self, token: &str) -> Option<Claims> {
        let mut validation = Validation::new(self.algorithm);
        validation.validate_exp = false;
        Some(jsonwebtoken::decode(token, &self.key, &validation).ok()?.claims)
    }
}

/// Returns None unless the authority's certificate confirms the signature.
pub(super) fn sign(authority: &Authority, claims: &Claims) -> Option<String> {
    let public = PublicKey::of(&CertificateDer::from_pem_slice(authority.certificate.as_bytes()).ok()?)?;
    let private = match public.algorithm {
        Algorithm::EdDSA => EncodingKey::from_ed_der(authority.private_key()),
        Algorithm::RS256 => EncodingKey::from_rsa_der(authority.private_key()),
        _ => EncodingKey::from_ec_der(authority.private_key()),
    };
    let token = jsonwebtoken::encode(&Header::new(public.algorithm), claims, &private).ok()?;
    public.claims(&token).map(|_| token)
}

/// A private key in PKCS #8 for signing, or a public key for verifying.
struct RingKey(Algorithm, Vec<u8>);

impl RingKey {
    fn signature(&self, message: &[u8]) -> Option<Vec<u8>> {
        let (key, random) = (self.1.as_slice(), SystemRandom::new());
        let ecdsa = |curve| {
            EcdsaKeyPair::from_pkcs8(curve, key, &random)
                .ok()?
                .sign(&random, message)
                .ok()
        };
        let signed = match self.0 {
            Algorithm::EdDSA => Ed25519KeyPair::from_pkcs8_maybe_unchecked(key).ok()?.sign(message),
            Algorithm::ES256 => ecdsa(&signature::ECDSA_P256_SHA256_FIXED_SIGNING)?,
            Algorithm::ES384 => ecdsa(&signature::ECDSA_P384_SHA384_FIXED_SIGNING)?,
            Algorithm::RS256 => {
                let pair = RsaKeyPair::from_pkcs8(key).ok()?;
                let mut signed = vec![0; pair.public().modulus_len()];
                pair.sign(&signature::RSA_PKCS1_SHA256, &random, message, &mut signed)
                    .ok()?;
                return Some(signed);
            }
            _ => return None,
        };
        Some(signed.as_ref().to_vec())
    }
}

impl Signer<Vec<u8>> for RingKey {
    fn try_sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        self.signature(message).ok_or_else(Error::new)
    }
}

impl Verifier<Vec<u8>> for RingKey {
    fn verify(&self, message: &[u8], signed: &Vec<u8>) -> Result<(), Error> {
        let algorithm: &'static dyn VerificationAlgorithm = match self.0 {
            Algorithm::EdDSA => &signature::ED25519,
            Algorithm::ES256 => &signature::ECDSA_P256_SHA256_FIXED,
            Algorithm::ES384 => &signature::ECDSA_P384_SHA384_FIXED,
            Algorithm::RS256 => &signature::RSA_PKCS1_2048_8192_SHA256,
            _ => return Err(Error::new()),
        };
        let key = UnparsedPublicKey::new(algorithm, &self.1);
        key.verify(message, signed).map_err(|_| Error::new())
    }
}

impl JwtSigner for RingKey {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}

impl JwtVerifier for RingKey {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}
