//! Derives a cluster's authorities and certificates from one generated secret (docs/operating/security.md).
//!
//! Members of different releases must derive the same authorities. So the salt, the labels and the titles never change.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use dqlitepy_base::failure::{Failure, Result, quoted};
use dqlitepy_common::secret::{self, Secret, TLS_SECRET_PREFIX};
use rcgen::KeyPair;
use ring::digest::{SHA256, digest};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom, SystemRandom};

use super::authority::{Authority, Kind, MEMBER, certificate_failed};

pub const SECRET_VARIABLE: &str = "DQLITEPY_TLS_SECRET";
/// The first DNS name of all certificates. A peer with the same first name is accepted at any address.
pub const SHARED_NAME: &str = "cluster.dqlitepy.invalid";

const SALT: &[u8] = b"dqlitepy TLS secret 1";
/// What precedes the 32 bytes of an Ed25519 key in PKCS #8 (RFC 8410).
const PKCS8_HEADER: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
const LONGEST_FILE: u64 = 64 << 10;

/// The prefix, the format "1-", 256 random bits and a checksum, which tells it from a password or a damaged copy.
#[derive(PartialEq)]
pub struct TlsSecret(String);

impl TlsSecret {
    pub fn generate() -> Result<Self> {
        let mut random = [0; 32];
        let filled = SystemRandom::new().fill(&mut random);
        filled.map_err(|_| Failure::new("the system provides no random numbers"))?;
        Ok(Self::with_checksum(&hexadecimal(&random)))
    }

    fn with_checksum(digits: &str) -> Self {
        let checksum = hexadecimal(&digest(&SHA256, digits.as_bytes()).as_ref()[..4]);
        Self(format!("{TLS_SECRET_PREFIX}1-{digits}-{checksum}"))
    }

    fn parse(word: &str) -> Option<Self> {
        let digits = word.rsplit('-').nth(1).filter(|digits| digits.len() == 64)?;
        Some(Self::with_checksum(digits)).filter(|secret| secret.0 == word)
    }

    fn derive(&self, label: &str) -> Result<[u8; 32]> {
        let (mut bytes, info) = ([0; 32], [label.as_bytes()]);
        let key = Salt::new(HKDF_SHA256, SALT).extract(self.0.as_bytes());
        let filled = key
            .expand(&info, HKDF_SHA256)
            .and_then(|output| output.fill(&mut bytes));
        filled
            .map(|()| bytes)
            .map_err(|_| Failure::new("deriving a key from the secret failed"))
    }

    /// Returns a public name, by which operators compare the secrets of hosts.
    pub fn id(&self) -> Result<String> {
        Ok(hexadecimal(&self.derive("id")?[..4]))
    }

    /// Any 32 bytes are an Ed25519 key, and its signatures are deterministic. So all hosts get the same certificates.
    fn key(&self, label: &str) -> Result<KeyPair> {
        KeyPair::try_from([&PKCS8_HEADER[..], &self.derive(label)?].concat()).map_err(certificate_failed)
    }

    pub fn authority(&self, kind: &Kind) -> Result<Authority> {
        let title = format!("dqlitepy {} of the secret {}", kind.authority, self.id()?);
        Authority::new(&title, self.key(kind.authority)?, None)
    }
}

/// The content of a secret's file.
#[derive(PartialEq)]
pub struct TlsSecrets {
    pub signing: TlsSecret,
    /// During a rotation, the secret whose certificates are accepted too.
    pub other: Option<TlsSecret>,
}

impl TlsSecrets {
    /// `given` is the path of a file, or its content.
    pub fn read(given: &Secret) -> Result<Self> {
        let (given, path) = (given.expose(), Path::new(given.expose()));
        // Someone may have given a password in place of the path.
        let name = match path.exists() || given.starts_with(['/', '.']) {
            true => format!(" {}", secret::file_name(path)),
            false => String::new(),
        };
        let text = if given.contains(TLS_SECRET_PREFIX) {
            Ok(given.to_owned())
        } else {
            read_file(path)
        };
        let secrets = text.and_then(|text| Self::parse(&text));
        secrets.map_err(|reason| Failure::new(format!("the TLS secret{name} {reason}")))
    }

    fn parse(text: &str) -> std::result::Result<Self, String> {
        let text = text.replace("\\n", "\n").replace('\r', "\n");
        let lines = text.lines().filter_map(|line| line.split('#').next());
        let words = lines.flat_map(|line| line.split(|c: char| c.is_whitespace() || "\u{feff}\"',".contains(c)));
        let mut secrets = words.filter(|word| !word.is_empty()).map(TlsSecret::parse);
        match (secrets.next(), secrets.next(), secrets.next()) {
            (Some(Some(signing)), None, _) => Ok(Self { signing, other: None }),
            (Some(Some(signing)), Some(other @ Some(_)), None) => Ok(Self { signing, other }),
            (Some(Some(_)), Some(Some(_)), Some(Some(_))) => Err("holds more than two secrets".to_owned()),
            _ => Err(format!("is damaged, or was not generated. {ADVICE}")),
        }
    }

    pub fn all(&self) -> impl Iterator<Item = &TlsSecret> {
        [&self.signing].into_iter().chain(&self.other)
    }

    pub fn file_content(&self) -> String {
        self.all().map(|secret| secret.0.clone() + "\n").collect()
    }

    /// Returns the ids, beginning with the one in use.
    pub fn ids(&self) -> Result<Vec<String>> {
        self.all().map(TlsSecret::id).collect()
    }

    /// Names the secrets without revealing them.
    pub fn describe(&self) -> Result<String> {
        let other = self.other.as_ref().map(TlsSecret::id).transpose()?;
        let other = other
            .map(|id| format!(", and {id} is accepted too"))
            .unwrap_or_default();
        Ok(format!("the secret {} is in use{other}", self.signing.id()?))
    }

    /// Returns the certificates of the authorities that are trusted for a kind.
    pub fn pool(&self, kind: &Kind) -> Result<String> {
        self.all()
            .map(|secret| Ok(secret.authority(kind)?.certificate))
            .collect()
    }

    /// Returns a certificate followed by the members' authorities, and its key. It lasts as long as the secret.
    pub fn identity(&self, kind: &Kind) -> Result<(String, String)> {
        let key = self.signing.key(kind.owner)?;
        Ok((self.certify(kind, &key)?, key.serialize_pem()))
    }

    /// Returns such a certificate for another key.
    pub(super) fn certify(&self, kind: &Kind, key: &KeyPair) -> Result<String> {
        let names = [SHARED_NAME.to_owned()];
        let certificate = self
            .signing
            .authority(kind)?
            .sign(kind, kind.owner, &names, key, None)?;
        Ok(certificate + &self.pool(&MEMBER)?)
    }
}

const ADVICE: &str =
    "What to do: copy the file unchanged from a member; only for a new cluster, create one with `dqlitepy secret FILE`";

fn read_file(path: &Path) -> std::result::Result<String, String> {
    let unreadable = |error: io::Error| match (error.kind(), fs::metadata(path), rustix::process::geteuid().as_raw()) {
        (ErrorKind::PermissionDenied, Ok(found), user) if found.uid() != user => format!(
            "cannot be read, because it belongs to the user {}. What to do: use sudo for a command; if the service itself \
             says this, give it the file with `chown {user} {}`",
            found.uid(),
            quoted(path)
        ),
        (ErrorKind::PermissionDenied, ..) => {
            format!("cannot be read: {error}. What to do: let this user read the file, and enter the folders above it")
        }
        _ => format!("cannot be read: {error}. {ADVICE}"),
    };
    let found = fs::metadata(path).map_err(unreadable)?;
    // The same rule as for keys: root may share a file with a group.
    if found.is_file() && found.mode() & if found.uid() == 0 { 0o007 } else { 0o077 } != 0 {
        return Err(format!(
            "can be used by other users (mode {:04o}). What to do: chmod 600 it; in Kubernetes, set `defaultMode: 0440` on its \
             volume",
            found.mode() & 0o7777
        ));
    }
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(LONGEST_FILE).read_to_end(&mut bytes));
    read.map_err(unreadable)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02X}")).collect()
}
