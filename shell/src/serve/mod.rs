//! `dqlitepy serve`: a node without any code around it.

mod http;
mod log;
mod options;

use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use sd_notify::NotifyState;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::library::{Failure, Node, Result, generate_id, inspect};
use http::Http;
use log::say;
pub(crate) use options::Serve;

/// How often systemd is told that a long start goes on.
const PATIENCE: Duration = Duration::from_secs(60);

/// Runs a node until a signal ends it.
pub(crate) fn serve(options: &Serve) -> Result<i32> {
    crate::library::set_log(say)?;
    let signals = listen()?;
    let address = address(options)?;
    let id = options.id.map_or_else(|| generate_id(&address), Ok)?;
    let node = Node::new(id, &address, &options.directory, &options.cluster)?;
    if let Some(bind) = &options.bind {
        node.set_bind_address(bind)?;
    }
    if let Some(voters) = options.voters {
        node.set_voters(voters)?;
    }
    if let Some(domain) = options.failure_domain {
        node.set_failure_domain(domain)?;
    }
    // Before the start, which may wait for other members for a long time: /healthz says so meanwhile.
    let http = options
        .http
        .as_ref()
        .map(|place| Http::open(place, &address))
        .transpose()?;
    if let Some(http) = &http {
        say("info", &format!("HTTP: http://{}/metrics and /healthz", http.address()));
    }
    if !start(&node, &signals)? {
        return Ok(0);
    }
    notify(&[NotifyState::Ready, NotifyState::Status("the node serves")]);
    say("info", &format!("the node at {address} serves {}", options.directory));
    let _ = signals.recv();
    stop(&node);
    Ok(0)
}

/// The address that was given, or the one that the directory knows.
fn address(options: &Serve) -> Result<String> {
    if let Some(address) = &options.address {
        return Ok(address.clone());
    }
    let known = inspect(&options.directory).ok();
    let known = known.and_then(|found| found["node"]["address"].as_str().map(str::to_owned));
    known.ok_or_else(|| {
        Failure::new(format!(
            "{} belongs to no node yet. What to do: say --address HOST:PORT, where other members and clients reach this node",
            options.directory
        ))
    })
}

/// Signals that ask the node to stop. The second one ends the process, whatever it is doing.
fn listen() -> Result<Receiver<()>> {
    let failed = |error: std::io::Error| Failure::new(format!("listening for signals: {error}"));
    let mut signals = Signals::new([SIGINT, SIGTERM]).map_err(failed)?;
    let (asked, asks) = mpsc::channel();
    let listener = move || {
        for (n, signal) in signals.forever().enumerate() {
            if n > 0 {
                std::process::exit(128 + signal);
            }
            let _ = asked.send(());
        }
    };
    thread::Builder::new()
        .name("signals".to_owned())
        .spawn(listener)
        .map_err(failed)?;
    Ok(asks)
}

/// Waits until the node serves, however long the other members take; false if a signal came first.
fn start(node: &Node, signals: &Receiver<()>) -> Result<bool> {
    thread::scope(|scope| {
        let (started, starts) = mpsc::channel();
        scope.spawn(move || {
            loop {
                let done = node.start();
                // The start goes on in the background; starting again waits for it.
                let waits = done.as_ref().is_err_and(Failure::is_temporary);
                if started.send(done).is_err() || !waits {
                    return;
                }
            }
        });
        loop {
            match starts.recv_timeout(Duration::from_millis(100)) {
                Ok(Err(failure)) if failure.is_temporary() => {
                    say("warning", &failure.message);
                    let microseconds = u32::try_from(PATIENCE.as_micros()).unwrap_or(u32::MAX);
                    notify(&[
                        NotifyState::Status("waiting for the other members"),
                        NotifyState::ExtendTimeoutUsec(microseconds),
                    ]);
                }
                Ok(done) => return done.map(|()| true),
                Err(mpsc::RecvTimeoutError::Disconnected) => {
                    return Err(Failure::new("the start ended without a result"));
                }
                Err(mpsc::RecvTimeoutError::Timeout) if signals.try_recv().is_ok() => {
                    drop(starts);
                    node.interrupt();
                    return Ok(false);
                }
                Err(mpsc::RecvTimeoutError::Timeout) => {}
            }
        }
    })
}

fn stop(node: &Node) {
    notify(&[NotifyState::Stopping, NotifyState::Status("handing over")]);
    say("info", "stopping: another member takes over first, if there is one");
    if let Err(failure) = node.handover() {
        say("warning", &failure.message);
    }
    match node.stop() {
        Ok(()) => say("info", "stopped"),
        Err(failure) => say("error", &failure.message),
    }
}

/// Tells systemd, if it has started this process.
fn notify(state: &[NotifyState<'_>]) {
    let _ = sd_notify::notify(false, state);
}
