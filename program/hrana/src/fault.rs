//! The error of a statement or of a whole HTTP request.

use std::fmt::Display;

use dqlitepy_base::failure::without_api_hints;
use hyper::StatusCode;
use serde::Serialize;

/// Messages can quote SQL, and every step of a batch can have one.
const LONGEST_MESSAGE: usize = 500;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Fault {
    pub(crate) message: String,
    pub(crate) code: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    extended_code: Option<&'static str>,
}

pub(crate) type Result<T> = std::result::Result<T, Fault>;

impl Fault {
    pub(crate) fn new(code: &'static str, message: impl Display) -> Self {
        Self {
            message: message.to_string().chars().take(LONGEST_MESSAGE).collect(),
            code,
            extended_code: None,
        }
    }

    pub(crate) fn unavailable(reason: impl Display) -> Self {
        Self::new("UNAVAILABLE", format!("the request did not run: {reason}"))
    }

    pub(crate) fn unknown(reason: impl Display) -> Self {
        Self::new(
            "DQLITEPY_UNKNOWN",
            format!("it is not known whether the request was applied: {reason}"),
        )
    }

    /// Returns the status for a whole request that fails with this error.
    pub(crate) fn status(&self) -> StatusCode {
        match self.code {
            "UNAUTHORIZED" => StatusCode::UNAUTHORIZED,
            "FORBIDDEN" => StatusCode::FORBIDDEN,
            "NOT_FOUND" => StatusCode::NOT_FOUND,
            "METHOD_NOT_ALLOWED" => StatusCode::METHOD_NOT_ALLOWED,
            "REQUEST_TIMEOUT" => StatusCode::REQUEST_TIMEOUT,
            "REQUEST_TOO_LARGE" => StatusCode::PAYLOAD_TOO_LARGE,
            "TOO_MANY_STREAMS" | "BUFFERS_FULL" => StatusCode::TOO_MANY_REQUESTS,
            "DQLITEPY_UNKNOWN" => StatusCode::BAD_GATEWAY,
            "UNAVAILABLE" => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        }
    }
}

impl From<dqlitepy::Error> for Fault {
    fn from(error: dqlitepy::Error) -> Self {
        let code = error.code_name().unwrap_or("DQLITEPY_INTERNAL");
        Self {
            extended_code: error.sqlite_code_name(),
            ..Self::new(code, without_api_hints(&error.to_string()))
        }
    }
}
