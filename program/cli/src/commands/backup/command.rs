//! `dqlitepy backup`: chooses the work that the options ask for.

use dqlitepy_backup::cluster::source::Remote;
use dqlitepy_backup::format::codec::{Identities, Recipients};
use dqlitepy_backup::format::paths::{CATALOG, is_generated};
use dqlitepy_backup::restore::first_start::create_store;
use dqlitepy_backup::store;
use dqlitepy_backup::writing::job::{Job, Target};
use dqlitepy_backup::writing::single;
use dqlitepy_base::failure::Result;
use dqlitepy_base::{report, terminal};
use dqlitepy_connect::{self as connect, Connection};
use serde_json::json;

use super::node_start::await_first_start;
use super::options::Backup;
use super::progress::bars;
use super::signals::follow_until_signal;
use super::summary::Summary;
use super::{folder, inspect};

pub(super) fn backup(options: &Backup) -> Result<i32> {
    let Some(store) = &options.store else {
        let store = store::open(&options.first, options.create)?;
        if options.create {
            let state = match create_store(&*store)? {
                true => "is ready for a first deployment",
                false => "has backups already, which a deployment with --restore-from restores. Nothing was changed",
            };
            return report::line(&format!("{} {state}.", store.name())).map(|()| 0);
        }
        let identities = Identities::read(options.identity.as_ref())?;
        if options.list {
            return inspect::list(&*store, &options.databases, &identities, options.json);
        }
        return inspect::verify(&*store, &options.databases, &identities, options.json);
    };
    let seconds = if options.follow { 30 } else { 600 };
    if options.follow {
        await_first_start(&options.first, options.connect.timeout_ms(seconds));
    }
    let connection = connect::connection(&options.first, &options.connect, seconds)?;
    let target = Target {
        recipients: Recipients::parse(&options.recipients)?,
        store: store::open(store, true)?,
        keep: options.keep,
    };
    if let Some(warning) = store::location_warning(&*target.store) {
        terminal::warn(&format!("Warning: {warning}."));
    }
    if options.follow {
        // A wrong address is reported now. A cluster or a store that does not answer is waited for.
        connection.client()?;
    }
    // A path can get another database at any time, so a continuous backup looks it up by itself.
    let name = |given: &String| {
        if options.follow {
            given.clone()
        } else {
            folder::name_of(&connection, given)
        }
    };
    let mut names: Vec<String> = options.databases.iter().map(name).collect();
    // A restore finds a path only through the catalog.
    if names != options.databases && !names.iter().any(|name| name == CATALOG) {
        names.push(CATALOG.to_owned());
    }
    let source = Box::new(Remote::new(connection.clone().into()));
    let job = Job::new(source, target, &names, options.full_every);
    if options.follow {
        follow_until_signal(job, options.metrics_file.clone())
    } else {
        back_up_once(options, &job, &connection)
    }
}

fn back_up_once(options: &Backup, job: &Job, connection: &Connection) -> Result<i32> {
    if options.take_over {
        single::check_encryption(job)?;
        single::take_over(job)?;
    }
    let (mut summary, mut paths) = (Summary::default(), None);
    single::run(job, &bars("back up"), &mut |name, copied| {
        let path = is_generated(name).then(|| paths.get_or_insert_with(|| folder::paths(connection)).get(name));
        summary.add(name, path.flatten(), copied, options.json);
    })?;
    // After a failure the file keeps the time of the last good backup.
    if let Some(path) = options.metrics_file.as_ref().filter(|_| summary.exit_code == 0) {
        job.metrics.write(path)?;
    }
    if options.json {
        report::json(&json!({"databases": summary.stored, "deleted": summary.deleted}))?;
    }
    Ok(summary.exit_code)
}
