//! Reads and validates certificates and keys, from files or from text.

use std::fmt;
use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use dqlitepy_trust::certificate::{Facts, Moment};
use rustls::InconsistentKeys;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::published::Published;
use super::{algorithm, encoding};
use crate::error::{Error, Result};
use crate::secret::{self, Secret};

/// The largest size of a certificate or key file, in bytes.
const LONGEST: u64 = 4 << 20;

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

    fn read(&self, what: &str) -> Result<Vec<u8>> {
        let path = match self {
            Self::Text(text) => return Ok(text.expose().into()),
            Self::File(path) => path,
            Self::Socket(published) => return published.read().map_err(|error| self.failed(what, error)),
        };
        let found = fs::metadata(path).map_err(|error| self.failed(what, error))?;
        if !found.is_file() || found.len() > LONGEST {
            return Err(self.failed(what, "not a PEM file"));
        }
        fs::read(path).map_err(|error| self.failed(what, error))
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

    fn failed(&self, what: &str, why: impl fmt::Display) -> Error {
        Error::invalid(format!("{what} {self}: {why}"))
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

pub(super) fn now() -> Moment {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Moment(i64::try_from(since.as_secs()).unwrap_or(i64::MAX))
}

/// Reads all certificates in `pem`, and fails if there are none. `what` names the setting in error messages.
pub(super) fn certificates(pem: &Pem, what: &str) -> Result<Vec<CertificateDer<'static>>> {
    encoding::certificates(&pem.read(what)?).map_err(|problem| pem.failed(what, problem))
}

/// Reads a set of trusted certificates that may be empty. An empty file gives an empty set. If `is_optional` is true, so does a
/// missing file.
pub(super) fn pool(pem: &Pem, is_optional: bool) -> Result<Vec<CertificateDer<'static>>> {
    let is_missing = |path| fs::metadata(path).is_err_and(|error| error.kind() == ErrorKind::NotFound);
    if matches!(pem, Pem::File(path) if is_optional && is_missing(path))
        || pem.read("trusted pool")?.trim_ascii().is_empty()
    {
        return Ok(Vec::new());
    }
    certificates(pem, "trusted pool")
}

/// Reads a certificate and its key, and checks that they are usable together. Returns the pair and the certificate's parsed
/// fields.
pub(super) fn identity(certificate: &Pem, key: &Pem, provider: &CryptoProvider) -> Result<(CertifiedKey, Facts)> {
    let chain = certificates(certificate, "certificate")?;
    let facts = chain.first().and_then(|own| Facts::read(own));
    let facts = facts.ok_or_else(|| Error::invalid(format!("certificate {certificate}: it cannot be read")))?;
    check_validity(&facts, certificate)?;
    check_key_type(&facts, certificate)?;
    if facts.is_version_1 {
        return Err(Error::invalid(format!(
            "certificate {certificate} has X.509 version 1, which cannot name its host; issue it again with a subjectAltName \
             (openssl x509 -req -extfile FILE), or use `dqlitepy certs`"
        )));
    }
    let private = private_key(key, &facts)?;
    // An ECDSA key has the certificate's public key by now, so rustls finds it invalid if it belongs to another certificate.
    let is_ecdsa = matches!(private, PrivateKeyDer::Sec1(_));
    let pair = CertifiedKey::from_der(chain, private, provider).map_err(|error| {
        if matches!(error, rustls::Error::InvalidCertificate(_)) {
            return certificate.failed("certificate", error);
        }
        if is_ecdsa || error == rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) {
            return Error::invalid(format!("key {key} does not belong to the certificate {certificate}"));
        }
        key.failed("key", error)
    })?;
    Ok((pair, facts))
}

fn check_validity(facts: &Facts, certificate: &Pem) -> Result<()> {
    let now = now();
    if now > facts.not_after {
        return Err(Error::invalid(format!(
            "certificate {certificate} expired on {}",
            facts.not_after
        )));
    }
    if now < facts.not_before {
        return Err(Error::invalid(format!(
            "certificate {certificate} is not valid before {}, and the clock of this host says {now}",
            facts.not_before
        )));
    }
    Ok(())
}

fn check_key_type(facts: &Facts, certificate: &Pem) -> Result<()> {
    /// The maximum size of our own RSA key, in bits. The `ring` crate verifies signatures of longer keys but cannot sign with
    /// them.
    const MOST_RSA_BITS: usize = 4096;
    let rule = match algorithm::rsa_bits(&facts.key) {
        Some(bits) if bits > MOST_RSA_BITS => "the RSA key of a node or a client has 4096 bits at most",
        _ if algorithm::is_supported_key(&facts.key) => return Ok(()),
        _ => algorithm::SUPPORTED,
    };
    Err(Error::invalid(format!(
        "certificate {certificate} has a key of the type {}, which is not supported; {rule}",
        algorithm::key_name(&facts.key)
    )))
}

fn private_key(key: &Pem, facts: &Facts) -> Result<PrivateKeyDer<'static>> {
    if let Pem::File(path) = key {
        check_permissions(path)?;
    }
    encoding::private_key(&key.read("key")?, &facts.key).map_err(|problem| key.failed("key", problem))
}

/// Refuses a key file whose mode gives access to anyone but its owner. As an exception, a file owned by root may give access to
/// its group. PostgreSQL's client makes the same exception.
fn check_permissions(path: &Path) -> Result<()> {
    // A file that cannot be looked at cannot be read either, and that error says why.
    let Ok(found) = fs::metadata(path) else { return Ok(()) };
    let forbidden = if found.uid() == 0 { 0o007 } else { 0o077 };
    if !found.is_file() || found.mode() & forbidden == 0 {
        return Ok(());
    }
    let advice = if is_mounted_read_only(path) {
        "its mount is read-only, so mount it with another mode. In Kubernetes, set `defaultMode: 0440` on the Secret's volume \
         and `fsGroup` in the pod's securityContext"
            .to_owned()
    } else {
        format!("run: chmod 600 {}", path.display())
    };
    Err(Error::invalid(format!(
        "key {} can be used by other users (mode {:04o}); {advice}",
        path.display(),
        found.mode() & 0o7777
    )))
}

/// Returns true if the file is known to be on a read-only mount.
fn is_mounted_read_only(path: &Path) -> bool {
    let (Ok(path), Ok(mounts)) = (path.canonicalize(), fs::read_to_string("/proc/self/mounts")) else {
        return false;
    };
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        Some((fields.nth(1)?.replace("\\040", " "), fields.nth(1)?))
    });
    // Of several mounts on one point the last one is visible.
    let innermost = mounts
        .filter(|(point, _)| path.starts_with(point))
        .max_by_key(|(point, _)| point.len());
    innermost.is_some_and(|(_, options)| options.split(',').any(|option| option == "ro"))
}
