//! The course of `dqlitepy run`: the node starts, then the folder is prepared, then the program runs, and the node stops last.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dqlitepy::NodeState;
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_connect::{CERTIFICATE, KEY, authority, following_identity, tls_files};
use dqlitepy_files::Selection;
use dqlitepy_folder::protocol::DEFAULT_DIRECTORY;
use dqlitepy_folder::{Options, Rule, Served, Waiting, fence, utf8};
use dqlitepy_serve::{Server, forward_log};

use super::activity::Activity;
use super::companion::Companion;
use super::instances::{Instances, persist};
use super::member::Member;
use super::mount::{self, Mounted};
use super::options::Run;
use super::parts::Parts;
use super::reporter::Reporter;
use super::status::{Exit, NODE_FAILED};
use super::supervisor::Supervisor;
use super::{attach, deadlines, files, leaving, mode, privacy, program, settings, starting, strays};

/// The ports for a node without `--address`. They lie below those that the kernel hands out.
const PORTS: std::ops::Range<u16> = 19_000..20_000;
/// How long a new node that is refused the store of its backup tells that to the probes, before `run` ends.
const REFUSED_FOR: Duration = Duration::from_secs(30);
/// The exit code after SIGTERM, which supervisors count as a success.
const TERMINATED: i32 = 143;

pub(super) fn run(mut options: Run) -> std::result::Result<i32, Exit> {
    mount::prepare(&options)?;
    program::check(&options.program, !options.mount)?;
    let parts = (!options.mount).then(Parts::find).transpose()?;
    let mut rule = create_folders(&options)?;
    let selection = files::select(&options, &rule)?;
    options.node.backup.needs_files = !options.files.is_empty();
    // Jobs keep attaching to a predecessor for as long as this process waits for it.
    let mark = match attach::is_served(&rule.directory) {
        true => None,
        false => starting::mark(&rule.directory),
    };
    keep_on_loopback(&mut options, &rule.directory);
    check_bind(&options, &rule.directory)?;
    let has_address = rule.directory.join("info.yaml").exists();
    if options.private && options.node.require_tls == Some(false) {
        return Err(Failure::new("--private contradicts --require-tls no. What to do: leave out one of them").into());
    }
    if options.node.address.is_none() && options.node.cluster.is_empty() && !has_address {
        options.node.address = Some(match &options.node.bind {
            Some(bind) => bind.clone(),
            None => loopback_address(&rule.root)?,
        });
    }
    if options.node.slow_statement_ms.is_some_and(|ms| ms > 0) {
        let text = "--slow-statement-ms logs the program's commits and waits for the write lock, and the statements of other \
            clients. It cannot see the program's SELECTs and other statements, which run in the program's own process";
        log::info!("{text}");
    }
    let links = links_to_folders(&options, &rule);
    if options.mount {
        mount::go_beneath(&mut options, &mut rule)?;
    }
    let directory = utf8(&rule.directory)?.to_owned();
    let mut server = Server::new(&directory, &options.node)?;
    // A program that was written for a SQLite file expects no memory limit.
    if options.node.storage.is_none() {
        server.node.set_option("storage", "auto").map_err(Failure::from)?;
    }
    settings::publish(&server, &options, &rule.shown)?;
    server
        .service
        .add_note_source(move |note| note.set_start_problem(lost_link(&links).as_deref()));
    server.patience = REFUSED_FOR;
    server.has_balancer = options.instance.is_supervised();
    let service = Arc::clone(&server.service);
    let supervisor = Supervisor::new(true, move || service.begin_stopping())?;
    if options.instance.restarts() {
        supervisor.outlast_program();
    }
    forward_log(supervisor.waker())?;
    // The node has the connections of all of the program's processes.
    program::set_descriptor_limit(u64::MAX);

    let (mut joined, root) = (None, rule.root.clone());
    let ended = host(
        &mut server,
        &supervisor,
        &options,
        (rule, selection),
        parts.as_ref(),
        mark,
        &mut joined,
    );
    let interruption = supervisor.interruption().or(supervisor.departure());
    server.service.begin_stopping();
    let member = joined.filter(|_| supervisor.is_asked_to_end() && server.service.failure().is_none());
    let ended = match (
        ended,
        leaving::around_backup(member.as_ref(), options.instance.stop_timeout, || {
            server.finish_backup()
        }),
    ) {
        (Ok(code), Err(failure)) if matches!(code.or(interruption), Some(0 | TERMINATED)) => {
            Err(Exit(NODE_FAILED, failure.message))
        }
        (ended, Err(failure)) => {
            log::error!("{failure}");
            ended
        }
        (ended, Ok(())) => ended,
    };
    let stopped = server.stop();
    if let Err(error) = dqlitepy_mount::lock_if_prepared(&root) {
        log::warn!("locking {}: {error}", root.display());
    }
    match (ended, stopped) {
        (_, Err(failure)) => Err(Exit(NODE_FAILED, failure.message)),
        (Ok(Some(code)), _) => Ok(code),
        (Ok(None), _) => Ok(interruption.unwrap_or(NODE_FAILED)),
        (Err(exit), _) => Err(exit),
    }
}

/// Returns the program's exit code, or None if a signal or a failure of the node has prevented or ended it.
fn host(
    server: &mut Server<'_>,
    supervisor: &Supervisor,
    options: &Run,
    (rule, selection): (Rule, Selection),
    parts: Option<&Parts>,
    mark: Option<File>,
    joined: &mut Option<Member>,
) -> std::result::Result<Option<i32>, Exit> {
    let listed = listed(options, &server.address)?;
    // The cause may pass, like a port that is still in use, so a supervisor should try again.
    let is_held = || dqlitepy::inspect_directory(&rule.directory).is_ok_and(|report| report["running"] == true);
    let node = Arc::clone(&server.node);
    let is_stopped = || node.status().is_ok_and(|status| status.state == NodeState::Stopped);
    let failed = |failure: Failure| {
        let hint = format!(
            "; `dqlitepy run --attach {} -- PROGRAM` uses the running node",
            rule.directory.display()
        );
        Exit(
            NODE_FAILED,
            failure.message + if is_stopped() && is_held() { &hint } else { "" },
        )
    };
    let activity = Activity::shown_by(&server.service);
    // A process that is killed during a request to its own mount never ends.
    if let Some(name) = options.program.first().filter(|_| options.instance.one_instance)
        && !(options.mount && program::may_be_in(name, &rule.shown))
    {
        let _ = activity.program.set(name.clone());
    }
    let is_started = server
        .start()
        .map_err(|failure| match server.forbids_restart(&failure) {
            true => Exit(dqlitepy_serve::NEEDS_OPERATOR, failure.message),
            false => failed(failure),
        });
    if !is_started? {
        return Ok(None);
    }
    // A predecessor that has lost its mount locks the folder as it ends.
    dqlitepy_mount::unlock(&rule.root).map_err(|error| Exit(NODE_FAILED, error.to_string()))?;
    let mark = mark.or_else(|| starting::mark(&rule.directory));
    let member = Member {
        is_preferred: options.node.preferred_leader,
        node: Arc::clone(&server.node),
        address: server.address.clone(),
        directory: rule.directory.clone(),
    };
    let prepared = prepare(server, supervisor, options, &member, rule, &listed);
    if server.service.is_stopping() {
        return Ok(None);
    }
    let folder = prepared?;
    if options.instance.one_instance {
        folder.set_fence(fence::WAITING);
        deadlines::listen(&folder.record, &activity)
            .map_err(|error| Exit(NODE_FAILED, format!("listening for reapers: {error}")))?;
    }
    let agree = || mode::agree(&member, &options.instance).map(Some);
    if persist(&server.service, supervisor, agree)?.is_none() {
        return Ok(None);
    }
    let reporter = Reporter::new(&server.service, supervisor.waker());
    let files = files::start(reporter, server, options, &folder, selection, &listed, member.clone());
    if server.service.is_stopping() {
        return Ok(None);
    }
    let files = files?;
    let report_aside = |files| files::report_aside(member.clone(), files);
    let _aside = files.as_deref().map(report_aside).transpose()?;
    let _ = activity
        .files
        .set(files.as_ref().map(Arc::downgrade).unwrap_or_default());
    let mounted = options
        .mount
        .then(|| Mounted::start(server, options, &folder, files.as_deref(), supervisor.waker()))
        .transpose()?;
    // The folder refers to the service and the node, which a strong reference would keep for ever.
    let outside = Arc::downgrade(&folder.outside());
    server.service.add_note_source(move |note| {
        if let Some(outside) = outside.upgrade() {
            note.set_outside(&outside.paths());
            note.uses_folder = outside.uses_folder();
        }
    });
    let watch = || strays::watch(folder.outside(), Arc::clone(&activity), options.node.service);
    let _strays = options.mount.then(watch).transpose()?;
    let mut companions: Vec<&dyn Companion> = Vec::new();
    companions.extend(files.as_deref().map(|files| files as &dyn Companion));
    companions.extend(mounted.as_ref().map(|mount| mount as &dyn Companion));
    drop(mark);
    *joined = Some(member.clone());
    server.announce()?;
    let instances = Instances {
        options: &options.instance,
        program: &options.program,
        environment: &|lease| match parts {
            Some(parts) => parts.environment(&folder.record, lease),
            None => mount::environment(&folder.record.folder),
        },
        companions: &companions,
        folder: &folder,
        member: &member,
        service: &server.service,
        supervisor,
        activity: &activity,
    };
    instances.run()
}

fn prepare(
    server: &Server<'_>,
    supervisor: &Supervisor,
    options: &Run,
    member: &Member,
    rule: Rule,
    listed: &[String],
) -> Result<Served> {
    let reporter = Reporter::new(&server.service, supervisor.waker());
    let options = Options {
        is_waiting: options.instance.one_instance
            && Waiting::new(&*reporter).until_done(|| mode::is_active_elsewhere(member))?,
        address: server.address.clone(),
        listed: listed.to_vec(),
        import_from: options.import_from.clone(),
        keep_cluster: options.keep_cluster,
        was_ordinary_file: if options.files.is_empty() {
            None
        } else {
            Some(dqlitepy_files::is_indexed)
        },
        keep_deleted: options.keep_deleted,
        files: dqlitepy_folder::Patterns::new("--files", &rule.shown, &options.files)?,
        extension: [
            extension_settings(options, &rule.directory, listed)?,
            privacy::extension_setting(options, &rule.directory, &server.address),
        ]
        .concat(),
    };
    Served::start(reporter, &server.node, rule, options)
}

fn create_folders(options: &Run) -> Result<Rule> {
    let root = options
        .databases
        .as_ref()
        .ok_or_else(|| Failure::new("--databases is missing"))?;
    if root.is_file() {
        return Err(Failure::new(format!(
            "--databases {}: that is a file. What to do: name its folder",
            root.display()
        )));
    }
    let directory = options.dir.clone().unwrap_or_else(|| root.join(DEFAULT_DIRECTORY));
    let failed = |path: &Path, option: &str, error: io::Error| {
        Failure::new(format!(
            "the folder {} cannot be created: {error}. What to do: correct {option}, create the folder for this user, or \
             unlock it if it is encrypted",
            path.display()
        ))
    };
    if !directory.starts_with(root) {
        options.node.check_parent(&directory)?;
    }
    // Only a new node needs this check. An existing one founds no cluster, and fills the folder again.
    if !directory.join("info.yaml").exists() {
        options.node.check_parent(root)?;
    }
    fs::create_dir_all(root).map_err(|error| failed(root, "--databases", error))?;
    let option = if options.dir.is_some() { "--dir" } else { "--databases" };
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&directory)
        .map_err(|error| failed(&directory, option, error))?;
    Rule::new(root, &directory, &options.except)?.with_files(&options.files)
}

/// Returns the given paths of the folder and the data directory, each with the place to which it leads. The node gets only the
/// places, so the node's own check does not see the links.
fn links_to_folders(options: &Run, rule: &Rule) -> Vec<(PathBuf, PathBuf)> {
    let root = options.databases.clone().unwrap_or_default();
    let directory = options.dir.clone().unwrap_or_else(|| root.join(DEFAULT_DIRECTORY));
    let is_root = |it: &Path| it.canonicalize().is_ok_and(|it| it == rule.root);
    [(root, &rule.root), (directory, &rule.directory)]
        .into_iter()
        .filter_map(|(path, place)| Some((std::path::absolute(path).ok()?, place.clone())))
        // A path inside the mounted folder is skipped, because the mount hides the links beneath it.
        .filter(|(path, place)| path != place && !(options.mount && path.ancestors().skip(1).any(is_root)))
        .collect()
}

fn lost_link(links: &[(PathBuf, PathBuf)]) -> Option<String> {
    let (path, place) = links
        .iter()
        .find(|(path, place)| path.canonicalize().ok().as_ref() != Some(place))?;
    Some(format!(
        "{} no longer leads to {}; restore that link",
        path.display(),
        place.display()
    ))
}

/// The image sets `DQLITEPY_BIND`, which must not open a lone program's databases to the network.
fn keep_on_loopback(options: &mut Run, directory: &Path) {
    let node = &mut options.node;
    let is_wildcard = |bind: &mut String| bind.parse::<SocketAddr>().is_ok_and(|at| at.ip().is_unspecified());
    let known = dqlitepy::directory_addresses(directory.join("info.yaml")).unwrap_or_default();
    let is_own_choice = |at: SocketAddr| at.ip().is_loopback() && PORTS.contains(&at.port());
    let is_local = known.iter().all(|it| it.parse().is_ok_and(is_own_choice));
    if is_local && node.address.is_none() && node.cluster.is_empty() && node.bind.take_if(is_wildcard).is_some() {
        log::info!("the node listens only on loopback: a --bind to all interfaces needs --address");
    }
}

/// Refuses a `--bind` that leaves nothing listening at the loopback address that an earlier start has chosen.
fn check_bind(options: &Run, directory: &Path) -> Result<()> {
    let known = dqlitepy::directory_addresses(directory.join("info.yaml")).unwrap_or_default();
    match [known.first(), options.node.bind.as_ref()].map(|it| it?.parse::<SocketAddr>().ok()) {
        [Some(known), Some(bind)]
            if options.node.address.is_none() && known.ip().is_loopback() && known.port() != bind.port() =>
        {
            Err(Failure::new(format!(
                "the node's address is {known}, but it would listen at {bind}. What to do: leave out --bind, or set \
                 DQLITEPY_BIND to an empty value"
            )))
        }
        _ => Ok(()),
    }
}

/// Chooses a free port by the folder's path, so that programs which run at different times rarely get the same one.
fn loopback_address(root: &Path) -> Result<String> {
    let first = twox_hash::XxHash3_64::oneshot(root.as_os_str().as_encoded_bytes()) as usize % PORTS.len();
    let mut addresses = PORTS
        .cycle()
        .skip(first)
        .take(PORTS.len())
        .map(|port| format!("127.0.0.1:{port}"));
    let free = addresses.find(|address| TcpListener::bind(address).is_ok());
    free.ok_or_else(|| Failure::new("no port on 127.0.0.1 is free. What to do: say --address HOST:PORT"))
}

/// Returns this host's address, and then the others of `--cluster`.
fn listed(options: &Run, address: &str) -> Result<Vec<String>> {
    let others = options
        .node
        .cluster
        .split(',')
        .map(str::trim)
        .filter(|it| !it.is_empty() && *it != address);
    let listed: Vec<String> = std::iter::once(address).chain(others).map(str::to_owned).collect();
    match &options.import_from {
        Some(host) if !listed.contains(host) => Err(Failure::new(format!(
            "--import-from {host}: that is no host of --cluster. What to do: name one of {}",
            listed.join(", ")
        ))),
        _ => Ok(listed),
    }
}

/// Returns the settings with which the program's processes reach the cluster.
fn extension_settings(options: &Run, directory: &Path, listed: &[String]) -> Result<Vec<String>> {
    let mut settings = vec![
        "vfs".to_owned(),
        "dqlitepy".to_owned(),
        "cluster".to_owned(),
        listed.join(","),
        "local_node".to_owned(),
        listed[0].clone(),
    ];
    // The program inherits a certificate that the environment names.
    if std::env::var_os("DQLITEPY_TLS_CERT").is_none_or(|it| it.is_empty()) && directory.join(CERTIFICATE).exists() {
        let path = |file| utf8(&directory.join(file)).map(str::to_owned);
        let file = options
            .node
            .tls_secret
            .as_ref()
            .filter(|it| Path::new(it.expose()).is_file());
        let (certificate, key) = match (file, tls_files::program_identity(directory)?) {
            (Some(secret), _) => following_identity(secret, &authority::CLIENT)?,
            (None, Some(derived)) => (derived.clone(), derived),
            (None, None) => (path(CERTIFICATE)?, path(KEY)?),
        };
        settings.extend(["tls_cert".to_owned(), certificate, "tls_key".to_owned(), key]);
    }
    Ok(settings)
}
