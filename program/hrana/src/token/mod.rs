//! Tokens: JWTs for one database, signed by the authority of clients or of readers (docs/operating/security.md).
//!
//! `command` prints them, `verifier` checks them, and `keys` connects the crate jsonwebtoken to ring.

mod command;
mod keys;
mod verifier;

use dqlitepy_base::failure::{Failure, Result};
use serde::{Deserialize, Serialize};

pub use command::{TokenOptions, print_token};
pub(crate) use verifier::Verifier;

/// The prefix of the databases that hold leases, catalogs and files.
const RESERVED: &str = "dqlitepy-";

/// What the owner of a token may do.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Rights {
    pub(crate) database: String,
    pub(crate) is_read_only: bool,
}

/// An unknown claim is refused, because it may be a restriction that this release cannot enforce.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Claims {
    db: String,
    /// The expiry, in seconds since 1970.
    exp: u64,
}

fn check_database(name: &str) -> Result<()> {
    let reason = if name.is_empty() || name.trim() != name || name.contains(char::is_control) {
        "the name is empty, or has a control character or a space at an end"
    } else if name.to_ascii_lowercase().starts_with(RESERVED) {
        "names that begin with \"dqlitepy-\" are reserved for the cluster's own data"
    } else {
        return dqlitepy_connect::check_database_name(name);
    };
    Err(Failure::new(format!(
        "a token cannot name the database {name:?}: {reason}. What to do: use a name such as app.db"
    )))
}
