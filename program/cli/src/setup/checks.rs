//! Checks that the settings fit this host, before anything is written.

use std::env;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf, absolute};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_connect::authority::MEMBER;
use dqlitepy_connect::{self as connect, CERTIFICATE, TlsSecrets};

use super::user::User;
use crate::config::Settings;

fn resolve(address: &str) -> Vec<SocketAddr> {
    address.to_socket_addrs().into_iter().flatten().collect()
}

/// Returns the only member that is this host.
pub(super) fn own_address(members: &[String]) -> Result<String> {
    let is_here = |member: &&String| resolve(member).iter().any(|it| UdpSocket::bind((it.ip(), 0)).is_ok());
    match members.iter().filter(is_here).collect::<Vec<_>>()[..] {
        [own] => Ok(own.clone()),
        _ => Err(Failure::new(format!(
            "the members {members:?} do not tell this host's address. What to do: say --address HOST:PORT"
        ))),
    }
}

/// At a repetition, the service itself may have the port.
pub(super) fn address(settings: &Settings, is_repeated: bool) -> Result<()> {
    let (address, members) = (settings.get("address").unwrap_or_default(), settings.members());
    // This checks the form of each address.
    connect::client(&members.join(","), 1)?;
    let Ok(bind) = dqlitepy_serve::listening_address(&settings.get("bind").unwrap_or(address));
    match TcpListener::bind(&bind) {
        Err(error) if !(is_repeated && error.kind() == ErrorKind::AddrInUse) => {
            return Err(Failure::new(format!(
                "this host cannot listen at {bind}: {error}. What to do: correct --address, or stop what uses the port"
            )));
        }
        _ => {}
    }
    let is_reachable = |address: &String| resolve(address).iter().any(|it| !it.ip().is_loopback());
    if !is_reachable(&bind) && members.iter().any(is_reachable) {
        return Err(Failure::new(format!(
            "here {bind} is on loopback, which the others cannot reach. What to do: correct /etc/hosts, or say --bind :PORT"
        )));
    }
    Ok(())
}

/// Refuses to give an existing node another address or a secret that its cluster does not know.
pub(super) fn existing_node(settings: &Settings, secrets: &TlsSecrets) -> Result<()> {
    let dir = PathBuf::from(settings.directory().unwrap_or_default());
    let Ok(known) = dqlitepy::directory_addresses(dir.join("info.yaml")) else {
        return Ok(());
    };
    let has_others = dqlitepy::directory_addresses(&dir).is_ok_and(|members| members.len() > 1);
    let (trusted, authority) = (
        std::fs::read_to_string(dir.join(CERTIFICATE)).ok(),
        secrets.signing.authority(&MEMBER)?,
    );
    let problem = match trusted {
        _ if has_others && known.first() != settings.get("address").as_ref() => {
            "with another address. What to do: use `dqlitepy move`"
        }
        Some(trusted) if !trusted.contains(&authority.certificate) => {
            "with other certificates. What to do: give `init` its --tls-secret"
        }
        None if has_others => "of a cluster without TLS. What to do: move the cluster to TLS first",
        _ => return Ok(()),
    };
    Err(Failure::new(format!(
        "{} holds a node {problem}, or name another --dir",
        dir.display()
    )))
}

/// Refuses a secret that a running member rejects. Members that are down prove nothing.
pub(super) fn secret(settings: &Settings, secrets: &TlsSecrets) -> Result<()> {
    let (certificate, key) = secrets.identity(&MEMBER)?;
    connect::set_tls(&certificate, &key, None)?;
    for member in settings.members() {
        match connect::client(&member, 1000)?.leader().map_err(Failure::from) {
            Ok(_) => break,
            Err(failure) if failure.needs_operator() => {
                return Err(Failure::new(format!(
                    "{member} does not accept the invitation's secret. What to do: write a new invitation there, with \
                     `dqlitepy invite`"
                )));
            }
            Err(_) => {}
        }
    }
    Ok(())
}

/// Refuses a file with the secret below the folder, where `--files` would hand it to readers and backups.
pub(super) fn outside_folder(settings: &Settings, file: &Path) -> Result<()> {
    let real = |path: &Path| {
        let path = absolute(path).ok()?;
        path.ancestors()
            .find_map(|it| Some(it.canonicalize().ok()?.join(path.strip_prefix(it).ok()?)))
    };
    match settings
        .get("databases")
        .and_then(|folder| real(folder.as_ref()))
        .zip(real(file))
    {
        Some((folder, file)) if file.starts_with(&folder) => Err(Failure::new(format!(
            "{} is in the replicated folder, where the secret must not be. What to do: choose another place",
            file.components().as_path().display()
        ))),
        _ => Ok(()),
    }
}

/// Refuses a place in which others could replace the secret or the unit's variables, or which the service cannot read.
pub(super) fn own_files(user: &User, config: &Path) -> Result<()> {
    let (folder, own) = (config.parent().unwrap_or(config), rustix::process::geteuid());
    // An ordinary user's folders are often open to a group with only that user.
    let others = if own.is_root() { 0o022 } else { 0o002 };
    if folder
        .metadata()
        .is_ok_and(|it| it.mode() & others != 0 || ![0, own.as_raw()].contains(&it.uid()))
    {
        return Err(Failure::new(format!(
            "other users can write {}, and so replace the secret. What to do: name a --config in a folder that only you can write",
            folder.display()
        )));
    }
    let existing = folder.ancestors().find(|it| it.exists()).unwrap_or(folder);
    let secret = config.with_extension("secret");
    for (path, script, remedy) in [
        (existing, r#"test -x "$1""#, "chmod a+x it and the folders above it"),
        (config, r#"test -r "$1""#, "chmod a+r it"),
        (
            secret.as_path(),
            r#"test -r "$1""#,
            "give it to that user, or move it away and name it in --tls-secret of `init`",
        ),
    ] {
        if path.exists() && !user.passes(script, path) {
            return Err(Failure::new(format!(
                "the user {} cannot read {}. What to do: {remedy}",
                user.name,
                path.display()
            )));
        }
    }
    Ok(())
}

/// Returns the program with its whole path, because a service has neither this PATH nor this working directory.
pub(super) fn locate_program(mut program: Vec<String>) -> Result<Vec<String>> {
    let Some((name, arguments)) = program.split_first_mut() else {
        return Ok(program);
    };
    let is_relative_file = |word: &&String| Path::new(word).is_file() && !Path::new("/").join(word).exists();
    if let Some(file) = arguments
        .iter()
        .find(is_relative_file)
        .filter(|_| !Path::new(name).ends_with("env"))
    {
        return Err(Failure::new(format!(
            "a service starts in /, where it would not find {file}. What to do: write its whole path, or put `env -C FOLDER` \
             before the program"
        )));
    }
    let found = match name.contains('/') {
        true => Some(PathBuf::from(&name)),
        false => env::split_paths(&env::var_os("PATH").unwrap_or_default())
            .map(|it| it.join(&name))
            .find(|it| it.is_file()),
    };
    if let Some(path) = found.and_then(|path| absolute(path).ok()) {
        *name = path.to_string_lossy().into_owned();
    }
    Ok(program)
}

pub(super) fn executable(user: &User, program: &str) -> Result<()> {
    match user.passes(r#"file=$(command -v "$1") && test -f "$file" -a -x "$file""#, program) {
        true => Ok(()),
        false => Err(Failure::new(format!(
            "the user {} cannot run {program}. What to do: install it for all users",
            user.name
        ))),
    }
}
