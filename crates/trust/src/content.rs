//! Reads and validates certificates and keys. Each error is a message for the operator.

use std::fmt::{self, Display};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustls::InconsistentKeys;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::CertifiedKey;

use crate::certificate::{Facts, now};
use crate::configs::provider;
use crate::pools::Certificates;
use crate::{algorithm, encoding};

/// The largest size of a certificate or key file, in bytes.
const LONGEST: u64 = 4 << 20;

type Result<T> = std::result::Result<T, String>;

/// What a file or a setting held at one moment. It displays its name, and never its bytes, which may be a key.
#[derive(Clone, PartialEq, Eq)]
pub struct Content {
    name: String,
    bytes: Result<Vec<u8>>,
    file: Option<PathBuf>,
    is_missing: bool,
}

impl Content {
    pub fn new(name: impl Display, bytes: Result<Vec<u8>>) -> Self {
        Self {
            name: name.to_string(),
            bytes,
            file: None,
            is_missing: false,
        }
    }

    pub fn of_file(name: impl Display, path: &Path) -> Self {
        let bytes = fs::metadata(path).and_then(|found| match found.is_file() && found.len() <= LONGEST {
            true => fs::read(path),
            false => Err(io::Error::other("not a PEM file")),
        });
        Self {
            file: Some(path.to_owned()),
            is_missing: bytes
                .as_ref()
                .is_err_and(|error| error.kind() == io::ErrorKind::NotFound),
            ..Self::new(name, bytes.map_err(|error| error.to_string()))
        }
    }

    /// Returns all certificates, and fails if there are none. `what` names the setting in errors.
    pub fn certificates(&self, what: &str) -> Result<Certificates> {
        encoding::certificates(self.bytes(what)?).map_err(|problem| self.failed(what, problem))
    }

    /// Returns trusted certificates. An empty file trusts nobody, and so does a missing one if it `is_optional`.
    pub fn pool(&self, is_optional: bool) -> Result<Certificates> {
        if (is_optional && self.is_missing) || self.bytes("trusted pool")?.trim_ascii().is_empty() {
            return Ok(Vec::new());
        }
        self.certificates("trusted pool")
    }

    /// Fails unless the first certificate is valid now.
    pub fn check_dates(&self) -> Result<()> {
        let ((_, facts), now) = (self.chain()?, now());
        if now > facts.not_after {
            return Err(format!("certificate {self} expired on {}", facts.not_after));
        }
        if now < facts.not_before {
            return Err(format!(
                "certificate {self} is not valid before {}, and the clock of this host says {now}",
                facts.not_before
            ));
        }
        Ok(())
    }

    /// Returns the chain and the fields of its first certificate. Fails if a node or a client cannot use that certificate as its
    /// own.
    pub fn own_chain(&self) -> Result<(Certificates, Facts)> {
        let (chain, facts) = self.chain()?;
        check_key_type(&facts, self)?;
        if facts.is_version_1 {
            return Err(format!(
                "certificate {self} has X.509 version 1, which cannot name its host; issue it again with a subjectAltName \
                 (openssl x509 -req -extfile FILE), or use `dqlitepy certs`"
            ));
        }
        Ok((chain, facts))
    }

    /// Checks that the first certificate and `key` are usable together. Returns the pair and that certificate's fields.
    pub fn with_key(&self, key: &Self) -> Result<(CertifiedKey, Facts)> {
        let (chain, facts) = self.own_chain()?;
        key.file.as_deref().map_or(Ok(()), check_permissions)?;
        let private = encoding::private_key(key.bytes("key")?, &facts.key).map_err(|it| key.failed("key", it))?;
        // An ECDSA key has the certificate's public key by now, so rustls finds it invalid if it belongs to another certificate.
        let is_ecdsa = matches!(private, PrivateKeyDer::Sec1(_));
        let pair = CertifiedKey::from_der(chain, private, &provider()).map_err(|error| {
            if matches!(error, rustls::Error::InvalidCertificate(_)) {
                return self.failed("certificate", error);
            }
            if is_ecdsa || error == rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) {
                return format!("key {key} does not belong to the certificate {self}");
            }
            key.failed("key", error)
        })?;
        Ok((pair, facts))
    }

    fn chain(&self) -> Result<(Certificates, Facts)> {
        let chain = self.certificates("certificate")?;
        let facts = chain.first().and_then(|own| Facts::read(own));
        Ok((
            chain,
            facts.ok_or_else(|| self.failed("certificate", "it cannot be read"))?,
        ))
    }

    fn bytes(&self, what: &str) -> Result<&[u8]> {
        self.bytes.as_deref().map_err(|why| self.failed(what, why))
    }

    fn failed(&self, what: &str, why: impl Display) -> String {
        format!("{what} {self}: {why}")
    }
}

impl Display for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

fn check_key_type(facts: &Facts, certificate: &Content) -> Result<()> {
    /// The maximum size of our own RSA key, in bits. The `ring` crate verifies signatures of longer keys but cannot sign with
    /// them.
    const MOST_RSA_BITS: usize = 4096;
    let rule = match algorithm::rsa_bits(&facts.key) {
        Some(bits) if bits > MOST_RSA_BITS => "the RSA key of a node or a client has 4096 bits at most",
        _ if algorithm::is_supported_key(&facts.key) => return Ok(()),
        _ => algorithm::SUPPORTED,
    };
    Err(format!(
        "certificate {certificate} has a key of the type {}, which is not supported; {rule}",
        algorithm::key_name(&facts.key)
    ))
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
    Err(format!(
        "key {} can be used by other users (mode {:04o}); {advice}",
        path.display(),
        found.mode() & 0o7777
    ))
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
