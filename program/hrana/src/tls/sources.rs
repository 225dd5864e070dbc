//! Finds and reads certificates and keys. The node's own are found as in the library's `node/directory/tls_settings.rs`.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{env, fs};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::secret;
use dqlitepy_connect::authority::{ADMINISTRATOR, CERTIFICATE, CLIENT, KEY, Kind, READER};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

pub(crate) type Chain = Vec<CertificateDer<'static>>;

const BEGIN: &str = "-----BEGIN ";
const LONGEST_FILE: u64 = 4 << 20;

/// Each field is a path, or the content itself. A pool's file need not exist.
pub(crate) struct NodeSources {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
    pub(super) members: PathBuf,
    pub(super) administrators: PathBuf,
    pub(crate) clients: PathBuf,
    pub(crate) readers: PathBuf,
}

impl NodeSources {
    pub(crate) fn find(directory: &Path) -> Result<Self> {
        let variable = |name: &str| env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from);
        let pool = |kind: Kind| directory.join(kind.pool.unwrap_or(CERTIFICATE));
        let of_directory = Self {
            certificate: directory.join(CERTIFICATE),
            key: directory.join(KEY),
            members: directory.join(CERTIFICATE),
            administrators: variable("DQLITEPY_TLS_ADMIN_CA").unwrap_or_else(|| pool(ADMINISTRATOR)),
            clients: pool(CLIENT),
            readers: variable("DQLITEPY_TLS_READER_CA").unwrap_or_else(|| pool(READER)),
        };
        if of_directory.certificate.symlink_metadata().is_ok() || of_directory.key.symlink_metadata().is_ok() {
            return Ok(of_directory);
        }
        let Some((certificate, key)) = variable("DQLITEPY_TLS_CERT").zip(variable("DQLITEPY_TLS_KEY")) else {
            return Err(Failure::new(
                "--sql needs a cluster with TLS, whose authorities sign the tokens. What to do: run `dqlitepy secret FILE` \
                 once, and start each member with --tls-secret FILE; docs/operating/security.md has the steps for a cluster \
                 that is running",
            ));
        };
        Ok(Self {
            members: variable("DQLITEPY_TLS_CA").unwrap_or_else(|| certificate.clone()),
            clients: variable("DQLITEPY_TLS_CLIENT_CA").unwrap_or_default(),
            certificate,
            key,
            ..of_directory
        })
    }
}

/// What a source held at one moment.
#[derive(Clone, PartialEq)]
pub(super) struct Content {
    /// For messages. It never shows a key.
    pub(super) name: String,
    /// PEM or DER, or why the file cannot be read.
    bytes: std::result::Result<Vec<u8>, String>,
    is_missing: bool,
    is_open_to_others: bool,
}

impl Content {
    pub(super) fn read(source: &Path) -> Self {
        let (found, inline) = (fs::metadata(source), normalized(source.as_os_str().as_encoded_bytes()));
        let is_inline = found.is_err()
            && (is_pem(&inline) || der_certificates(&inline).is_some() || PrivateKeyDer::try_from(&*inline).is_ok());
        Self {
            name: if is_inline {
                "the given text".to_owned()
            } else {
                secret::file_name(source).into_owned()
            },
            bytes: match &found {
                _ if is_inline => Ok(inline),
                Ok(file) if !file.is_file() || file.len() > LONGEST_FILE => Err("not a small, regular file".to_owned()),
                _ => fs::read(source)
                    .map(|it| normalized(&it))
                    .map_err(|error| error.to_string()),
            },
            is_missing: !is_inline && matches!(source.try_exists(), Ok(false)),
            // Root may share a key with a group.
            is_open_to_others: found.is_ok_and(|it| it.mode() & (if it.uid() == 0 { 0o007 } else { 0o077 }) != 0),
        }
    }

    pub(super) fn refusal(&self, reason: &str) -> Failure {
        Failure::new(format!("--sql cannot use {}: {reason}", self.name))
    }

    fn bytes(&self) -> Result<&[u8]> {
        self.bytes.as_deref().map_err(|reason| self.refusal(reason))
    }

    pub(super) fn certificates(&self) -> Result<Chain> {
        let bytes = self.bytes()?;
        let found: Option<Chain> = match is_pem(bytes) {
            true => CertificateDer::pem_slice_iter(bytes).map(|it| it.ok()).collect(),
            false => der_certificates(bytes),
        };
        found
            .filter(|all| !all.is_empty() && all.iter().all(|it| der_certificates(it).is_some()))
            .ok_or_else(|| {
                self.refusal("a certificate is missing, damaged or cut off. What to do: supply the whole PEM file")
            })
    }

    /// A missing or empty file is a pool that trusts nobody.
    pub(super) fn pool(&self) -> Result<Chain> {
        match self.is_missing || self.bytes()?.is_empty() {
            true => Ok(Vec::new()),
            false => self.certificates(),
        }
    }

    pub(super) fn key(&self) -> Result<PrivateKeyDer<'static>> {
        let bytes = self.bytes()?;
        let key = PrivateKeyDer::from_pem_slice(bytes).or_else(|_| PrivateKeyDer::try_from(bytes.to_vec()));
        match key {
            Err(_) => Err(self.refusal("the key is missing, damaged or encrypted. What to do: supply PEM without a passphrase")),
            Ok(_) if self.is_open_to_others => Err(self.refusal(
                "other users can use this key. What to do: chmod 600 it; in Kubernetes, set `defaultMode: 0440` on its volume",
            )),
            Ok(key) => Ok(key),
        }
    }
}

fn is_pem(bytes: &[u8]) -> bool {
    String::from_utf8_lossy(bytes).contains(BEGIN)
}

fn der_certificates(mut bytes: &[u8]) -> Option<Chain> {
    let mut found = Chain::new();
    while found.is_empty() || !bytes.is_empty() {
        let (rest, _) = x509_parser::parse_x509_certificate(bytes).ok()?;
        found.push(bytes[..bytes.len() - rest.len()].to_vec().into());
        bytes = rest;
    }
    Some(found)
}

/// Undoes what variables do to a file: quotes, spaces or `\n` for line ends, and base64.
fn normalized(bytes: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(bytes).replace("\\r", "").replace("\\n", "\n");
    let text = text.trim().trim_matches(['\u{feff}', '"', '\'']);
    if !text.contains(BEGIN) {
        let digits: String = text.split_whitespace().collect();
        return STANDARD.decode(digits).unwrap_or_else(|_| bytes.to_vec());
    }
    let as_line = |part: &str| match part.starts_with("BEGIN ") || part.starts_with("END ") {
        true => format!("-----{part}-----\n"),
        false => format!("{part}\n"),
    };
    // A block that is commented out must stay so.
    let as_lines = |line: &str| match line.starts_with("-----") {
        true => line.split("-----").map(as_line).collect(),
        false => format!("{line}\n"),
    };
    text.lines()
        .map(as_lines)
        .collect::<Vec<String>>()
        .concat()
        .into_bytes()
}
