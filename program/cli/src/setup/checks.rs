//! Checks that the settings fit this host, before anything is written.

use std::io::Read;
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dqlitepy_base::failure::{Failure, Result, quoted};
use dqlitepy_connect::authority::MEMBER;
use dqlitepy_connect::{self as connect, CERTIFICATE, TlsSecrets};
use dqlitepy_hrana::SqlOptions;
use dqlitepy_serve::{HttpPlaces, listening_address};

use super::trial;
use super::user::User;
use crate::config::{Settings, real_path, refuse_sql};
use crate::variables::Variables;

fn resolve(address: &str) -> Vec<SocketAddr> {
    address.to_socket_addrs().into_iter().flatten().collect()
}

fn is_here(address: &str) -> bool {
    resolve(address).iter().any(|it| UdpSocket::bind((it.ip(), 0)).is_ok())
}

/// Returns the only member that is this host.
pub(super) fn own_address(members: &[String]) -> Result<String> {
    match members.iter().filter(|it| is_here(it)).collect::<Vec<_>>()[..] {
        [own] => Ok(own.clone()),
        _ => Err(Failure::new(format!(
            "the members {members:?} do not tell this host's address. What to do: say --address HOST:PORT"
        ))),
    }
}

fn port(address: &str) -> &str {
    address.rsplit(':').next().unwrap_or_default()
}

/// Returns the node's listening address, with the option that sets it.
fn bind(settings: &Settings) -> (&'static str, String) {
    let key = if settings.has("bind") { "bind" } else { "address" };
    let Ok(bind) = listening_address(&settings.get(key).unwrap_or_default());
    (key, bind)
}

pub(super) fn addresses(settings: &Settings) -> Result<()> {
    let ((_, bind), members) = (bind(settings), settings.members());
    // This checks the form of each address.
    connect::client(&members.join(","), 1)?;
    if let Some(twice) = members
        .iter()
        .find(|one| members.iter().filter(|other| other == one).count() > 1)
    {
        return Err(Failure::new(format!(
            "--cluster names {twice} twice, so the cluster would lack a host. What to do: list each host once"
        )));
    }
    let is_loopback = |address: &String| resolve(address).iter().map(|it| it.ip().is_loopback()).min();
    if is_loopback(&bind) == Some(true) && members.iter().any(|it| is_loopback(it) == Some(false)) {
        return Err(Failure::new(format!(
            "here {bind} is on loopback, which the others cannot reach. What to do: correct /etc/hosts, or add `--bind :{}`",
            port(&bind)
        )));
    }
    Ok(())
}

/// Listens where the service will.
pub(super) fn ports(user: &User, settings: &Settings) -> Result<()> {
    let (key, bind) = bind(settings);
    let mut wanted = vec![format!("{key}={bind}")];
    if let Some(Ok(http)) = settings.get("http").map(|it| listening_address(&it)) {
        let has_balancer = ["one-instance", "restart", "check"].iter().any(|key| settings.has(key));
        let address = settings.get("address").unwrap_or_default();
        let places = HttpPlaces::new(&http, has_balancer.then_some((&address, &bind)));
        let check = settings.get("check").unwrap_or_default();
        let checked = resolve(check.split('/').nth(2).unwrap_or_default());
        // The service only warns if this host lacks the balancer's address, as behind NAT.
        for place in [places.pages]
            .into_iter()
            .chain(places.balancer.filter(|it| is_here(it)))
        {
            let is_checked = |at: &SocketAddr| {
                checked
                    .iter()
                    .any(|it| it == at || at.ip().is_unspecified() && it.port() == at.port())
            };
            if resolve(&place).iter().any(is_checked) {
                return Err(Failure::new(format!(
                    "--http {http} would take the program's port, and answer --check in its place. What to do: give --http \
                     a port of its own, for the status page and the probes"
                )));
            }
            wanted.push(format!("http={place}"));
        }
    }
    wanted.extend(sql_address(settings).map(|address| format!("sql={address}")));
    trial::attempt(user, "listen", &wanted)
}

fn sql_address(settings: &Settings) -> Option<String> {
    let Ok(place) = listening_address(&settings.get("sql")?);
    Some(HttpPlaces::new(&place, None).pages)
}

/// Refuses settings of SQL over HTTP with which the service would not start.
pub(super) fn sql(user: &User, settings: &Settings, variables: &Variables) -> Result<()> {
    let has_variable = |name: &str| variables.values.get(name).is_some_and(|it| !it.is_empty());
    if settings.has("program") {
        return refuse_sql(settings, has_variable);
    }
    // Variables may complete the settings, so only the service can judge them then.
    if variables.values.keys().any(|name| name.starts_with("DQLITEPY_SQL")) {
        return Ok(());
    }
    let options = SqlOptions {
        sql: sql_address(settings),
        sql_cert: settings.get("sql-cert").map(Into::into),
        sql_key: settings.get("sql-key").map(Into::into),
        sql_plain: settings.has("sql-plain"),
    };
    options.check()?;
    let is_local = options
        .sql
        .iter()
        .flat_map(|it| resolve(it))
        .all(|it| it.ip().is_loopback());
    if !is_local && !options.sql_plain && options.sql_cert.is_none() {
        return Err(Failure::new(
            "--sql beyond loopback needs HTTPS. What to do: add --sql-cert and --sql-key, or --sql-plain if you trust the network",
        ));
    }
    let mut files = options.sql_cert.iter().chain(&options.sql_key);
    match files.find(|file| !user.passes(r#"test -r "$1""#, file)) {
        Some(file) => Err(Failure::new(format!(
            "the user {} cannot read {}. What to do: put the file on this host, and give it to that user; create the user first \
             if it is missing",
            user.name,
            file.display()
        ))),
        None => Ok(()),
    }
}

/// Returns whether the data directory has certificates of this secret, or None if it has no certificates.
pub(super) fn trusts(dir: &Path, secrets: &TlsSecrets) -> Option<bool> {
    let trusted = std::fs::read_to_string(dir.join(CERTIFICATE)).ok()?;
    Some(
        secrets
            .signing
            .authority(&MEMBER)
            .is_ok_and(|it| trusted.contains(&it.certificate)),
    )
}

/// Refuses to give an existing node another address or a secret that its cluster does not know.
pub(super) fn existing_node(settings: &Settings, secrets: &TlsSecrets) -> Result<()> {
    let dir = PathBuf::from(settings.directory().unwrap_or_default());
    let Ok(known) = dqlitepy::directory_addresses(dir.join("info.yaml")) else {
        return Ok(());
    };
    // A node that was never admitted has no data, and takes any address and secret.
    if std::fs::read(dir.join("join")).is_ok_and(|it| it == b"new\n") {
        return Ok(());
    }
    let has_others = dqlitepy::directory_addresses(&dir).is_ok_and(|members| members.len() > 1);
    let problem = match trusts(&dir, secrets) {
        _ if has_others && known.first() != settings.get("address").as_ref() => {
            "with another address. What to do: use `dqlitepy move`"
        }
        Some(false) => "with other certificates. What to do: give init that node's --tls-secret",
        None if has_others => "of a cluster without TLS. What to do: move the cluster to TLS first",
        _ => return Ok(()),
    };
    // The folder's placeholders belong to that node's cluster.
    let folder = settings.get("databases").map(PathBuf::from).filter(|it| it.exists());
    let moves = [&dir]
        .into_iter()
        .chain(&folder)
        .map(|it| format!("`mv -T {0} {0}.former`", quoted(it)));
    Err(Failure::new(format!(
        "{} holds a node {problem}; or to begin without its data, run {}",
        dir.display(),
        moves.collect::<Vec<_>>().join(" and ")
    )))
}

/// Returns a running member that rejects the secret, unless another one accepts it. Members that are down prove nothing.
pub(super) fn rejecting_member(settings: &Settings, secrets: &TlsSecrets) -> Result<Option<String>> {
    let (certificate, key) = secrets.identity(&MEMBER)?;
    connect::set_tls(&certificate, &key, None)?;
    let listens = |member: &str| {
        resolve(member)
            .iter()
            .any(|it| TcpStream::connect_timeout(it, Duration::from_secs(2)).is_ok())
    };
    let (own, mut rejecting) = (settings.get("address"), None);
    for member in settings
        .members()
        .into_iter()
        .filter(|it| own.as_ref() != Some(it) && listens(it))
    {
        match connect::client(&member, 10_000)?.status(&member).map_err(Failure::from) {
            Ok(_) => return Ok(None),
            Err(failure) if failure.needs_operator() => rejecting = rejecting.or(Some(member)),
            Err(_) => {}
        }
    }
    Ok(rejecting)
}

/// Returns the first member if it calls this host with TLS. Until it has founded the cluster, it only calls and does not listen.
pub(super) fn calling_founder(settings: &Settings) -> Option<String> {
    /// Two rounds of its calls, if each waits for a host that is down.
    const PATIENCE: Duration = Duration::from_secs(5);
    const TLS_HANDSHAKE: [u8; 1] = [22];
    let founder = settings
        .members()
        .into_iter()
        .next()
        .filter(|it| settings.get("address").as_ref() != Some(it))?;
    let (listener, origins, began) = (
        TcpListener::bind(bind(settings).1).ok()?,
        resolve(&founder),
        Instant::now(),
    );
    listener.set_nonblocking(true).ok()?;
    while began.elapsed() < PATIENCE {
        let Ok((mut stream, peer)) = listener.accept() else {
            std::thread::sleep(Duration::from_millis(20));
            continue;
        };
        let (ip, mut first) = (peer.ip().to_canonical(), [0]);
        if origins
            .iter()
            .any(|it| it.ip() == ip || it.ip().is_loopback() && ip.is_loopback())
            && stream
                .set_read_timeout(Some(PATIENCE))
                .and_then(|()| stream.read_exact(&mut first))
                .is_ok()
            && first == TLS_HANDSHAKE
        {
            return Some(founder);
        }
    }
    None
}

pub(super) fn is_in_folder(settings: &Settings, file: &Path) -> bool {
    settings
        .get("databases")
        .is_some_and(|folder| real_path(file).starts_with(real_path(folder)))
}

/// Refuses a file with the secret below the folder, where `--files` would hand it to readers and backups.
pub(super) fn outside_folder(settings: &Settings, file: &Path) -> Result<()> {
    match is_in_folder(settings, file) {
        true => Err(Failure::new(format!(
            "{} is in the replicated folder, where the secret must not be. What to do: choose another place",
            real_path(file).display()
        ))),
        false => Ok(()),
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
