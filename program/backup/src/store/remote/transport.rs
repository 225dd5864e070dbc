//! Sends HTTP requests with `ureq`, and repeats those that fail temporarily.
//!
//! The crate's own retries are turned off. They need an asynchronous runtime, and miss errors that S3 reports with
//! status 200 or 400.

use std::hash::{BuildHasher, RandomState};
use std::io::Read;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use async_trait::async_trait;
use bytes::Bytes;
use http_body::{Body, Frame};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientOptions, RetryConfig};
use ureq::BodyReader;
use ureq::http::{Request, Response};

use super::answer::{self, Fault, Retry};
use super::network::Network;

/// A temporary failure gets at least this many attempts, however long each one takes.
const FEWEST_ATTEMPTS: u32 = 3;
/// Further attempts follow until this time has passed.
const PATIENCE: Duration = Duration::from_secs(8);
const FIRST_PAUSE: Duration = Duration::from_millis(200);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
/// The size limit of an answer that is not the content of an object.
const LARGEST_ANSWER: u64 = 32 << 20;
/// How many bytes of an object are read at a time.
const CHUNK: u64 = 256 << 10;

#[derive(Clone)]
pub(super) struct Transport {
    network: Arc<Network>,
    /// The number of attempts, if the user has set one.
    attempts: Option<u32>,
}

/// Returns the setting that turns the crate's retries off.
pub(super) fn no_retries() -> RetryConfig {
    RetryConfig {
        max_retries: 0,
        ..RetryConfig::default()
    }
}

impl Transport {
    pub(super) fn new(network: Network, attempts: Option<u32>) -> Self {
        Self {
            network: Arc::new(network),
            attempts,
        }
    }

    /// Sends a request to a service that issues keys, and returns the body of its answer.
    pub(super) fn fetch(&self, request: &Request<&[u8]>) -> Result<Vec<u8>, Fault> {
        self.with_retries(|| read_whole(request, self.send(request)?).map(Response::into_body))
    }

    fn with_retries<T>(&self, attempt: impl Fn() -> Result<T, Fault>) -> Result<T, Fault> {
        let (began, mut pause, mut made) = (Instant::now(), FIRST_PAUSE, 0);
        loop {
            let fault = match attempt() {
                Err(fault) if fault.retry != Retry::Never => fault,
                result => return result,
            };
            made += 1;
            let has_time = self.attempts.is_none() && fault.retry == Retry::Patiently && began.elapsed() < PATIENCE;
            if made >= self.attempts.unwrap_or(FEWEST_ATTEMPTS) && !has_time {
                return Err(fault);
            }
            // Random pauses keep parallel requests from coming back all at once.
            let percent = 50 + (RandomState::new().hash_one(made) % 50) as u32;
            thread::sleep(pause * percent / 100);
            pause = LONGEST_PAUSE.min(pause * 2);
        }
    }

    fn send(&self, request: &Request<&[u8]>) -> Result<Response<ureq::Body>, Fault> {
        let agent = self.network.agent_for(request.uri());
        let answer = match request.method().as_str() {
            "PUT" | "POST" => agent.run(request.clone()),
            _ => agent.run(request.clone().map(drop)),
        };
        answer.map_err(|error| Fault::unanswered(request, &error))
    }

    /// Sends a request to the store. The content of an object is streamed, and every other answer is checked first.
    fn ask_store(&self, request: &Request<&[u8]>) -> Result<HttpResponse, Fault> {
        let answer = self.send(request)?;
        let is_object = request.method() == "GET" && !answer::is_listing(request);
        if is_object && answer.status().is_success() && answer.body().mime_type() != Some("text/html") {
            return Ok(answer.map(|body| HttpResponseBody::new(Streamed(Mutex::new(body.into_reader())))));
        }
        let answer = read_whole(request, answer)?;
        answer::check_success(request, &answer)?;
        Ok(answer.map(HttpResponseBody::from))
    }
}

/// Reads an answer to its end, and fails unless its status means success.
fn read_whole(request: &Request<&[u8]>, answer: Response<ureq::Body>) -> Result<Response<Vec<u8>>, Fault> {
    let (head, body) = answer.into_parts();
    let body = body.into_with_config().limit(LARGEST_ANSWER).read_to_vec();
    let answer = Response::from_parts(head, body.map_err(|error| Fault::unanswered(request, &error))?);
    if answer.status().is_success() {
        Ok(answer)
    } else {
        Err(Fault::refused(request, &answer))
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Transport")
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, mut body) = request.into_parts();
        // The body is in memory, usually in one piece.
        let (mut pieces, mut context) = (Vec::new(), Context::from_waker(Waker::noop()));
        while let Poll::Ready(Some(frame)) = Pin::new(&mut body).poll_frame(&mut context) {
            pieces.extend(frame?.into_data().ok());
        }
        let content = match &pieces[..] {
            [only] => only.clone(),
            pieces => pieces.concat().into(),
        };
        let request = Request::from_parts(head, &content[..]);
        self.with_retries(|| self.ask_store(&request))
            .map_err(|fault| HttpError::new(HttpErrorKind::Unknown, fault))
    }
}

/// The content of an object, as the crate reads it. The mutex only makes the type `Sync`.
struct Streamed(Mutex<BodyReader<'static>>);

impl Body for Streamed {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        let reader = self.get_mut().0.get_mut().unwrap_or_else(PoisonError::into_inner);
        let mut chunk = Vec::new();
        // After an error, the bytes before it are delivered first; the next call finds the connection closed.
        Poll::Ready(match reader.take(CHUNK).read_to_end(&mut chunk) {
            _ if !chunk.is_empty() => Some(Ok(Frame::data(chunk.into()))),
            Ok(_) => None,
            Err(error) => Some(Err(HttpError::new(HttpErrorKind::Interrupted, error))),
        })
    }
}
