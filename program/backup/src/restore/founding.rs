//! `serve --restore-from`: fills a cluster from a store when the cluster is founded.
//!
//! Two records let an interrupted restore resume. A file in the data directory exists until the node's first start is
//! complete. A database in the cluster, the claim, names the member that restores; the other members wait while it exists.
//!
//! Until its first start is complete, each member holds all clients back. Only sessions of the node's own process get
//! through, so the member that restores has to be the leader.

use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use dqlitepy::{Connection as Session, Node, RestoreMode, Role};
use dqlitepy_base::failure::{Cause, Failure, Result};
use dqlitepy_common::reserved::CLAIM_SCHEMA;
use dqlitepy_common::secret::Secret;
use dqlitepy_common::sql::quoted_text;

use super::plan::Choice;
use super::{ancestors, files, first_start, folder, successor};
use crate::archive::{catalog, losses};
use crate::clock::Time;
use crate::cluster::connection::{Connection, text_rows};
use crate::cluster::databases;
use crate::cluster::source::CLAIM_DATABASE;
use crate::format::codec::Identities;
use crate::format::names::ClusterId;
use crate::format::paths::{CATALOG, is_generated};
use crate::store::{self, Store};
use crate::temporary::{self, TemporaryFile};
use crate::writing::files_first::FILES;
use crate::writing::job::Job;

const PENDING_FILE: &str = "restore-pending";
/// How long a member that joins an empty cluster waits for the founder's claim.
const CLAIM_WAIT: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// A node whose first start is not complete.
pub struct FirstStart {
    file: PathBuf,
    /// An earlier start was interrupted, so the library no longer knows whether this node founded the cluster.
    is_resumed: bool,
    /// None if the option was removed after an earlier attempt.
    origin: Option<Origin>,
}

/// The backup from which a new cluster is filled.
struct Origin {
    store: Box<dyn Store>,
    identities: Identities,
    /// None for the newest state.
    time: Option<Time>,
    /// Chooses between several clusters that have written to the store.
    cluster: Option<ClusterId>,
}

impl Origin {
    /// Returns the options of `serve` that choose this state. `cluster` is the one whose data is restored.
    fn options(&self, cluster: ClusterId) -> String {
        let options = [
            Some(format!("--restore-from {}", self.store.name())),
            self.time.map(|time| format!("--restore-time {time}")),
            cluster.known().map(|id| format!("--restore-from-cluster {id}")),
        ];
        options.into_iter().flatten().collect::<Vec<_>>().join(" ")
    }
}

/// The running node.
pub struct Member<'a> {
    pub node: &'a Node,
    /// The node's address and the timeout, for requests that go through the network.
    pub connection: &'a Connection,
    pub has_founded: bool,
    pub directory: &'a Path,
    /// The node's backup, if it goes to the store from which the node restores.
    pub continuation: Option<&'a Job>,
    /// Whether the member's program runs with `--files`.
    pub needs_files: bool,
    /// Is called again and again during the restore, and returns false to cancel it.
    pub proceed: &'a dyn Fn() -> bool,
}

impl FirstStart {
    /// Returns None if this start has nothing to restore or to wait for. Must be called before the node is created.
    pub fn detect(
        directory: &str,
        store: Option<&str>,
        identity: Option<&Secret>,
        time: Option<Time>,
        cluster: Option<ClusterId>,
    ) -> Result<Option<Self>> {
        let file = Path::new(directory).join(PENDING_FILE);
        // The file that this program writes is empty. Any other file with that name is the user's.
        let is_resumed = file.symlink_metadata().is_ok_and(|it| it.is_file() && it.len() == 0);
        let is_new = || !dqlitepy::inspect_directory(directory).is_ok_and(|found| found["node"]["address"].is_string());
        if !(is_resumed || (store.is_some() && is_new())) {
            if time.is_some() {
                log::warn!(
                    "--restore-time is ignored, because this node has data. What to do: remove the option, or \
                     the next rebuild may refuse to start; `dqlitepy restore --time` sets a running cluster back"
                );
            }
            return Ok(None);
        }
        if !is_resumed && file.symlink_metadata().is_ok() {
            return Err(Failure::new(format!(
                "no node has written {}, but a restore needs that name. What to do: give the node a directory of its own, or move \
                 the file away",
                file.display()
            )));
        }
        let origin = store.map(|store| {
            Ok::<_, Failure>(Origin {
                store: store::open(store, false)?,
                identities: Identities::read(identity)?,
                time,
                cluster,
            })
        });
        let origin = origin.transpose()?;
        let create = || {
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
            File::create(&file)?;
            File::open(directory)?.sync_all()
        };
        create().map_err(|error| Failure::new(format!("cannot create {}: {error}", file.display())))?;
        Ok(Some(Self {
            file,
            is_resumed,
            origin,
        }))
    }

    /// Restores the cluster if this member has to, or waits for the member that does. The node must hold its clients back.
    pub fn complete(self, member: &Member<'_>) -> Result<()> {
        temporary::remove_leftovers(&self.file.with_file_name(".").to_string_lossy());
        let address = &member.connection.addresses;
        let (began, mut has_logged) = (Instant::now(), false);
        loop {
            let claim = match read_claim(member.connection) {
                // The founder has stopped, or an election is under way.
                Err(failure) if failure.is_safe_to_retry() => Claim::Unknown,
                claim => claim?,
            };
            match (claim, &self.origin) {
                // A container may get a new address after a failed start.
                (Claim::By(owner), origin) if owner == *address || is_alone(member.connection) => {
                    let claim = databases::open(member.connection, CLAIM_DATABASE)?;
                    if let Some(origin) = origin {
                        as_leader(member.connection, || restore(origin, member, &claim)).map_err(explain)?;
                    } else {
                        successor::forget_owner(member.directory)?;
                    }
                    databases::remove(&claim)?;
                    break;
                }
                (Claim::Unknown, _) => {}
                (_, None) => break,
                (Claim::By(owner), _) => {
                    if !std::mem::replace(&mut has_logged, true) {
                        log::info!("waiting for {owner}, which restores the cluster");
                    }
                }
                (Claim::None { is_empty }, _) if member.has_founded || (self.is_resumed && is_empty) => {
                    // If several members try, the first one wins.
                    let sql = format!(
                        "BEGIN IMMEDIATE; CREATE TABLE IF NOT EXISTS owner AS SELECT {} AS address; {CLAIM_SCHEMA}; COMMIT",
                        quoted_text(address)
                    );
                    databases::open(member.connection, CLAIM_DATABASE)?.execute_batch(&sql)?;
                    continue;
                }
                (Claim::None { is_empty }, Some(Origin { store, .. })) => {
                    let has_backups = || {
                        first_start::require_store(&**store, cluster_of(member)?)?;
                        losses::has_backups(&**store)
                    };
                    // If the store has backups, an empty member waits for the founder's claim. If the store is missing, the
                    // member fails rather than serve an empty cluster.
                    let expects_claim = if is_empty { has_backups() } else { Ok(false) };
                    if began.elapsed() >= CLAIM_WAIT || matches!(expects_claim, Ok(false)) {
                        expects_claim.map_err(explain)?;
                        log::info!("this node has joined a cluster, so it restores nothing itself");
                        break;
                    }
                }
            }
            if !(member.proceed)() {
                return Err(Failure::interrupted());
            }
            thread::sleep(LOOK_EVERY);
        }
        let removed = fs::remove_file(&self.file).and_then(|()| File::open(self.file.with_file_name("."))?.sync_all());
        match removed {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(Failure::new(format!("cannot remove {}: {error}", self.file.display())))
            }
            _ => Ok(()),
        }
    }
}

fn cluster_of(member: &Member<'_>) -> Result<Option<ClusterId>> {
    let status = member.connection.client()?.status(&member.connection.addresses)?;
    Ok(status["cluster_id"].as_str().and_then(|id| ClusterId::parse(id).ok()))
}

fn is_alone(connection: &Connection) -> bool {
    let members = || Ok::<_, Failure>(connection.client()?.members()?);
    members().is_ok_and(|members| members.iter().map(|it| &it.address).eq([&connection.addresses]))
}

/// Runs `work`, and meanwhile takes the leadership back whenever another member has it.
fn as_leader(connection: &Connection, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let take_leadership = || -> Result<()> {
        let (client, address) = (connection.client()?, &connection.addresses);
        if client.leader()? == *address {
            return Ok(());
        }
        for own in client.members()?.iter().filter(|member| member.address == *address) {
            if own.role != Role::Voter {
                client.assign(own.id, Role::Voter)?;
            }
            client.transfer(Some(own.id))?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        // Dropping the sender ends the thread.
        let (_working, ended) = mpsc::channel::<()>();
        let watch = move || {
            while ended.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Timeout) {
                // A failed attempt is repeated. If all fail, `work` times out and reports that.
                let _ = take_leadership();
            }
        };
        let spawned = thread::Builder::new().spawn_scoped(scope, watch);
        spawned.map_err(|error| Failure::new(format!("starting a thread: {error}")))?;
        work()
    })
}

/// What the cluster says about its restore.
enum Claim {
    /// The member at this address restores.
    By(String),
    /// No member restores; `is_empty` if the cluster has no tables.
    None { is_empty: bool },
    /// The cluster cannot be asked at the moment.
    Unknown,
}

fn read_claim(connection: &Connection) -> Result<Claim> {
    let Some(mut listed) = databases::ask_leader(&connection.client()?)? else {
        return Ok(Claim::None { is_empty: false });
    };
    listed.retain(databases::Listed::has_tables);
    if listed.iter().all(|database| database.name != CLAIM_DATABASE) {
        return Ok(Claim::None {
            is_empty: listed.is_empty(),
        });
    }
    // The owner may delete the database at this moment.
    let owner = text_rows(
        &databases::open(connection, CLAIM_DATABASE)?,
        "SELECT address FROM owner",
    );
    Ok(owner.map_or(Claim::Unknown, |rows| Claim::By(rows.concat().concat())))
}

fn explain(failure: Failure) -> Failure {
    Failure {
        message: format!(
            "--restore-from: {failure}. The next start continues the restore; a start without the option abandons it"
        ),
        ..failure
    }
}

/// Restores the databases that an earlier start has not restored yet. `claim` records each one before it is filled.
fn restore(origin: &Origin, member: &Member<'_>, claim: &Session) -> Result<()> {
    let (store, identities) = (&*origin.store, &origin.identities);
    let begun = text_rows(claim, "SELECT name FROM begun")?.concat();
    let mut complete = Vec::new();
    for database in begun {
        // A restore is atomic, so one that was begun and has left content is complete.
        if databases::has_content(&open(member, &database)?)? {
            complete.push(database);
        }
    }
    let repetition = first_start::repetition(store, origin.time, origin.cluster)?;
    if let Some(job) = member.continuation.filter(|_| complete.is_empty()) {
        if let Some(objection) = repetition {
            return Err(Failure::new(objection));
        }
        successor::note_owner(member.directory, job)?;
    }
    let plan = folder::plan(store, identities, &[], origin.time, origin.cluster)?;
    record_options(claim, &origin.options(plan.source), &complete)?;
    let cluster = cluster_of(member)?;
    first_start::require_content(store, &plan, cluster)?;
    // The catalog of `run` is stored last. Without it, the program would start on an empty folder.
    let lacks_catalog = plan.choices.iter().any(|choice| is_generated(&choice.database))
        && plan.choices.iter().all(|choice| choice.database != CATALOG)
        && plan.deletions.iter().all(|deletion| deletion.database != CATALOG)
        && catalog::databases(store)?.iter().any(|name| name == CATALOG);
    if let (Some(time), true) = (origin.time, plan.choices.is_empty() || lacks_catalog) {
        let reasons: String = plan
            .omission_reasons()
            .iter()
            .map(|reason| format!("; {reason}"))
            .collect();
        return Err(Failure::new(format!(
            "{} has no backup of {time}{reasons}",
            store.name()
        )));
    }
    if plan.choices.is_empty() {
        log::info!(
            "there is no backup to restore in {}; the cluster starts empty",
            store.name()
        );
    }
    for warning in plan.warning.iter().chain(&plan.losses) {
        log::warn!("{warning}");
    }
    plan.omission_reasons()
        .iter()
        .for_each(|reason| log::warn!("not restored: {reason}"));
    if identities.is_empty() && plan.choices.iter().any(Choice::is_encrypted) {
        return Err(Failure::new(
            "the backup is encrypted, and --restore-identity is missing",
        ));
    }
    for choice in &plan.choices {
        let database = &choice.target;
        if complete.contains(database) {
            continue;
        }
        let session = open(member, database)?;
        let file = TemporaryFile::new()?;
        choice.fetch(store, identities, &file, &mut |_, _| (member.proceed)())?;
        if databases::has_content(&session)? {
            return Err(Failure::new(format!(
                "a client has written to {database} before the cluster was ready, and its writes are not overwritten"
            )));
        }
        claim.execute_batch(&format!(
            "INSERT OR IGNORE INTO begun VALUES ({})",
            quoted_text(database)
        ))?;
        let restored = session.restore_with(file.path(), RestoreMode::IntoEmpty, |_, _| (member.proceed)());
        if let Err(failure) = restored.map_err(Failure::from) {
            // Unless the outcome is unknown, later content can only come from a client.
            if failure.cause != Cause::Unknown {
                let _ = claim.execute_batch(&format!("DELETE FROM begun WHERE name = {}", quoted_text(database)));
            }
            return Err(failure);
        }
        log::info!("restored {}", choice.describe());
        choice.warning().inspect(|warning| log::info!("{warning}"));
    }
    if plan.choices.iter().any(|choice| choice.target == FILES) {
        let missing = files::complete(&plan, origin.time, &mut open(member, FILES)?)?;
        missing.warnings.iter().for_each(|warning| log::warn!("{warning}"));
        if missing.count > 0 {
            report_once(claim, "the files that are named above")?;
        }
    } else if member.needs_files && plan.choices.iter().any(|choice| choice.path.is_some()) {
        report_once(claim, "all files of --files")?;
    }
    if let Some(cluster) = cluster {
        ancestors::record(store, plan.source, cluster, |database| open(member, database))?;
    }
    // This may be a drill, so the cluster starts. It gets no record of descent, so the store refuses its backups.
    if let Some(objection) = repetition.filter(|_| member.continuation.is_none()) {
        log::warn!("the store will refuse backups of this cluster: {objection}");
        return Ok(());
    }
    // No member backs up before the restore is complete.
    if let Some(warning) = cluster.and_then(|cluster| plan.record_descent(store, cluster)) {
        log::warn!("{warning}");
    }
    Ok(())
}

/// Fails with a report of `missing`, unless an earlier start has done so. The claim stays meanwhile, so the other members do not
/// start the program either.
fn report_once(claim: &Session, missing: &str) -> Result<()> {
    if !text_rows(claim, "SELECT name FROM sqlite_schema WHERE name = 'reported'")?.is_empty() {
        return Ok(());
    }
    claim.execute_batch("CREATE TABLE reported (unused)")?;
    let message = format!(
        "the databases are restored, but the backup lacks {missing}. What to do: start again to run without them, or give \
         all members new data directories and restore another state"
    );
    Err(Failure::with_cause(Cause::NoBackup, message))
}

fn open(member: &Member<'_>, database: &str) -> Result<Session> {
    let session = member.node.open(database)?;
    session.set_timeout(member.connection.timeout)?;
    Ok(session)
}

/// Records in the claim which state is restored. Fails if an earlier start has taken the databases `complete` from another.
fn record_options(claim: &Session, options: &str, complete: &[String]) -> Result<()> {
    claim.execute_batch("CREATE TABLE IF NOT EXISTS origin (options TEXT)")?;
    let recorded = text_rows(claim, "SELECT options FROM origin")?.concat();
    match (recorded.first(), complete.first()) {
        (Some(recorded), Some(database)) if recorded != options => Err(Failure::new(format!(
            "an earlier start has restored {database} from another store, time or cluster. What to do: start with \
             `{recorded}` again; to restore another state, give all members new data directories"
        ))),
        _ => Ok(claim.execute_batch(&format!(
            "BEGIN IMMEDIATE; DELETE FROM origin; INSERT INTO origin VALUES ({}); COMMIT",
            quoted_text(options)
        ))?),
    }
}
