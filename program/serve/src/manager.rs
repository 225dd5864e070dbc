//! Keeps a service manager informed, and spares it restarts that cannot help.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, process, thread};

use dqlitepy_base::failure::{Cause, Failure, Result, quoted};
use dqlitepy_base::terminal::{notify, notify_status};

use super::service::Service;

const LOOK: Duration = Duration::from_secs(3);

/// Sends systemd the state, and watchdog messages for as long as /livez passes.
pub(super) fn report(service: &Arc<Service>) -> Result<()> {
    if env::var_os("NOTIFY_SOCKET").is_none_or(|socket| socket.is_empty()) {
        return Ok(());
    }
    let number = |name| env::var(name).ok()?.parse::<u64>().ok();
    if let Some(limit) = number("WATCHDOG_USEC").filter(|limit| *limit > 0)
        && number("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(process::id()))
    {
        service.repeat("watchdog", Duration::from_micros(limit) / 6, |service| {
            if service.live().is_ok() {
                notify("WATCHDOG=1");
            }
        })?;
    }
    service.repeat("unit-status", LOOK, |service| {
        // The start and the stop report their own steps.
        if let Some(state) = (!service.is_held())
            .then(|| state(service))
            .filter(|_| !service.is_stopping())
        {
            notify_status(&state);
        }
    })
}

fn state(service: &Service) -> String {
    match (service.member(), service.active()) {
        (Err(failure), _) if failure.is_transient() => "without a majority: see `dqlitepy status`".to_owned(),
        (Err(failure), _) => failure.message,
        _ if !service.has_program() => "the node serves".to_owned(),
        (_, Ok(())) => "active: the program runs on this host".to_owned(),
        (_, Err(reason)) => format!("waiting: {reason}"),
    }
}

/// Waits until this host has an IP address. Nothing tells a late network from an address that has changed.
pub(super) fn await_address(address: &str, service: &Arc<Service>) {
    let Ok(ip) = address.parse::<SocketAddr>().map(|it| it.ip()) else {
        return;
    };
    let is_missing = || UdpSocket::bind((ip, 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable);
    if is_missing() {
        let reason = format!(
            "waiting until this host has the address {ip}. If it has a new one, stop the service, and run \
             `dqlitepy move --address NEW`"
        );
        log::warn!("{reason}");
        notify(&format!("READY=1\nSTATUS={reason}"));
        while is_missing() && !service.is_stopping() {
            thread::sleep(Duration::from_millis(500));
        }
    }
}

/// Returns whether a start was refused because the member has another address, or a recovery has replaced its cluster.
pub(super) fn is_permanent(failure: &Failure, directory: &Path, address: &str) -> bool {
    match failure.cause {
        Cause::Invalid => {
            dqlitepy::directory_addresses(directory.join("info.yaml")).is_ok_and(|known| known != [address])
        }
        Cause::Library(dqlitepy::ErrorKind::Misuse) => directory.join("replaced").exists(),
        _ => false,
    }
}

/// Returns the name of the systemd unit that runs this process, unless it is a user's.
pub(super) fn system_unit() -> Option<String> {
    env::var_os("NOTIFY_SOCKET")?;
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let mut paths = groups.lines().filter(|line| line.contains("/system.slice/"));
    paths.find_map(|path| Some(path.rsplit('/').next()?.strip_suffix(".service")?.to_owned()))
}

/// Returns the commands with which a host that `init` or `join` has set up enters the cluster that has replaced its own.
pub(super) fn rejoining(failure: &Failure, directory: &Path, address: &str) -> Option<String> {
    let unit =
        system_unit().filter(|_| failure.cause != Cause::Invalid && is_permanent(failure, directory, address))?;
    let config = format!("/etc/dqlitepy/{}.toml", unit.strip_prefix("dqlitepy-").unwrap_or(&unit));
    let (data, kept) = (quoted(directory), quoted(directory.with_extension("replaced")));
    Path::new(&config).exists().then(|| format!(
        "copy a new invitation from a member, and run `dqlitepy uninit --config {config}`, `mv -T {data} {kept}` and \
         `dqlitepy join INVITATION --address {address} --config {config}`"
    ))
}
