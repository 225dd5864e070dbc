//! Configures the client for Google Cloud Storage, and gets its access tokens.

use std::path::Path;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dqlitepy_base::failure::{Failure, Result};
use object_store::ObjectStore;
use object_store::gcp::{GcpCredential, GcpSigningCredential, GoogleCloudStorageBuilder};
use ring::rand::SystemRandom;
use ring::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject;
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::keys::{self, FORM, Provider, Source, ask, oauth_token};
use super::network::{Network, endpoint};
use super::transport::{Transport, no_retries};
use super::variables::variable;

const TOKEN_SERVICE: &str = "https://oauth2.googleapis.com/token";
const METADATA_SERVICE: &str =
    "http://metadata.google.internal/computeMetadata/v1/instance/service-accounts/default/token";
const SCOPE: &str = "https://www.googleapis.com/auth/devstorage.read_write";

pub(super) fn client(bucket: &str) -> Result<Arc<dyn ObjectStore>> {
    let transport = Transport::new(Network::new(None)?, None);
    let tokens = token_source(transport.clone())?;
    let keys = Provider::new(Box::new(move || Ok(tokens()?.map(|bearer| GcpCredential { bearer }))));
    // These keys sign URLs for other programs, which no command does.
    let signing_keys = Provider::<GcpSigningCredential>::new(Box::new(|| Err(Failure::new("URLs are not signed"))));
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(bucket)
        .with_credentials(keys)
        .with_signing_credentials(signing_keys)
        .with_http_connector(transport)
        .with_retry(no_retries());
    if let Some(url) = variable(&["GOOGLE_BASE_URL"]) {
        builder = builder.with_base_url(&endpoint("GOOGLE_BASE_URL", &url)?);
    }
    let client = builder.build().map_err(|error| Failure::new(error.to_string()))?;
    Ok(Arc::new(client))
}

/// Chooses where the access tokens come from, without contacting any service.
fn token_source(transport: Transport) -> Result<Source<String>> {
    let of_gcloud = || {
        let path = variable(&["HOME"])? + "/.config/gcloud/application_default_credentials.json";
        Path::new(&path).exists().then_some(path)
    };
    let Some(path) = variable(&["GOOGLE_APPLICATION_CREDENTIALS"]).or_else(of_gcloud) else {
        if !keys::may_ask_metadata_service()? {
            return Err(keys::missing("GOOGLE_APPLICATION_CREDENTIALS"));
        }
        let headers = [("metadata-flavor", "Google")];
        return Ok(Box::new(move || {
            oauth_token(&ask(&transport, "GET", METADATA_SERVICE, &headers, "")?)
        }));
    };
    token_request(&path)?;
    Ok(Box::new(move || {
        let (url, form) = token_request(&path)?;
        oauth_token(&ask(&transport, "POST", &url, &[FORM], &form)?)
    }))
}

/// Reads a key file, and returns the URL and the form with which to request an access token.
fn token_request(path: &str) -> Result<(String, String)> {
    let invalid = || Failure::new(format!("{path} is not the key file of a service account or of a user"));
    let file: Value = serde_json::from_str(&keys::read_file(path)?).map_err(|_| invalid())?;
    let field = |name: &str| file[name].as_str().ok_or_else(invalid);
    let url = field("token_uri").unwrap_or(TOKEN_SERVICE);
    let form = match field("type")? {
        "service_account" => {
            let token = signed_token(field("client_email")?, field("private_key")?, url).ok_or_else(invalid)?;
            keys::form(&[
                ("grant_type", "urn:ietf:params:oauth:grant-type:jwt-bearer"),
                ("assertion", &token),
            ])
        }
        "authorized_user" => keys::form(&[
            ("grant_type", "refresh_token"),
            ("client_id", field("client_id")?),
            ("client_secret", field("client_secret")?),
            ("refresh_token", field("refresh_token")?),
        ]),
        _ => return Err(invalid()),
    };
    Ok((url.to_owned(), form))
}

/// Returns a JSON Web Token with which a service account proves who it is (RFC 7523). None if the key is invalid.
fn signed_token(account: &str, private_key: &str, audience: &str) -> Option<String> {
    let key = PrivatePkcs8KeyDer::from_pem_slice(private_key.as_bytes()).ok()?;
    let key = RsaKeyPair::from_pkcs8(key.secret_pkcs8_der()).ok()?;
    let now = OffsetDateTime::now_utc().unix_timestamp();
    let header = json!({"alg": "RS256", "typ": "JWT"});
    let claims = json!({"iss": account, "scope": SCOPE, "aud": audience, "iat": now, "exp": now + 3600});
    let message = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
    let (message, mut signature) = (message.join("."), vec![0; key.public().modulus_len()]);
    let signed = key.sign(
        &RSA_PKCS1_SHA256,
        &SystemRandom::new(),
        message.as_bytes(),
        &mut signature,
    );
    signed.ok()?;
    Some(format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature)))
}
