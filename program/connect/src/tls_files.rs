//! Writes certificates and keys, and puts those of a secret into a node's data directory.
//!
//! The library and the commands that get the directory find them there like any others. A node whose secret is forgotten at a
//! later start thus keeps its TLS.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use dqlitepy_base::failure::{Cause, Failure, Result, file_failed};
use dqlitepy_common::destination;
use tempfile::NamedTempFile;

use super::authority::{ADMINISTRATOR, CERTIFICATE, CLIENT, KEY, MEMBER, READER};
use super::tls_secret::TlsSecrets;

/// The first line of the files that may be replaced. Readers of PEM ignore it.
const DERIVED: &str = "Derived from the TLS secret. A start with --tls-secret replaces this file.\n";
/// The client's certificate and key for the program of `run`.
const PROGRAM: &str = "program.pem";
/// The member's previous certificate and key. The library signs a recovery with them, for hosts that have missed a rotation.
const FORMER: &str = "former.pem";

/// Returns the files of a data directory that differ from those of a secret, with their new content.
fn outdated(secrets: &TlsSecrets, dir: &Path) -> Result<Vec<(PathBuf, String)>> {
    let ((certificate, key), (program, program_key)) = (secrets.identity(&MEMBER)?, secrets.identity(&CLIENT)?);
    let mut files = vec![
        (PROGRAM, program + &program_key),
        (KEY, key),
        (CERTIFICATE, certificate),
    ];
    for kind in [CLIENT, ADMINISTRATOR, READER] {
        files.extend(kind.pool.zip(Some(secrets.pool(&kind)?)));
    }
    let mut changed = Vec::new();
    for (name, pem) in files {
        let (path, text) = (dir.join(name), format!("{DERIVED}{pem}"));
        match fs::read(&path) {
            Ok(present) if present == text.as_bytes() => {}
            Ok(present) if !present.starts_with(DERIVED.as_bytes()) => {
                return Err(Failure::new(format!(
                    "{} does not come from a secret. What to do: leave out --tls-secret, or move the directory's certificates \
                     and keys away on every member",
                    path.display()
                )));
            }
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(file_failed(&path)(error)),
            _ => changed.push((path, text)),
        }
    }
    Ok(changed)
}

/// Writes the certificates of a secret into a data directory. It replaces none of another origin.
pub fn install_secret(secrets: &TlsSecrets, dir: &Path) -> Result<()> {
    let changed = outdated(secrets, dir)?;
    // A running node would read the new files, and might lose its cluster.
    if !changed.is_empty() && dqlitepy::inspect_directory(dir).is_ok_and(|report| report["running"] == true) {
        return Err(Failure {
            cause: Cause::Internal,
            message: format!(
                "a node with other TLS settings runs on {}. What to do: stop it first",
                dir.display()
            ),
        });
    }
    make_dir(dir)?;
    renew(secrets, dir)
}

/// Makes a derived key private again. Kubernetes' `fsGroup` opens all files of a volume to the group.
pub fn protect_keys(dir: &Path) {
    for path in [KEY, PROGRAM, FORMER].map(|name| dir.join(name)) {
        if fs::metadata(&path).is_ok_and(|found| found.is_file() && found.mode() & 0o077 != 0 && found.uid() != 0)
            && fs::read(&path).is_ok_and(|pem| pem.starts_with(DERIVED.as_bytes()))
        {
            // If this fails, the library refuses the key and says why.
            let _ = fs::set_permissions(&path, Permissions::from_mode(0o600));
        }
    }
}

/// Replaces the certificates in the directory of this process's node, which then reads them.
pub fn renew(secrets: &TlsSecrets, dir: &Path) -> Result<()> {
    let mut changed = outdated(secrets, dir)?;
    if changed.iter().any(|(path, _)| path.ends_with(KEY))
        && let [Ok(certificate), Ok(key)] = [CERTIFICATE, KEY].map(|name| read(&dir.join(name)))
    {
        changed.insert(0, (dir.join(FORMER), certificate + &key));
    }
    let replace = || {
        // All are written first, so that a full or slow disk does not part the key from its certificate.
        let drafts = changed
            .iter()
            .map(|(path, text)| Ok((draft(dir, path, text, 0o600)?, path)));
        for (draft, path) in drafts.collect::<io::Result<Vec<_>>>()? {
            draft.persist(path)?;
        }
        File::open(dir)?.sync_all()
    };
    replace().map_err(file_failed(dir))?;
    log::info!("TLS: {}", secrets.describe()?);
    Ok(())
}

/// Returns the certificate and the key for the program of `run` as one PEM text, if the node's come from a secret.
pub fn program_identity(dir: &Path) -> Result<Option<String>> {
    let is_derived = fs::read(dir.join(CERTIFICATE)).is_ok_and(|pem| pem.starts_with(DERIVED.as_bytes()));
    is_derived.then(|| read(&dir.join(PROGRAM))).transpose()
}

pub fn make_dir(dir: &Path) -> Result<()> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.map_err(file_failed(dir))
}

pub fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).map_err(file_failed(path))
}

/// Replaces the file as a whole, because a node may be reading it.
pub fn write(path: &Path, text: &str, mode: u32) -> Result<()> {
    let folder = destination::folder(path);
    let replace = || -> io::Result<()> {
        draft(folder, path, text, mode)?.persist(path)?;
        File::open(folder)?.sync_all()
    };
    replace().map_err(file_failed(path))
}

fn draft(folder: &Path, path: &Path, text: &str, mode: u32) -> io::Result<NamedTempFile> {
    // A link is not followed: the user has named only the folder, whose owner could direct root's write to any file.
    destination::regular_file(path)?;
    let mut draft = NamedTempFile::new_in(folder).map_err(|error| destination::explain(path, error))?;
    if let Ok(former) = fs::metadata(path) {
        // After sudo the service still has to read it. Other users cannot give a file away.
        let _ = fchown(&draft, Some(former.uid()), Some(former.gid()));
    }
    draft.as_file().set_permissions(Permissions::from_mode(mode))?;
    draft.write_all(text.as_bytes())?;
    draft.as_file().sync_all()?;
    Ok(draft)
}
