//! `run --files`: connects the crate `dqlitepy-files` to the options and to the program's starts.

use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_cluster::leases::SetAside;
use dqlitepy_common::prometheus;
use dqlitepy_common::threads::SpawnDetached;
use dqlitepy_files::{DATABASE, Files, FirstStart, INDEX_FILE, Selection, is_in_use, local_files};
use dqlitepy_folder::{Databases, Host, Rule, Served, Waiting};
use dqlitepy_serve::{Server, ServerOptions, StorageMode};

use super::companion::Companion;
use super::member::{Member, PATIENCE};
use super::options::Run;
use super::periodic::Periodic;

pub const NEEDS_CHOICE: &str =
    "--files needs --mount or --no-mount, because without the mount a takeover can damage files that change";
/// The variables that may name a file with a secret of the node.
const SECRETS: [&str; 10] = [
    "DQLITEPY_TLS_SECRET",
    "DQLITEPY_TLS_KEY",
    "DQLITEPY_TLS_CERT",
    "DQLITEPY_RESTORE_IDENTITY",
    "AWS_CONFIG_FILE",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AZURE_FEDERATED_TOKEN_FILE",
    "GOOGLE_APPLICATION_CREDENTIALS",
];
const MOST_NAMED: usize = 5;
/// The pause before the second search for local files. Each further one is four times as long.
const FIRST_PAUSE: Duration = Duration::from_secs(5);
/// The shortest pause between two counts of the files that are set aside, and the pause as a multiple of a count's duration.
const COUNT_EVERY: Duration = Duration::from_secs(5);
const COUNT_REST: u32 = 200;

/// Checks the options. Without `--files`, it selects what `--files '*'` would.
pub(super) fn select(options: &Run, rule: &Rule) -> Result<Selection> {
    let (is_wanted, all) = (!options.files.is_empty(), ["*".to_owned()]);
    let patterns = if is_wanted { &options.files[..] } else { &all[..] };
    let selection = Selection::new(
        &rule.root,
        patterns,
        &options.except,
        &private_paths(&rule.directory, &options.node),
    )?;
    let is_in_memory = || match options.node.storage {
        Some(mode) => matches!(mode, StorageMode::Memory),
        None if options.node.packed_log == Some(true) => false,
        None => {
            ["info.yaml", "metadata1"]
                .iter()
                .any(|name| rule.directory.join(name).exists())
                && dqlitepy::inspect_directory(&rule.directory).is_ok_and(|report| report["storage"] == "memory")
        }
    };
    if is_wanted && !options.mount && !options.no_mount {
        return Err(Failure::new(format!(
            "{NEEDS_CHOICE}. What to do: add --mount, or --no-mount if the program writes each file only once. In a \
             configuration file, set `mount = true` or `mount = false`"
        )));
    }
    if is_wanted && is_in_memory() {
        return Err(Failure::new(
            "--files needs file mode. What to do: add --storage file, on all hosts",
        ));
    }
    if is_wanted && selection.excludes_everything() {
        return Err(Failure::new(
            "--files cannot replicate a backup store. What to do: give the store a folder of its own",
        ));
    }
    Ok(selection)
}

fn private_paths(directory: &Path, node: &ServerOptions) -> Vec<PathBuf> {
    let mut paths = node.backup.local_paths();
    paths.push(directory.to_owned());
    paths.extend(node.tls_secret.as_ref().map(|secret| PathBuf::from(secret.expose())));
    paths.extend(SECRETS.into_iter().filter_map(std::env::var_os).map(PathBuf::from));
    // The folder may be the home of the service's user.
    paths.extend(
        std::env::home_dir()
            .iter()
            .flat_map(|home| [".aws", ".config/gcloud"].map(|it| home.join(it))),
    );
    paths
}

/// Starts the replication, or says which files stay on this host.
pub(super) fn start(
    host: Arc<dyn Host>,
    server: &Server<'_>,
    options: &Run,
    folder: &Served,
    selection: Selection,
    listed: &[String],
    member: Member,
) -> Result<Option<Arc<Files>>> {
    if options.files.is_empty() {
        // Opening a database adds it to the cluster's list, so a plain `run` avoids that.
        let may_be_used = options.instance.one_instance
            || options.instance.all_hosts
            || options.node.backup.restores()
            || has_replicated(folder.databases().rule());
        if may_be_used && Waiting::new(&*host).until_done(|| Ok(is_in_use(&server.node.open(DATABASE)?)?))? {
            return Err(Failure::new(format!(
                "the cluster replicates files, which would be outdated on this host. What to do: add --one-instance and \
                 --files, or end that for all hosts with `dqlitepy delete CLUSTER {DATABASE}`"
            )));
        }
        let databases = folder.databases();
        // A new program creates its files later.
        if !tell_of_local_files(&selection, &databases) {
            let look_after = move |round| {
                thread::sleep(FIRST_PAUSE * 4_u32.pow(round));
                host.is_stopping() || tell_of_local_files(&selection, &databases)
            };
            let _ = thread::Builder::new()
                .name("run-local-files".to_owned())
                .spawn_detached(move || (0..10).any(look_after));
        }
        return Ok(None);
    }
    let first_start = FirstStart {
        address: &server.address,
        listed,
        import_from: options.import_from.as_deref(),
        keep_cluster: options.keep_cluster,
    };
    let files = Arc::new(Files::start(
        &host,
        &server.node,
        selection,
        folder.databases(),
        &first_start,
        Arc::new(move |leader| member.term_without_backups(leader)),
    )?);
    folder.set_barrier(files.barrier());
    let measured = Arc::downgrade(&files);
    server.service.add_metrics(move || {
        let files = measured.upgrade();
        let gauges = [
            (
                "dqlitepy_files_failing",
                "1 while the active host cannot store a file, or a waiting one cannot write one.",
                usize::from(files.as_ref().is_some_and(|files| files.problem().is_some())),
            ),
            (
                "dqlitepy_files_unsafe",
                "The files that this host cannot copy safely without --mount.",
                files.map_or(0, |files| files.count_unsafe()),
            ),
        ];
        gauges
            .map(|(name, help, value)| prometheus::metric(name, "gauge", help, [("", value)]))
            .concat()
    });
    Ok(Some(files))
}

/// Tells the cluster what this host has set aside, for `status`.
pub(super) fn report_aside(member: Member, files: &Files) -> Result<Periodic> {
    let (aside, mut reported) = (Arc::clone(&files.aside), None);
    Periodic::start("run-aside", Duration::ZERO, move || {
        let began = Instant::now();
        let (files, bytes) = aside.totals();
        let (found, spent) = ((files > 0).then_some(SetAside { files, bytes }), began.elapsed());
        if reported != Some(found) {
            let done = member
                .leases(PATIENCE)
                .and_then(|it| it.report_aside(&member.address, found));
            reported = done.ok().map(|()| found);
        }
        (spent * COUNT_REST).clamp(COUNT_EVERY, 12 * COUNT_EVERY)
    })
}

fn has_replicated(rule: &Rule) -> bool {
    rule.directory.join(INDEX_FILE).exists()
}

/// Returns false if there are none.
fn tell_of_local_files(selection: &Selection, databases: &Databases) -> bool {
    let found = local_files(selection, databases, MOST_NAMED + 1);
    let names: Vec<_> = found.iter().take(MOST_NAMED).map(|path| format!("{path:?}")).collect();
    if !names.is_empty() {
        let more = if found.len() > MOST_NAMED { " and more" } else { "" };
        let advice = "--one-instance --files '*' replicates them";
        log::info!(
            "these files would stay behind if this host were lost: {}{more}. {advice}",
            names.join(", ")
        );
    }
    !names.is_empty()
}

/// Writes the stored files for `folder export`.
pub(super) fn export(
    host: Arc<dyn Host>,
    server: &Server<'_>,
    rule: &Rule,
    node: &ServerOptions,
    databases: &[String],
) -> Result<()> {
    let selection = Selection::new(&rule.root, &[], &[], &private_paths(&rule.directory, node))?;
    dqlitepy_files::export(host, &server.node, rule, selection, databases)
}

/// Stores the program's last changes. Without a majority, that could outlast the lease.
fn finish_while(files: &Files, has_lease: &dyn Fn() -> bool) -> std::result::Result<(), String> {
    thread::scope(|scope| {
        let (done, result) = mpsc::channel();
        let thread = thread::Builder::new().spawn_scoped(scope, move || drop(done.send(files.finish())));
        thread.map_err(|error| format!("starting a thread: {error}"))?;
        loop {
            match result.recv_timeout(Duration::from_millis(100)) {
                Ok(finished) => return finished,
                Err(mpsc::RecvTimeoutError::Timeout) if has_lease() => {}
                Err(_) => {
                    return files
                        .abandon()
                        .and(Err("the lease has ended before the files were stored".to_owned()));
                }
            }
        }
    })
}

impl Companion for Files {
    fn before_start(&self, fence: &str) -> Result<()> {
        self.activate(fence)
    }

    fn after_end(&self, has_lease: &dyn Fn() -> bool) -> Result<()> {
        let finished = if has_lease() {
            finish_while(self, has_lease)
        } else {
            self.abandon()
        };
        self.wait()?;
        finished.map_err(Failure::new)
    }

    fn reason_to_restart(&self) -> Option<&'static str> {
        self.is_superseded()
            .then_some("its files were restored or its folder was replaced")
    }
}
