//! Implements `dqlitepy secret`, which generates and rotates the secret of `--tls-secret`.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use dqlitepy_base::failure::{Failure, Result, file_failed};
use dqlitepy_base::report;
use dqlitepy_base::terminal::warn;
use dqlitepy_cluster::{Member, Survey};
use dqlitepy_connect::{self as connect, Connect, TlsSecret, TlsSecrets, tls_files};

use crate::config::Place;

/// These comments follow a file's second secret. Files from before 0.5 have none.
const NEW: &str = " # new";
const FORMER: &str = " # former";

#[derive(Args, Debug)]
pub(crate) struct SecretOptions {
    /// The file to create or rotate [default with --rotate: that of the configuration]
    #[arg(required_unless_present = "rotate")]
    file: Option<String>,
    /// Take one step in replacing the file's secret. After each step, copy the file to all members
    #[arg(long, value_name = "STEP")]
    rotate: Option<Step>,
    /// Refuse a step that would cut off a member of this cluster [default: that of the configuration, if it has this secret]
    #[arg(long, requires = "rotate")]
    cluster: Option<String>,
    /// Ask no cluster
    #[arg(long, requires = "rotate", conflicts_with = "cluster")]
    offline: bool,
    /// How long to wait for the members to have the last step
    #[arg(long, value_name = "SECONDS", default_value_t = 20, requires = "rotate")]
    timeout: u32,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Step {
    /// Add a new secret, which is accepted but not used
    Add,
    /// Use the other secret, and still accept the former one
    Switch,
    /// Remove the former secret
    Finish,
    /// Remove the new secret instead of switching to it
    Cancel,
}

pub(crate) fn secret(options: &SecretOptions, config: &Place) -> Result<i32> {
    let (file, cluster) = locate(options, config)?;
    let secrets = match options.rotate {
        None => create(Path::new(&file))?,
        Some(step) => rotate(&file, step, cluster.as_deref(), options.timeout)?,
    };
    let next = match options.rotate {
        None => ", and name it in --tls-secret or DQLITEPY_TLS_SECRET. Whoever has it controls the cluster",
        Some(Step::Add) => ", renew the certificates of any clients, and continue with --rotate switch",
        Some(Step::Switch) => ", renew the certificates of any clients again, and continue with --rotate finish",
        Some(Step::Finish | Step::Cancel) => "",
    };
    report::line(&format!("{file}: {}.", secrets.describe()?))?;
    report::line(&format!("Copy the file to all members{next}."))?;
    if options.rotate.is_some() && cluster.is_none() {
        report::line("No member was asked. Restart those that get the secret's content in a variable.")?;
    }
    Ok(0)
}

/// Returns the file, and the cluster to ask.
fn locate(options: &SecretOptions, config: &Place) -> Result<(String, Option<String>)> {
    let seeks_cluster = options.rotate.is_some() && options.cluster.is_none() && !options.offline;
    let settings = if seeks_cluster || options.file.is_none() {
        match config.read() {
            // The named secret may have nothing to do with this host's service.
            Err(failure) if options.file.is_some() && !config.is_named => {
                warn(&format!("Warning: the configuration is not used: {failure}"));
                None
            }
            read => read?,
        }
    } else {
        None
    }
    .unwrap_or_default();
    let configured = settings.get("tls-secret");
    let file = options.file.clone().or(configured.clone());
    let file =
        file.ok_or_else(|| Failure::new("no configuration has a tls-secret. What to do: name the secret's file"))?;
    let ids = |file: String| {
        TlsSecrets::read(&file.into())
            .and_then(|it| it.ids())
            .unwrap_or_default()
    };
    let is_same = configured
        .map(ids)
        .is_some_and(|theirs| ids(file.clone()).iter().any(|id| theirs.contains(id)));
    let cluster = settings
        .cluster()
        .filter(|_| seeks_cluster && (is_same || config.is_named));
    Ok((file, options.cluster.clone().or(cluster)))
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

fn rotate(file: &str, step: Step, cluster: Option<&str>, seconds: u32) -> Result<TlsSecrets> {
    let TlsSecrets { signing, other } = TlsSecrets::read(&file.to_owned().into())?;
    let path = fs::canonicalize(file).map_err(file_failed(Path::new(file)))?;
    let text = fs::read(&path).map_err(file_failed(&path))?;
    let mark = [NEW, FORMER]
        .into_iter()
        .find(|mark| text.trim_ascii_end().ends_with(mark.as_bytes()));
    let refuse = |reason| Err(Failure::new(format!("{file} holds {reason}")));
    let (signing, other, mark) = match (step, other, mark) {
        (Step::Add, None, _) => (signing, Some(TlsSecret::generate()?), NEW),
        (Step::Add, ..) => return refuse("two secrets already. What to do: continue with --rotate switch or finish"),
        (_, None, _) => return refuse("only one secret. What to do: begin with --rotate add"),
        (Step::Switch, Some(other), Some(FORMER)) => (other, Some(signing), NEW),
        (Step::Switch, Some(other), _) => (other, Some(signing), FORMER),
        (Step::Finish, _, Some(NEW)) => {
            return refuse("a new secret that is not in use. What to do: continue with --rotate switch or cancel");
        }
        (Step::Cancel, _, Some(FORMER)) => {
            return refuse("a new secret that is in use. What to do: continue with --rotate finish, or switch back");
        }
        (Step::Finish | Step::Cancel, ..) => (signing, None, ""),
    };
    let secrets = TlsSecrets { signing, other };
    if let Some(cluster) = cluster {
        check_members(cluster, file, &secrets.ids()?, seconds)?;
    }
    let mode = fs::metadata(&path).map_err(file_failed(&path))?.mode();
    tls_files::write(
        &path,
        &format!("{}{mark}\n", secrets.file_content().trim_end()),
        mode & 0o777,
    )?;
    Ok(secrets)
}

/// Waits until every member can work with one that has the secrets `next`.
fn check_members(cluster: &str, file: &str, next: &[String], seconds: u32) -> Result<()> {
    let options = Connect {
        tls_secret: Some(file.to_owned().into()),
        timeout: Some(seconds),
        ..Connect::default()
    };
    let connection = connect::connection(cluster, &options, seconds)?;
    let (client, began) = (connection.client()?, Instant::now());
    loop {
        let survey = Survey::take(&client, &connection.addresses)?;
        let problems = survey
            .members
            .iter()
            .filter_map(|it| Some(format!("{} {}", it.address, obstacle(it, next)?)));
        // Without a leader the list of members may be incomplete.
        let problems: Vec<String> = problems.chain(survey.problem.clone()).collect();
        if problems.is_empty() {
            return Ok(());
        }
        if began.elapsed().as_secs() >= seconds.into() {
            return Err(Failure::new(format!(
                "nothing was changed, because this step could cut a member off: {}. What to do: copy {file} to all members, \
                 and start or remove those that are down; --offline skips this check",
                problems.join("; ")
            )));
        }
        thread::sleep(Duration::from_millis(500));
    }
}

fn obstacle(member: &Member, next: &[String]) -> Option<String> {
    let (ids, signing) = (member.secret_ids(), next.first()?);
    Some(match ids.first() {
        None if member.reachable => "reports no secret".to_owned(),
        None => "is unreachable".to_owned(),
        Some(used) if !next.contains(used) => format!("uses the secret {used}"),
        Some(_) if !ids.contains(signing) => format!("does not accept the secret {signing}"),
        Some(_) => return None,
    })
}
