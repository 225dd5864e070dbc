//! The text that a client returns to continue its stream.
//!
//! A baton says enough for any member to reopen the stream, or to report what was lost. It needs no signature: a stream's id
//! is random, and the rest only sets up a session with the rights of the request's token. Members of different releases read
//! each other's batons, so new fields must be optional.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde::{Deserialize, Serialize};

use crate::fault::{Fault, Result};
use crate::token::Rights;

const LONGEST: usize = 32 << 10;

#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Baton {
    pub(crate) rights: Rights,
    /// None if `state` describes the stream completely.
    pub(crate) home: Option<Home>,
    pub(crate) in_transaction: bool,
    /// The library's text for `Connection::resume`.
    pub(crate) state: String,
}

/// The place where a stream's session waits.
#[derive(Clone, Copy, Deserialize, Serialize, PartialEq, Eq)]
pub(crate) struct Home {
    /// The number that is generated from the member's address.
    pub(crate) member: u64,
    pub(crate) stream: u128,
    /// Counts the stream's answers. A client that has missed one must not continue the transaction.
    pub(crate) turn: u64,
}

impl Baton {
    pub(crate) fn parse(text: &[u8], rights: &Rights) -> Result<Self> {
        let json = (text.len() <= LONGEST)
            .then(|| BASE64_URL_SAFE_NO_PAD.decode(text).ok())
            .flatten();
        let baton = json.and_then(|json| serde_json::from_slice::<Self>(&json).ok());
        baton.filter(|baton| baton.rights == *rights).ok_or_else(Self::invalid)
    }

    /// Finds the baton in the first bytes of a request, where clients put it.
    pub(crate) fn at_start(body: &[u8], rights: &Rights) -> Option<Self> {
        let mut parts = body[..body.len().min(LONGEST)].split(|byte| *byte == b'"');
        parts.find(|part| *part == b"baton")?;
        parts.next().filter(|part| part.trim_ascii() == b":")?;
        Self::parse(parts.next()?, rights).ok()
    }

    pub(crate) fn invalid() -> Fault {
        Fault::new(
            "BATON_INVALID",
            "the baton is damaged, or belongs to a token with other rights",
        )
    }

    pub(crate) fn text(&self) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(self).unwrap_or_default())
    }
}
