//! Runs a continuous backup until a signal ends it.

use std::sync::Arc;
use std::time::Duration;

use dqlitepy_backup::continuous::peers;
use dqlitepy_backup::continuous::task::{RetryLog, STOP_WITHIN, Stop, Task, spawn, watch_age};
use dqlitepy_backup::moment::Moment;
use dqlitepy_backup::writing::job::Job;
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::terminal;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

pub(super) fn follow_until_signal(job: Job, metrics_file: Option<String>) -> Result<i32> {
    let (metrics, job) = (Arc::clone(&job.metrics), Arc::new(job));
    let write_metrics = {
        let metrics = Arc::clone(&metrics);
        move || metrics_file.as_ref().map_or(Ok(()), |path| metrics.write(path))
    };
    write_metrics()?;
    let stop = listen()?;
    // A file system that hangs must not keep this thread from the signals.
    let (counted, mut log) = (Arc::clone(&metrics), RetryLog::new("writing the metrics".to_owned()));
    let _writing = Task::start(move |stop| {
        while !stop.wait(Duration::from_secs(1)) {
            log.note(&counted, write_metrics());
        }
    })?;
    let _watch = watch_age(Arc::clone(&metrics))?;
    let shared = Arc::clone(&job);
    let task = Task::start(move |stop| peers::run(&shared, &stop))?;
    while !stop.wait(Duration::from_secs(1)) {
        if task.is_finished() {
            return Err(Failure::new("the backup's thread has failed"));
        }
    }
    let stopped = Moment::now();
    if !task.finish(|| stopped.elapsed() > STOP_WITHIN)
        || (job.covered.get().is_none() && metrics.confirmed().is_none_or(|confirmed| confirmed.is_before(stopped)))
    {
        return Err(Failure::new("the last changes could not be stored"));
    }
    Ok(0)
}

/// The first signal requests a stop, and the second one ends the process.
fn listen() -> Result<Stop> {
    let signals = Signals::new([SIGINT, SIGTERM, SIGHUP]);
    let mut signals = signals.map_err(|error| Failure::new(format!("listening for signals: {error}")))?;
    let stop = Stop::default();
    let shared = stop.clone();
    spawn(move || {
        for signal in signals.forever() {
            if shared.is_requested() {
                terminal::exit(128 + signal);
            }
            shared.request();
        }
    })?;
    Ok(stop)
}
