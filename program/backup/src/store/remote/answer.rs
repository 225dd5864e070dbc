//! Judges the answers of a service: whether they are errors, whether a retry may help, and what the user is told.

use std::error::Error;
use std::{fmt, iter};

use roxmltree::Document;
use serde_json::Value;
use ureq::http::{Request, Response};

/// Error codes that mean "try again", whatever the HTTP status is.
const TEMPORARY: &[&str] = &[
    "BadDigest",
    "IDPCommunicationError",
    "IncompleteBody",
    "InternalError",
    "OperationAborted",
    "PriorRequestNotComplete",
    "RequestLimitExceeded",
    "RequestTimeout",
    "ServiceUnavailable",
    "SlowDown",
    "Throttling",
    "ThrottlingException",
];
/// Request headers, and parameters of queries and forms, whose values must not appear in a message.
const SECRET_HEADERS: &[&str] = &["authorization", "x-amz-security-token", "x-aws-ec2-metadata-token"];
const SECRET_PARAMETERS: &[&str] = &[
    "WebIdentityToken",
    "assertion",
    "client_assertion",
    "client_secret",
    "refresh_token",
    "sig",
];
/// The longest text of a service that is quoted, in characters.
const LONGEST_QUOTE: usize = 300;

/// Whether repeating a failed request may help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    Never,
    /// Nothing listens at the address. That is usually a wrong setting, which should be reported soon.
    Briefly,
    Patiently,
}

/// Why a request has failed.
#[derive(Clone, Debug)]
pub(super) struct Fault {
    /// The HTTP status, or 0 if there was no answer.
    pub(super) status: u16,
    /// The service's name for the error, such as "NoSuchKey"; may be empty.
    pub(super) code: String,
    pub(super) retry: Retry,
    /// Continues a sentence that begins with the store's name. It is the same for each repetition, and has no secret.
    text: String,
}

impl Fault {
    /// A permanent failure without an HTTP status.
    pub(super) fn new(text: impl Into<String>) -> Self {
        Self {
            status: 0,
            code: String::new(),
            retry: Retry::Never,
            text: text.into(),
        }
    }

    /// The request got no complete answer.
    pub(super) fn unanswered(request: &Request<&[u8]>, error: &ureq::Error) -> Self {
        use std::io::ErrorKind::{ConnectionRefused, InvalidData};
        let retry = match error {
            // rustls reports an untrusted certificate as invalid data.
            ureq::Error::Io(error) if error.kind() == InvalidData => Retry::Never,
            ureq::Error::Io(error) if error.kind() == ConnectionRefused => Retry::Briefly,
            ureq::Error::Io(_) | ureq::Error::Timeout(_) | ureq::Error::Protocol(_) => Retry::Patiently,
            _ => Retry::Briefly,
        };
        let error = without_secrets(&error.to_string(), request);
        Self {
            retry,
            ..Self::new(format!("does not answer at {}: {error}", host(request)))
        }
    }

    /// The answer is an error of the service, in XML or JSON.
    pub(super) fn refused(request: &Request<&[u8]>, answer: &Response<Vec<u8>>) -> Self {
        let body = String::from_utf8_lossy(answer.body());
        let (xml, json) = (parse_xml(&body), serde_json::from_str(&body).unwrap_or(Value::Null));
        let field = |element, key: &str| {
            let found = xml.as_ref().and_then(|xml| text(xml, element));
            found.or(json[key].as_str()).unwrap_or_default()
        };
        let (status, code) = (answer.status(), field("Code", "error"));
        // Later lines hold the id and the time of the request.
        let message = field("Message", "error_description").lines().next().unwrap_or_default();
        let quote = without_secrets(&format!("{code} {message}"), request);
        let quote: String = quote.chars().take(LONGEST_QUOTE).collect();
        let mut text = format!("refuses a {} request: {status} {}", request.method(), quote.trim());
        let region = answer.headers().get("x-amz-bucket-region");
        if let (301 | 307 | 400, Some(Ok(region))) = (status.as_u16(), region.map(|region| region.to_str())) {
            text += &format!(" (the bucket's AWS_REGION is {region})");
        }
        let is_temporary = matches!(status.as_u16(), 408 | 429 | 500 | 502..) || TEMPORARY.contains(&code);
        Self {
            status: status.as_u16(),
            code: code.to_owned(),
            retry: if is_temporary { Retry::Patiently } else { Retry::Never },
            text,
        }
    }

    /// Whether the bucket exists and lacks the object. A 404 alone may also come from a missing bucket or a web server.
    pub(super) fn is_missing_object(&self) -> bool {
        matches!(&*self.code, "NoSuchKey" | "BlobNotFound")
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Error for Fault {}

impl From<object_store::Error> for Fault {
    /// Finds the fault that the crate has wrapped. Its own messages contain URLs, which may contain tokens.
    fn from(error: object_store::Error) -> Self {
        let causes = || iter::successors(Some(&error as &dyn Error), |&error| error.source());
        let wrapped = causes().find_map(|cause| cause.downcast_ref::<Self>());
        wrapped.cloned().unwrap_or_else(|| {
            let cause = causes().last().map(ToString::to_string).unwrap_or_default();
            Self::new(format!("gives an answer that is not that of an object store: {cause}"))
        })
    }
}

/// Returns the host and port of a request, without any user name and password.
pub(super) fn host(request: &Request<&[u8]>) -> String {
    let authority = request.uri().authority().map_or("", |authority| authority.as_str());
    authority.rsplit('@').next().unwrap_or_default().to_owned()
}

/// Returns a parameter of the request's query.
fn parameter(request: &Request<&[u8]>, name: &str) -> Option<String> {
    let mut pairs = form_urlencoded::parse(request.uri().query()?.as_bytes());
    pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}

pub(super) fn is_listing(request: &Request<&[u8]>) -> bool {
    parameter(request, "list-type").is_some() || parameter(request, "comp").is_some_and(|kind| kind == "list")
}

/// Removes the request's secrets from a text, because some services quote them in their errors.
fn without_secrets(text: &str, request: &Request<&[u8]>) -> String {
    let headers = SECRET_HEADERS.iter().filter_map(|name| request.headers().get(*name));
    let mut secrets: Vec<String> = headers
        .filter_map(|value| Some(value.to_str().ok()?.rsplit(' ').next()?.to_owned()))
        .collect();
    let form = if request.method() == "POST" {
        *request.body()
    } else {
        &[]
    };
    for pairs in [request.uri().query().unwrap_or_default().as_bytes(), form] {
        for (_, value) in form_urlencoded::parse(pairs).filter(|(key, _)| SECRET_PARAMETERS.contains(&&**key)) {
            secrets.push(form_urlencoded::byte_serialize(value.as_bytes()).collect());
            secrets.push(value.into_owned());
        }
    }
    let secrets = secrets.iter().filter(|secret| !secret.is_empty());
    secrets.fold(text.to_owned(), |text, secret| text.replace(secret, "***"))
}

pub(super) fn parse_xml(body: &str) -> Option<Document<'_>> {
    // S3 sends spaces to keep a slow request alive, and Azure begins with a byte order mark.
    Document::parse(body.trim_start_matches(['\u{feff}', ' ', '\r', '\n'])).ok()
}

/// Returns the text of the first element with this name.
pub(super) fn text<'a>(xml: &'a Document<'_>, name: &str) -> Option<&'a str> {
    xml.descendants().find(|node| node.tag_name().name() == name)?.text()
}

/// Checks an answer of a store that has a status of success. The crate would take a web page for an empty listing, and
/// an error with status 200 for a finished upload.
pub(super) fn check_success(request: &Request<&[u8]>, answer: &Response<Vec<u8>>) -> Result<(), Fault> {
    let foreign = |retry| Fault {
        retry,
        ..Fault::new(format!(
            "gives an answer at {} that is not that of an object store",
            host(request)
        ))
    };
    let kind = answer.headers().get("content-type");
    let is_web_page = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/html"));
    let body = String::from_utf8_lossy(answer.body());
    let Some(xml) = parse_xml(&body) else {
        let needs_xml = is_listing(request) || (request.method() == "POST" && parameter(request, "comp").is_none());
        return match (is_web_page && !body.is_empty(), needs_xml) {
            (true, _) => Err(foreign(Retry::Briefly)),
            // The answer may have been cut off.
            (false, true) => Err(foreign(Retry::Patiently)),
            (false, false) => Ok(()),
        };
    };
    match xml.root_element().tag_name().name() {
        "Error" => Err(Fault::refused(request, answer)),
        "ListBucketResult" if text(&xml, "IsTruncated") == Some("true") => {
            let (next, last) = (
                text(&xml, "NextContinuationToken"),
                parameter(request, "continuation-token"),
            );
            // Otherwise the listing would end early, or never.
            let continues = next.is_some() && next != last.as_deref();
            continues.then_some(()).ok_or_else(|| foreign(Retry::Patiently))
        }
        "ListBucketResult" | "EnumerationResults" => Ok(()),
        name if name.ends_with("Result") && !is_listing(request) => Ok(()),
        _ => Err(foreign(Retry::Briefly)),
    }
}
