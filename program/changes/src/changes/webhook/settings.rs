//! Reads a webhook's URL, headers and secret.
//!
//! Messages omit all three, and the names of their files, because a user may have written the content in place of the name.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD, Engine};
use dqlitepy_base::failure::{Failure, Result};
use encoding_rs::UTF_8;
use percent_encoding::percent_decode_str;
use ring::hmac;
use ureq::http::header::{AUTHORIZATION, CONTENT_TYPE};
use ureq::http::{HeaderMap, HeaderName, HeaderValue, Uri};

const LARGEST_FILE: usize = 1 << 20;
/// The least that Standard Webhooks allows.
const SHORTEST_KEY: usize = 24;
const OWN_HEADERS: [&str; 4] = ["content-length", "dqlitepy-step", "dqlitepy-part", "dqlitepy-parts"];
pub(super) const SIGNATURE_HEADERS: [&str; 3] = ["webhook-id", "webhook-timestamp", "webhook-signature"];

pub(super) fn invalid_url() -> Failure {
    Failure::new("--webhook does not have the form https://HOST/PATH")
}

pub(super) fn uri(url: &str) -> Result<Uri> {
    let is_http = |uri: &Uri| {
        matches!(uri.scheme_str(), Some("http" | "https")) && uri.host().is_some_and(|host| !host.is_empty())
    };
    url.parse().ok().filter(is_http).ok_or_else(invalid_url)
}

/// Returns the headers that all requests share. Those of the file replace the defaults.
pub(super) fn headers(uri: &Uri, file: Option<&Path>, is_signed: bool) -> Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-ndjson"));
    if let Some((account, _)) = uri
        .authority()
        .and_then(|authority| authority.as_str().rsplit_once('@'))
    {
        let (user, password) = account.split_once(':').unwrap_or((account, ""));
        let decoded: Vec<u8> = percent_decode_str(&format!("{user}:{password}")).collect();
        let value = format!("Basic {}", BASE64_STANDARD.encode(decoded));
        headers.insert(AUTHORIZATION, value.parse().map_err(|_| invalid_url())?);
    }
    for (number, line) in file.map_or(Ok(Vec::new()), |path| lines("--webhook-headers", path))? {
        let invalid = |problem: &str| Failure::new(format!("line {number} of --webhook-headers {problem}"));
        let (name, value): (HeaderName, HeaderValue) = line
            .split_once(':')
            .and_then(|(name, value)| name.trim().parse().ok().zip(value.trim().parse().ok()))
            .ok_or_else(|| invalid("does not have the form NAME: VALUE"))?;
        if OWN_HEADERS.contains(&name.as_str()) || (is_signed && SIGNATURE_HEADERS.contains(&name.as_str())) {
            return Err(invalid(&format!("sets {name}, which this command computes")));
        }
        if name == CONTENT_TYPE || name == AUTHORIZATION {
            headers.remove(&name);
        }
        headers
            .try_append(name, value)
            .map_err(|_| invalid("is one header too many"))?;
    }
    Ok(headers)
}

/// Returns a key for each line, so that a secret can be replaced without a pause.
pub(super) fn keys(path: &Path) -> Result<Vec<hmac::Key>> {
    let key = |(_, line): &(usize, String)| {
        let digits = line.strip_prefix("whsec_").unwrap_or(line).trim_end_matches('=');
        let bytes = BASE64_STANDARD_NO_PAD.decode(digits).ok()?;
        (bytes.len() >= SHORTEST_KEY).then(|| hmac::Key::new(hmac::HMAC_SHA256, &bytes))
    };
    let keys: Option<Vec<_>> = lines("--webhook-secret", path)?.iter().map(key).collect();
    keys.filter(|keys| !keys.is_empty()).ok_or_else(|| {
        Failure::new(format!(
            "the file of --webhook-secret needs at least {SHORTEST_KEY} bytes in base64. What to do: write it with \
             `echo whsec_$(openssl rand -base64 32)`"
        ))
    })
}

/// Returns the lines that are neither blank nor comments, with their numbers.
fn lines(option: &str, path: &Path) -> Result<Vec<(usize, String)>> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(LARGEST_FILE as u64).read_to_end(&mut bytes))
        .map_err(|error| Failure::new(format!("{option} does not name a readable file: {error}")))?;
    // A byte order mark selects UTF-16.
    let (text, _, is_malformed) = UTF_8.decode(&bytes);
    if is_malformed || bytes.len() >= LARGEST_FILE {
        return Err(Failure::new(format!(
            "the file of {option} is not a short text in UTF-8 or UTF-16"
        )));
    }
    let lines = text
        .lines()
        .map(|line| line.trim_start_matches('\u{feff}').trim().to_owned());
    Ok((1..)
        .zip(lines)
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
        .collect())
}
