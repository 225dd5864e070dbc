//! Reads certificates and keys from files, from text or from a socket.

use std::fmt;
use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use dqlitepy_trust::certificate::Facts;
use dqlitepy_trust::{Content, encoding};
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;

use super::published::Published;
use crate::error::{Detail, Error, Result};
use crate::secret::{self, Secret};

/// The content of a certificate or key file, or the path of that file. The `encoding` module lists the accepted formats.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Pem {
    Text(Secret),
    File(PathBuf),
    Socket(Published),
}

impl Pem {
    /// Interprets `given` as inline content or as a path. It is inline content if it looks like a certificate or key and no file
    /// exists at that path.
    pub(crate) fn new(given: &str) -> Self {
        if let Some(published) = Published::parse(given) {
            Self::Socket(published)
        } else if encoding::is_content(given) && !Path::new(given).exists() {
            Self::Text(given.to_owned().into())
        } else {
            Self::File(given.into())
        }
    }

    fn read(&self) -> Content {
        match self {
            Self::Text(text) => Content::new(self, Ok(text.expose().into())),
            Self::File(path) => Content::of_file(self, path),
            Self::Socket(published) => Content::new(self, published.read().map_err(|error| error.to_string())),
        }
    }

    /// Returns a text that is the same in all processes with this setting, also after a file has been renewed. It contains no key.
    pub(super) fn origin(&self) -> String {
        match self {
            Self::File(path) => {
                let path = std::path::absolute(path).unwrap_or_else(|_| path.clone());
                // The file itself may be a link that each renewal changes.
                let resolved = || Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
                resolved().unwrap_or_else(|| path.clone()).display().to_string()
            }
            Self::Text(_) => {
                let all = certificates(self, "certificate").unwrap_or_default();
                all.iter().map(|it| it.escape_ascii().to_string()).collect()
            }
            Self::Socket(_) => "secret".to_owned(),
        }
    }

    /// Returns the file's (inode, size, ctime seconds, ctime nanoseconds) for detecting changes. None for inline text, or if
    /// `stat` fails. For a socket, a hash of the content stands for the inode.
    pub(super) fn stamp(&self) -> Option<Stamp> {
        if let Self::Socket(published) = self {
            return Some((
                BuildHasherDefault::<DefaultHasher>::new().hash_one(published.read().ok()?),
                0,
                0,
                0,
            ));
        }
        let Self::File(path) = self else { return None };
        let found = fs::metadata(path).ok()?;
        // Unlike mtime, ctime also changes when a file becomes readable.
        Some((found.ino(), found.size(), found.ctime(), found.ctime_nsec()))
    }
}

pub(super) type Stamp = (u64, u64, i64, i64);

/// Shows the path of a file, and never the content, which may be a key.
impl fmt::Display for Pem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(_) => f.write_str("(given as text)"),
            Self::Socket(_) => f.write_str("(derived from the secret)"),
            Self::File(path) => f.write_str(&secret::file_name(path)),
        }
    }
}

impl fmt::Debug for Pem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Reads all certificates in `pem`, and fails if there are none. `what` names the setting in error messages.
pub(super) fn certificates(pem: &Pem, what: &str) -> Result<Vec<CertificateDer<'static>>> {
    pem.read().certificates(what).map_err(Error::invalid)
}

/// Reads a set of trusted certificates that may be empty. An empty file gives an empty set. If `is_optional` is true, so does a
/// missing file.
pub(super) fn pool(pem: &Pem, is_optional: bool) -> Result<Vec<CertificateDer<'static>>> {
    pem.read().pool(is_optional).map_err(Error::invalid)
}

/// Reads a certificate and its key, and checks that they are usable together. Returns the pair and the certificate's parsed
/// fields.
pub(super) fn identity(certificate: &Pem, key: &Pem) -> Result<(CertifiedKey, Facts)> {
    let certificate = certificate.read();
    certificate.check_dates().map_err(Error::invalid)?;
    certificate.own_chain().map_err(Error::invalid)?;
    certificate
        .with_key(&key.read())
        .map_err(|reason| Error::invalid(reason).with_detail(Detail::TlsKey))
}
