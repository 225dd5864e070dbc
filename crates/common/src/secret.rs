//! Keeps secret keys out of error and log messages.
//!
//! A setting that may hold a key has the type [`Secret`]. If a user puts a key into another setting by mistake, [`redact`]
//! removes it from the formatted message.

use std::borrow::Cow;
use std::fmt;
use std::path::Path;

/// The placeholder that replaces a key in a message.
const HIDDEN: &str = "(not shown: it looks like a secret key)";

/// The prefix of the secrets that `dqlitepy secret` generates.
pub const TLS_SECRET_PREFIX: &str = "DQLITEPY-SECRET-";

/// The prefix of the tokens that `dqlitepy token` prints: `{"typ":"JWT"` in base64.
const TOKEN_PREFIX: &str = "eyJ0eXAiOiJKV1Qi";

/// The prefixes of secret keys of the `age` encryption tool and its plugins.
const AGE_PREFIXES: [&str; 2] = ["AGE-SECRET-KEY-", "AGE-PLUGIN-"];

/// The prefixes by which a base64-encoded secret key is recognized.
const ENCODED_PREFIXES: [&str; 11] = [
    // DER of RSA, ECDSA and Ed25519 keys
    "MII",
    "MIG",
    "MHcCAQ",
    "MEECAQ",
    "MDECAQ",
    "MC4CAQ",
    "MFECAQ",
    // "-----BEGIN", "Bag Attributes", "AGE-SECRET-KEY" and "# created"
    "LS0tLS1CRUdJT",
    "QmFnIEF0dHJpYnV0ZX",
    "QUdFLVNFQ1JFVC1LRV",
    "IyBjcmVhdGVk",
];

/// The minimum length, in characters, at which an encoded string is treated as a possible key.
const SHORTEST_KEY: usize = 40;

/// A secret key, or the path of a key file. The type has no `Display`, and its `Debug` output hides the content.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Returns the secret text. Never put it into an error or log message.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Secret")
    }
}

/// Returns a key file's path for use in messages. Returns a placeholder instead if the file does not exist and the path looks
/// like a key, because a user may have passed the key itself by mistake.
pub fn file_name(path: &Path) -> Cow<'_, str> {
    let text = path.to_string_lossy();
    let is_random = |word: &str| {
        let capitals = word.bytes().filter(u8::is_ascii_uppercase).count();
        word.len() >= SHORTEST_KEY && capitals * 5 >= word.len()
    };
    let is_hexadecimal = |word: &str| word.len() >= SHORTEST_KEY;
    let may_be_key = text.contains(char::is_control)
        || text.split(|c| !is_base64(c) && !"-_%".contains(c)).any(is_random)
        || text
            .split(|c: char| !c.is_ascii_hexdigit() && c != ':')
            .any(is_hexadecimal)
        || redact(&text) != text;
    if may_be_key && path.symlink_metadata().is_err() {
        return HIDDEN.into();
    }
    text
}

/// Returns the message with all tokens, and all keys in PEM, base64 or age format, replaced by a placeholder.
pub fn redact(message: &str) -> Cow<'_, str> {
    let (mut clean, mut copied, mut after_word) = (String::new(), 0, false);
    for (at, character) in message.char_indices() {
        // A quoted text has "\n" for its line ends.
        let begins_word = !after_word || message[..at].ends_with("\\n");
        after_word = character.is_ascii_alphanumeric();
        if at >= copied
            && begins_word
            && let Some(length) = key_length(&message[at..])
        {
            clean.extend([&message[copied..at], HIDDEN]);
            copied = at + length;
        }
    }
    match copied {
        0 => message.into(),
        _ => (clean + &message[copied..]).into(),
    }
}

/// If `text` starts with a secret key, returns that key's length in bytes.
fn key_length(text: &str) -> Option<usize> {
    let has_prefix = |prefix: &&str| {
        text.get(..prefix.len())
            .is_some_and(|it| it.eq_ignore_ascii_case(prefix))
    };
    if text.starts_with(TLS_SECRET_PREFIX) {
        return Some(span(text, |c| c.is_ascii_alphanumeric() || c == '-'));
    }
    if text.starts_with(TOKEN_PREFIX) {
        return Some(span(text, |c| c.is_ascii_alphanumeric() || "-_.".contains(c)));
    }
    if AGE_PREFIXES.iter().any(has_prefix) {
        let length = span(text, |c| c.is_ascii_alphanumeric() || c == '-');
        // A short word in lower case is the name of a file or a program, such as age-plugin-yubikey.
        return (text.starts_with("AGE") || length >= SHORTEST_KEY).then_some(length);
    }
    if let Some(block) = text.strip_prefix("-----BEGIN ") {
        let label = &block[..span(block, |c| c.is_ascii_uppercase() || c == ' ')];
        // This includes the last line, and the headers of an encrypted key.
        let is_inside = |c: char| is_base64(c) || c.is_whitespace() || "-\\:,".contains(c);
        return label.ends_with("PRIVATE KEY").then(|| {
            let block = &text[..span(text, is_inside)];
            let end = block
                .find("-----END ")
                .and_then(|at| Some(at + block[at..].find("KEY-----")?));
            end.map_or(block.len(), |at| at + "KEY-----".len())
        });
    }
    let is_encoded = ENCODED_PREFIXES.iter().any(|prefix| text.starts_with(prefix));
    (is_encoded && span(text, is_base64) >= SHORTEST_KEY).then(|| base64_length(text))
}

/// Returns the length of the base64 data at the start of `text`. The data may span several lines, and ends with the first line
/// shorter than `SHORTEST_KEY`.
fn base64_length(text: &str) -> usize {
    let mut end = 0;
    let mut rest = text;
    loop {
        let line = span(rest, is_base64);
        if line > 0 {
            end = text.len() - rest.len() + line;
        }
        if line < SHORTEST_KEY {
            return end;
        }
        let next = rest[line..].trim_start_matches("\\r").trim_start_matches("\\n");
        rest = next.trim_start();
    }
}

/// Returns the length of the longest prefix of `text` whose characters all satisfy `accepts`.
fn span(text: &str, accepts: impl Fn(char) -> bool) -> usize {
    text.find(|c| !accepts(c)).unwrap_or(text.len())
}

fn is_base64(character: char) -> bool {
    character.is_ascii_alphanumeric() || "+/=".contains(character)
}
