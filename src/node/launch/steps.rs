//! Runs a node's startup steps in order: check the directory, choose a `Plan`, start dqlite, start the background thread.

use std::sync::Arc;

use crate::client::is_stall;
use crate::db::OutdatedIndexes;
use crate::error::{Error, Kind, Result};
use crate::log;
use crate::metrics::Metrics;
use crate::node::config::{Config, Goal};
use crate::node::directory::access;
use crate::node::directory::extension_settings;
use crate::node::directory::files::{self, Entry};
use crate::node::directory::inspect::set_aside;
use crate::node::directory::node_id;
use crate::node::directory::reading::Reading;
use crate::node::directory::storage_settings;
use crate::node::directory::tls_settings;
use crate::node::instance::Instance;
use crate::node::membership::join;
use crate::node::membership::maintenance;
use crate::node::membership::member_checks;
use crate::node::membership::standing;
use crate::node::replica;
use crate::node::start::foreign_files;
use crate::node::start::healing;
use crate::node::start::new_files::{NewFiles, listen};
use crate::node::start::occupied;
use crate::node::start::reachability;
use crate::node::start::{Pause, Plan, founding, plan};

/// Starts a node. If this process already runs a node on the directory of `config`, attaches to that node instead.
pub(crate) fn start_or_attach(config: &Config, pause: Pause<'_>) -> Result<Arc<Instance>> {
    let name_holder = |error: Error| match Instance::running_at(&config.address.to_string()) {
        Some(other) => error.with(format!(
            "the node of this process in {} has this address until it is stopped",
            other.dir().display()
        )),
        None => error,
    };
    Instance::attach_to_running(config)?.map_or_else(|| start(config, pause).map_err(name_holder), Ok)
}

/// Adds the settings that come from the environment, the process and the directory's certificates.
pub(crate) fn complete(config: &Config) -> Result<Config> {
    if config.is_complete {
        return Ok(config.clone());
    }
    let mut config = extension_settings::decide(storage_settings::decide(tls_settings::decide(config)?)?)?;
    config.is_complete = true;
    Ok(config)
}

/// Gets the key of a private node for this process, which may fork before the node runs. The start reports all failures.
pub(crate) fn keep_key(config: &Config) {
    if let Ok(config) = complete(config)
        && foreign_files::check(&config.dir).is_ok()
    {
        access::keep_key_early(&config);
    }
}

/// Runs those steps of a recovery that change nothing.
pub(crate) fn check_recovery(config: &Config) -> Result<()> {
    let config = &Config {
        goal: Goal::Recover,
        ..storage_settings::for_directory(complete(config)?)?
    };
    files::read_format_mark(&config.dir, Reading::Strict)?;
    foreign_files::check(&config.dir)?;
    // A start would restore a damaged file from its copy.
    let known = files::load_info(&config.dir).unwrap_or_default();
    // The port is closed at once, because a member's address may be another name for it.
    let (_, _, address) = listen(config, known.as_ref())?;
    let me = Entry {
        id: node_id::decide(config, known.as_ref())?,
        address,
        role: 0,
    };
    plan::check_pinned(config, Plan::make(config, &me, known.as_ref())?)
}

/// Starts a node, repairing damaged files if possible. If the engine fails to start in a new directory, the files created so far
/// are removed.
fn start(config: &Config, pause: Pause<'_>) -> Result<Arc<Instance>> {
    let config = &storage_settings::for_directory(complete(config)?)?;
    files::read_format_mark(&config.dir, Reading::Strict)?;
    foreign_files::check(&config.dir)?;
    member_checks::check_upgrade(config)?;
    let mut warnings = Vec::from_iter(set_aside::check(&config.dir)?);
    warnings.extend(healing::restore_own_files(&config.dir)?);
    let known = files::load_info(&config.dir)?;
    let is_new_directory = known.is_none();
    occupied::check(config, known.as_ref())?;
    OutdatedIndexes::note_origin(&config.dir);
    warnings.extend(healing::before_start(config)?);
    // The operator may correct the certificates while the start waits, and no background thread reads them yet.
    let pause = &|obstacle| {
        if let Some(tls) = &config.tls {
            tls.refresh();
        }
        pause(obstacle)
    };
    let instance = match open(config, known, pause)? {
        Ok(instance) => instance,
        Err(error) => {
            let refused = |refusal: Error| refusal.with(format!("the engine said: {error}"));
            warnings.push(healing::heal(config).map_err(refused)?.ok_or(error)?);
            open(config, files::load_info(&config.dir)?, pause)??
        }
    };
    if !warnings.is_empty() {
        instance.set_warning(warnings.join(". "));
    }
    let (callbacks, note) = (instance.callbacks(), || {
        instance.callbacks().identity().note_own_release()
    });
    // A full disk must not prevent the start.
    if let Err(error) = callbacks.unless_moved(callbacks.moves(), note) {
        log::warn(format_args!(
            "the node's next start will not know that this release has run: {error}"
        ));
    }
    instance.publish();
    access::warn_if_open(config);
    log::info(format_args!(
        "node {} at {} started in {}",
        instance.me().id,
        instance.me().address,
        config.dir.display()
    ));
    instance.background().begin(&instance, maintenance::run, replica::run);
    let wake = Arc::default();
    if instance.register(&wake).is_ok() {
        let connector = Arc::new(instance.connector(Metrics::new()));
        let has_peers = config.cluster.iter().any(|it| it.to_string() != instance.me().address);
        OutdatedIndexes::new(connector, wake, instance.dir()).check_all(is_new_directory, has_peers);
    }
    Ok(instance)
}

fn waits_to_found(config: &Config, error: &Error) -> bool {
    error.kind() == Kind::NoLeader && config.goal == Goal::Serve
}

/// Blocks until the listed hosts have answered, or the directory has other files. Returns the last obstacle, with which the start
/// begins anew, because its checks of the directory are outdated by then.
fn await_hosts(
    config: &Config,
    me: &Entry,
    known: Option<&Entry>,
    mut obstacle: Error,
    pause: Pause<'_>,
) -> Result<Error> {
    let names = files::list(&config.dir).ok();
    loop {
        pause(obstacle.clone())?;
        match Plan::make(config, me, known) {
            Err(error) if waits_to_found(config, &error) && files::list(&config.dir).ok() == names => obstacle = error,
            _ => return Ok(obstacle),
        }
    }
}

/// Decides how the node starts (`Plan`), and starts dqlite. Returns `Err(_)` if a precondition fails. Returns `Ok(Err(_))` if
/// dqlite itself fails to start, which may be caused by damaged files.
fn open(config: &Config, known: Option<Entry>, pause: Pause<'_>) -> Result<Result<Arc<Instance>>> {
    // Before the port is bound, so that members which start together do not wait for each other's answers.
    let foreign = member_checks::before_start(config, known.as_ref())?;
    let (mut listener, mut bound, address) = listen(config, known.as_ref())?;
    reachability::check(config, known.is_some())?;
    access::check_users_are_known(config, &listener)?;
    let me = Entry {
        id: node_id::decide(config, known.as_ref())?,
        address,
        role: 0,
    };
    let plan = match Plan::make(config, &me, known.as_ref()) {
        // The address that seems stalled may be another name for this node's port, which is bound but not served yet.
        Err(error) if is_stall(&error) => {
            drop(listener);
            let plan = Plan::make(config, &me, known.as_ref())?;
            (listener, bound, _) = listen(config, Some(&me))?;
            plan
        }
        Err(error) if waits_to_found(config, &error) => {
            let _listener = founding::announce_founder(config, listener)?;
            return Err(await_hosts(config, &me, known.as_ref(), error, pause)?);
        }
        plan => plan?,
    };
    plan::check_pinned(config, plan)?;
    let created = files::make_dir(&config.dir)?;
    let fresh = NewFiles::look(&config.dir, created)?;
    // The host's other processes must not write to a node that is about to be refused.
    let lists_others = config.cluster.iter().any(|it| it.to_string() != me.address);
    let resumes_alone = matches!(plan, Plan::Restart | Plan::Recover) && files::load_cluster(&config.dir).len() <= 1;
    let may_be_split = resumes_alone && lists_others;
    config.hold.set_resumes_alone(resumes_alone);
    config.hold.set_unchecked(may_be_split);
    match Instance::open(config, me, known, plan, foreign, (listener, bound), join::follow) {
        Ok(instance) => {
            if may_be_split {
                standing::await_turn(&instance, pause)?;
            } else if plan == Plan::Bootstrap {
                standing::note_founding(&instance);
            } else if plan == Plan::Restart {
                standing::after_restart(&instance)?;
            }
            config.hold.set_unchecked(false);
            Ok(Ok(instance))
        }
        Err((error, prepared)) => {
            fresh.undo(prepared);
            Ok(Err(error))
        }
    }
}
