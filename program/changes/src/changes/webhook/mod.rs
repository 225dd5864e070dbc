//! Posts a step to a URL, whole or in parts.

mod body;
mod settings;

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use clap::{Args, value_parser};
use dqlitepy_backup::clock::Time;
use dqlitepy_backup::store::Network;
use dqlitepy_base::failure::{Failure, Result};
use ring::hmac;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;
use ureq::http::header::{CONTENT_LENGTH, DATE, RETRY_AFTER, TRANSFER_ENCODING};
use ureq::http::{HeaderMap, HeaderName, Response, StatusCode, Uri};
use ureq::{Agent, Body, SendBody};

use super::retries::Retries;
use super::state::Header;

/// How long a webhook may work on a request before it answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(600);
/// Receivers with a size limit may close the connection before they have read the body. No usual limit is below this.
const LARGE_BODY: u64 = 64 << 10;

#[derive(Args, Debug)]
pub(super) struct WebhookOptions {
    /// Post each step to this URL until it answers with 2xx; needs --state
    #[arg(long, value_name = "URL", requires = "state")]
    webhook: Option<String>,
    /// A file with headers for the webhook, such as "Authorization: Bearer TOKEN"
    #[arg(long, value_name = "FILE", requires = "webhook", conflicts_with = "exec")]
    webhook_headers: Option<PathBuf>,
    /// Sign each request with the secret in this file, as Standard Webhooks specifies it
    #[arg(long, value_name = "FILE", requires = "webhook", conflicts_with = "exec")]
    webhook_secret: Option<PathBuf>,
    /// Post a larger step in parts, which the receiver has to put together [default: one request for each step]
    #[arg(long, value_name = "BYTES", requires = "webhook", conflicts_with = "exec", value_parser = value_parser!(u64).range(1024..))]
    webhook_max_bytes: Option<u64>,
}

pub(super) struct Webhook {
    agent: Agent,
    uri: Uri,
    headers: HeaderMap,
    keys: Option<Vec<hmac::Key>>,
    max_bytes: Option<u64>,
}

impl Webhook {
    /// Returns None without `--webhook`.
    pub(super) fn new(options: &WebhookOptions) -> Result<Option<Self>> {
        let Some(url) = &options.webhook else {
            return Ok(None);
        };
        let uri = settings::uri(url)?;
        let keys = options.webhook_secret.as_deref().map(settings::keys).transpose()?;
        Ok(Some(Self {
            agent: Network::new(None)?.agent_for(&uri).clone(),
            headers: settings::headers(&uri, options.webhook_headers.as_deref(), keys.is_some())?,
            uri,
            keys,
            max_bytes: options.webhook_max_bytes,
        }))
    }

    /// A failed part is repeated alone, so that a step also passes a rate limit.
    pub(super) fn deliver(&self, lines: &File, header: &Header, retries: &mut Retries<'_>) -> Result<()> {
        let parts = body::split(lines, self.max_bytes.unwrap_or(u64::MAX))
            .map_err(|error| Failure::new(format!("reading the step: {error}")))?;
        let (mut next, mut furthest, mut series) = (0, 0, header.position());
        while let Some(part) = parts.get(next) {
            let size = part.end - part.start;
            let which = match parts.len() {
                1 => String::new(),
                count => format!("part {} of {count}: ", next + 1),
            };
            match self.post(lines, header, &series, &parts, next) {
                Ok(answer) if answer.status().is_success() => next += 1,
                Ok(answer) => {
                    let mut problem = format!("{which}the webhook answered {}", answer.status());
                    match answer.status() {
                        StatusCode::PAYLOAD_TOO_LARGE => problem += &format!(" to {}", self.size_advice(size)),
                        // The receiver has lost the earlier parts, but may remember their ids and would skip them.
                        StatusCode::CONFLICT if next > 0 => {
                            (next, series) = (0, format!("{} {}", header.position(), Time::now()));
                        }
                        _ => {}
                    }
                    retries.wait(problem, retry_after(answer.headers()))?;
                }
                // This error quotes the URL.
                Err(ureq::Error::BadUri(_)) => return Err(settings::invalid_url()),
                Err(ureq::Error::Io(error)) if size > LARGE_BODY && is_cut_off(&error) => {
                    let advice = self.size_advice(size);
                    retries.wait(
                        format!("{which}the webhook closed the connection, perhaps to refuse {advice}"),
                        None,
                    )?;
                }
                Err(error) => retries.wait(format!("{which}the webhook did not answer: {error}"), None)?,
            }
            if next > furthest {
                furthest = next;
                retries.reset();
            }
        }
        Ok(())
    }

    fn size_advice(&self, size: u64) -> String {
        let remedy = match self.max_bytes {
            Some(_) => "lower --webhook-max-bytes",
            None => "let it put parts together and say --webhook-max-bytes",
        };
        format!("{size} bytes. What to do: raise the receiver's limit, or {remedy}")
    }

    fn post(
        &self,
        lines: &File,
        header: &Header,
        series: &str,
        parts: &[Range<u64>],
        index: usize,
    ) -> std::result::Result<Response<Body>, ureq::Error> {
        let part = &parts[index];
        let mut request = self
            .agent
            .post(&self.uri)
            .config()
            .timeout_per_read(Some(ANSWER_TIMEOUT))
            .timeout_recv_response(Some(ANSWER_TIMEOUT))
            .build()
            .header("Dqlitepy-Step", header.step);
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }
        if !self.headers.contains_key(TRANSFER_ENCODING) {
            request = request.header(CONTENT_LENGTH, part.end - part.start);
        }
        if self.max_bytes.is_some() {
            request = request
                .header("Dqlitepy-Part", index + 1)
                .header("Dqlitepy-Parts", parts.len());
        }
        if let Some(keys) = &self.keys {
            let values = body::sign(keys, series, lines, part)?;
            for (name, value) in settings::SIGNATURE_HEADERS.into_iter().zip(values) {
                request = request.header(name, value);
            }
        }
        request.send(SendBody::from_reader(&mut body::read(lines, part)?))
    }
}

fn is_cut_off(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset)
}

/// Reads seconds, or a date. That counts from the answer's own date, because the two clocks may differ.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = |name: HeaderName| headers.get(name)?.to_str().ok();
    let date = |name| OffsetDateTime::parse(text(name)?, &Rfc2822).ok().map(SystemTime::from);
    match text(RETRY_AFTER)?.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => date(RETRY_AFTER)?
            .duration_since(date(DATE).unwrap_or_else(SystemTime::now))
            .ok(),
    }
}
