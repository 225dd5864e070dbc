//! Gives the crate its keys, and renews them before they expire.
//!
//! Every client gets this provider. Without one, the crate would ask the host's metadata service whenever it finds no keys.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, fs};

use async_trait::async_trait;
use dqlitepy_base::failure::{Failure, Result};
use object_store::CredentialProvider;
use serde_json::Value;
use ureq::http::Request;

use super::answer::{self, Fault};
use super::transport::Transport;
use super::variables::variable;

/// Keys are renewed after half of their lifetime, and after this time at the latest: the lifetime may have been
/// calculated with a wrong clock, and keys in a file may have been replaced.
const LONGEST_USE: Duration = Duration::from_secs(300);

/// Keys, and for how long they are valid.
pub(super) struct Issued<T> {
    pub(super) keys: T,
    pub(super) lifetime: Duration,
}

impl<T> Issued<T> {
    /// Keys without a date of expiry.
    pub(super) fn lasting(keys: T) -> Self {
        Self {
            keys,
            lifetime: Duration::MAX,
        }
    }

    pub(super) fn map<U>(self, convert: impl FnOnce(T) -> U) -> Issued<U> {
        Issued {
            keys: convert(self.keys),
            lifetime: self.lifetime,
        }
    }
}

/// A function that gets new keys.
pub(super) type Source<T> = Box<dyn Fn() -> Result<Issued<T>> + Send + Sync>;

pub(super) struct Provider<T> {
    source: Source<T>,
    /// The current keys, and when they were requested.
    current: Mutex<Option<(Issued<Arc<T>>, Instant)>>,
}

impl<T> Provider<T> {
    pub(super) fn new(source: Source<T>) -> Arc<Self> {
        Arc::new(Self {
            source,
            current: Mutex::new(None),
        })
    }

    fn keys(&self) -> Result<Arc<T>> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        if let Some((issued, since)) = &*current
            && since.elapsed() < LONGEST_USE.min(issued.lifetime / 2)
        {
            return Ok(Arc::clone(&issued.keys));
        }
        match ((self.source)(), &mut *current) {
            (Ok(issued), current) => Ok(Arc::clone(&current.insert((issued.map(Arc::new), now)).0.keys)),
            // The old keys are still valid, so the next attempt can wait.
            (Err(_), Some((issued, since))) if since.elapsed() < issued.lifetime => {
                (issued.lifetime, *since) = (issued.lifetime.saturating_sub(since.elapsed()), Instant::now());
                Ok(Arc::clone(&issued.keys))
            }
            (Err(failure), _) => Err(failure),
        }
    }
}

impl<T> fmt::Debug for Provider<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Provider")
    }
}

#[async_trait]
impl<T: Send + Sync> CredentialProvider for Provider<T> {
    type Credential = T;

    async fn get_credential(&self) -> object_store::Result<Arc<T>> {
        self.keys().map_err(|failure| object_store::Error::Generic {
            store: "keys",
            source: Box::new(Fault::new(format!("gets no keys: {failure}"))),
        })
    }
}

/// Whether the user allows asking the host's metadata service for keys.
pub(super) fn may_ask_metadata_service() -> Result<bool> {
    variable(&["DQLITEPY_METADATA_SERVICE"])
        .map_or(Some(false), |word| dqlitepy_common::setting::switch(&word))
        .ok_or_else(|| Failure::new("DQLITEPY_METADATA_SERVICE must be yes or no"))
}

/// The error for a store without keys. `settings` names the usual way to give them.
pub(super) fn missing(settings: &str) -> Failure {
    Failure::new(format!(
        "there are no keys. What to do: set {settings}, or DQLITEPY_METADATA_SERVICE=1 to use the role of this cloud host"
    ))
}

/// Checks a key or token that goes into a header, where the crate would panic at a control character.
pub(super) fn header_value(what: &str, value: &str) -> Result<String> {
    let value = value.trim();
    if value.is_empty() || value.contains(|c: char| !c.is_ascii() || c.is_ascii_control()) {
        return Err(Failure::new(format!("{what} is empty or has invalid characters")));
    }
    Ok(value.to_owned())
}

/// Reads a file with a secret. Token files are replaced while the program runs, so they are read for each renewal.
pub(super) fn read_file(path: &str) -> Result<String> {
    let text = fs::read_to_string(path).map_err(|error| Failure::new(format!("cannot read {path}: {error}")))?;
    Ok(text.trim().to_owned())
}

/// Sends a request to a service that issues keys, and returns its answer.
pub(super) fn ask(
    transport: &Transport,
    method: &str,
    url: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Result<String> {
    let request = Request::builder().method(method).uri(url);
    let request = headers
        .iter()
        .fold(request, |request, (name, value)| request.header(*name, *value));
    let request = request.body(body.as_bytes());
    let request = request.map_err(|error| Failure::new(format!("the request for keys is invalid: {error}")))?;
    let answer = transport.fetch(&request);
    let answer = answer.map_err(|fault| Failure::new(format!("{} {fault}", answer::host(&request))))?;
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

pub(super) const FORM: (&str, &str) = ("content-type", "application/x-www-form-urlencoded");

/// Encodes the body of a form, or a query.
pub(super) fn form(fields: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new())
        .extend_pairs(fields)
        .finish()
}

/// Reads the access token in an answer of an OAuth 2 service.
pub(super) fn oauth_token(answer: &str) -> Result<Issued<String>> {
    let answer: Value = serde_json::from_str(answer).unwrap_or_default();
    let seconds = &answer["expires_in"];
    // Azure's metadata service sends the number as a string.
    let seconds = seconds.as_u64().or_else(|| seconds.as_str()?.parse().ok());
    let token = answer["access_token"].as_str().unwrap_or_default();
    Ok(Issued {
        keys: header_value("the access token that the service has sent", token)?,
        lifetime: seconds.map_or(LONGEST_USE, Duration::from_secs),
    })
}
