//! Defines the note in which `serve` and `run` describe their host for `status`.
//!
//! Every client can read a note, so it holds no secret. Members of different releases read each other's, so every field is optional.

use std::collections::BTreeMap;
use std::fmt::Display;

use serde::{Deserialize, Deserializer, Serialize};

/// With texts of this many bytes, a note stays within the library's limit.
const LONGEST_TEXT: usize = 250;
const MOST_OUTSIDE: usize = 5;
/// This word precedes the digest of a value that is not shown.
pub(super) const HIDDEN: &str = "variant";

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Note {
    /// The values that `findings` compares, by their keys in the configuration.
    pub(super) settings: BTreeMap<String, String>,
    pub backup: Option<BackupState>,
    /// The databases that the program writes outside the folder.
    pub(super) outside: Vec<String>,
    /// The program has opened a database of the folder.
    pub uses_folder: bool,
    /// The file of `--tls-secret` has become unusable since the start.
    pub has_bad_secret: bool,
    /// Why another file or path of the command would make the next start fail.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) start_problem: Option<String>,
    /// The node accepts no clients until the cluster is restored, or has claimed the store of its backup.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub holds_clients: bool,
    /// The name of the systemd unit.
    pub unit: Option<String>,
    /// The address to which other members forward SQL over HTTP. ":PORT" means the node's host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sql: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sql_state: Option<SqlState>,
}

/// What can keep clients from using `--sql`. Times are seconds since 1970.
#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct SqlState {
    pub certificate_expiry: Option<u64>,
    /// The expiry and the database of the token in use that expires first.
    pub token: Option<(u64, String)>,
    /// A running member's SQL port to which this member cannot connect.
    pub unreachable: Option<String>,
}

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct BackupState {
    /// Before the first success, the time since the backup has begun.
    pub age_seconds: u64,
    pub has_succeeded: bool,
    /// An attempt has failed since the last success.
    pub has_failed: bool,
    pub has_conflict: bool,
    /// The store has data of an earlier cluster that this one may lack.
    pub has_left_data: bool,
    pub has_volatile_store: bool,
}

impl Note {
    pub fn set(&mut self, key: &str, value: impl Display) {
        self.settings.insert(key.to_owned(), shortened(&value.to_string()));
    }

    /// Sets a value that may hold a secret.
    pub fn set_hidden(&mut self, key: &str, value: &str) {
        self.set(key, format!("{HIDDEN} {:04x}", digest(value)));
    }

    pub fn set_start_problem(&mut self, problem: Option<&str>) {
        self.start_problem = problem.map(shortened);
    }

    pub fn set_outside(&mut self, paths: &[String]) {
        self.outside = paths.iter().take(MOST_OUTSIDE).map(|it| shortened(it)).collect();
    }

    /// Reads the note in a node's status. Another program's note may be any text.
    pub(super) fn parse<'a, D: Deserializer<'a>>(from: D) -> Result<Option<Self>, D::Error> {
        Ok(Option::<String>::deserialize(from)?.and_then(|text| serde_json::from_str(&text).ok()))
    }
}

/// FNV-1a, cut to 16 bits so that it reveals little of a password. All releases must compute the same number.
fn digest(text: &str) -> u32 {
    let hash = text.bytes().fold(0x811c_9dc5_u32, |hash, byte| {
        (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    });
    (hash >> 16) ^ (hash & 0xffff)
}

fn shortened(text: &str) -> String {
    let kept = text.char_indices().take_while(|(at, _)| *at < LONGEST_TEXT);
    let kept: String = kept.map(|(_, it)| if it.is_control() { '?' } else { it }).collect();
    match text.len() > LONGEST_TEXT {
        true => format!("{kept}... ({:04x})", digest(text)),
        false => kept,
    }
}
