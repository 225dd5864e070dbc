//! Defines the reasons for which a TLS connection fails.

use std::fmt;

/// The category of a TLS failure. The metrics have a counter for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The peer's certificate is not accepted.
    Certificate,
    /// The peer does not accept our certificate, or has sent another fatal alert.
    Refused,
    /// The peer does not speak TLS.
    Plain,
    /// Any other violation of the TLS protocol.
    Protocol,
}

impl Reason {
    pub const ALL: [Self; 4] = [Self::Certificate, Self::Refused, Self::Plain, Self::Protocol];

    /// Returns the label of this reason in the metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Certificate => "certificate",
            Self::Refused => "refused",
            Self::Plain => "plain",
            Self::Protocol => "protocol",
        }
    }
}

/// The error that has ended a TLS connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub reason: Reason,
    pub message: String,
    /// Whether the error occurred before the peer had sent any application data.
    pub is_first: bool,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Fault {}

impl Fault {
    pub(super) fn protocol(message: &str) -> Self {
        Self {
            reason: Reason::Protocol,
            message: message.to_owned(),
            is_first: false,
        }
    }
}
