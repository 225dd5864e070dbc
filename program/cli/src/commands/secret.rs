//! Implements `dqlitepy secret`, which generates and rotates the secret of `--tls-secret`.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use clap::{Args, ValueEnum};
use dqlitepy_base::failure::{Failure, Result, file_failed};
use dqlitepy_base::report;
use dqlitepy_connect::{TlsSecret, TlsSecrets, tls_files};

#[derive(Args, Debug)]
pub(crate) struct SecretOptions {
    /// The file to create
    file: String,
    /// Take one step in replacing the file's secret. After each step, copy the file to all members and restart them one by one
    #[arg(long, value_name = "STEP")]
    rotate: Option<Step>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Step {
    /// Add a new secret, which is accepted but not used
    Add,
    /// Use the other secret, and still accept the former one
    Switch,
    /// Remove the secret that is not in use
    Finish,
}

pub(crate) fn secret(options: &SecretOptions) -> Result<i32> {
    let secrets = match options.rotate {
        None => create(Path::new(&options.file))?,
        Some(step) => rotate(&options.file, step)?,
    };
    let next = match options.rotate {
        None => "and name it in --tls-secret or DQLITEPY_TLS_SECRET. Whoever has it controls the cluster",
        Some(Step::Add) => "restart them one by one, and continue with --rotate switch",
        Some(Step::Switch) => {
            "but first give the clients new certificates from it. Restart the members one by one, and continue with --rotate finish"
        }
        Some(Step::Finish) => "and restart them one by one",
    };
    report::line(&format!("{}: {}.", options.file, secrets.describe()?))?;
    report::line(&format!("Copy the file to all members, {next}."))?;
    Ok(0)
}

fn create(path: &Path) -> Result<TlsSecrets> {
    let secrets = TlsSecrets {
        signing: TlsSecret::generate()?,
        other: None,
    };
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    match file.and_then(|mut file| {
        file.write_all(secrets.file_content().as_bytes())
            .and_then(|()| file.sync_all())
    }) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(Failure::new(format!(
            "{} exists, and was not changed. What to do: name another file, or replace its secret with --rotate add",
            path.display()
        ))),
        written => written.map(|()| secrets).map_err(file_failed(path)),
    }
}

fn rotate(file: &str, step: Step) -> Result<TlsSecrets> {
    let TlsSecrets { signing, other } = TlsSecrets::read(&file.to_owned().into())?;
    let refuse = |reason| Err(Failure::new(format!("{file} holds {reason}")));
    let (signing, other) = match (step, other) {
        (Step::Add, None) => (signing, Some(TlsSecret::generate()?)),
        (Step::Switch, Some(other)) => (other, Some(signing)),
        (Step::Finish, Some(_)) => (signing, None),
        (Step::Add, Some(_)) => {
            return refuse("two secrets already. What to do: continue with --rotate switch or finish");
        }
        (_, None) => return refuse("only one secret. What to do: begin with --rotate add"),
    };
    let secrets = TlsSecrets { signing, other };
    let path = fs::canonicalize(file).map_err(file_failed(Path::new(file)))?;
    let mode = fs::metadata(&path).map_err(file_failed(&path))?.mode();
    tls_files::write(&path, &secrets.file_content(), mode & 0o777)?;
    Ok(secrets)
}
