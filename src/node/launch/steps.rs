//! Runs the steps of a start in order: the checks, the plan, the engine and the background thread.

use std::sync::Arc;

use crate::error::Result;
use crate::log;
use crate::node::config::Config;
use crate::node::directory::files::{self, Entry};
use crate::node::directory::node_id;
use crate::node::directory::tls_settings;
use crate::node::instance::Instance;
use crate::node::membership::join;
use crate::node::membership::maintenance;
use crate::node::membership::member_checks;
use crate::node::membership::split_cluster;
use crate::node::start::new_files::{NewFiles, listen};
use crate::node::start::occupied;
use crate::node::start::reachability;
use crate::node::start::{Plan, plan};

/// Starts a node, or attaches to the one that runs in this process on its directory.
pub(crate) fn start_or_attach(config: &Config) -> Result<Arc<Instance>> {
    Instance::attach_to_running(config)?.map_or_else(|| start(config), Ok)
}

/// Starts a node. On failure nothing is left behind that was not there before.
fn start(config: &Config) -> Result<Arc<Instance>> {
    let config = &tls_settings::decide(config)?;
    let known = files::load_info(&config.dir)?;
    occupied::check(config, known.as_ref())?;
    // Before the port is bound, so that members which start together do not wait for each other's answers.
    let foreign = member_checks::before_start(config, known.as_ref())?;
    let (listener, bound, address) = listen(config, known.as_ref())?;
    reachability::check(config, known.is_some())?;
    let me = Entry {
        id: node_id::decide(config, known.as_ref())?,
        address,
        role: 0,
    };
    let plan = Plan::make(config, &me, known.as_ref())?;
    plan::check_pinned(config, plan)?;
    let created = files::make_dir(&config.dir)?;
    let fresh = NewFiles::look(&config.dir, created)?;
    match Instance::open(config, me, known, plan, foreign, (listener, bound), join::follow) {
        Ok(instance) => {
            if plan == Plan::Restart
                && let Ok(status) = instance.status()
                && let Some(other) = split_cluster::find(&instance, &status).filter(|other| other.is_certain)
            {
                return Err(other.verdict);
            }
            instance.publish();
            tls_settings::note(config, instance.me());
            log::info(format_args!(
                "node {} at {} started in {}",
                instance.me().id,
                instance.me().address,
                config.dir.display()
            ));
            instance.background().begin(&instance, maintenance::run);
            Ok(instance)
        }
        Err((error, prepared)) => {
            fresh.undo(prepared);
            Err(error)
        }
    }
}
