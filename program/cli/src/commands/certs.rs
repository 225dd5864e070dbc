//! Certificates for a cluster: an authority for each kind of owner, and a certificate with its key for each owner.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::report;
use dqlitepy_common::secret::Secret;
use dqlitepy_connect::authority::{ADMINISTRATOR, Authority, CLIENT, Kind, MEMBER, READER, certificate_failed};
use dqlitepy_connect::tls_files::{make_dir, read, write};
use dqlitepy_connect::{CERTIFICATE, KEY, SECRET_VARIABLE, SHARED_NAME, TlsSecrets};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};

#[derive(Args, Debug)]
pub(crate) struct Certs {
    /// Directory for the certificates. An authority that is there already signs the new ones
    #[arg(value_name = "DIR")]
    pub(crate) directory: String,
    /// Addresses of members ("db1:9001"); for a host with several names "db1,10.0.0.1"
    #[arg(value_name = "MEMBER", required_unless_present_any = ["clients", "admins", "readers"])]
    pub(crate) members: Vec<String>,
    /// Also create a certificate for a client that may use databases, but not change the membership
    #[arg(long = "client", value_name = "NAME")]
    pub(crate) clients: Vec<String>,
    /// Also create a certificate for an administrator, who may change members and leadership, but cannot act as a member
    #[arg(long = "admin", value_name = "NAME")]
    pub(crate) admins: Vec<String>,
    /// Also create a certificate for a client that may only read
    #[arg(long = "reader", value_name = "NAME")]
    pub(crate) readers: Vec<String>,
    /// How many days the certificates are valid
    #[arg(long, default_value_t = AUTHORITY_DAYS, value_parser = clap::value_parser!(u32).range(1..=36500))]
    pub(crate) days: u32,
    /// A DNS name that all members share: nodes of go-dqlite ask for it instead of the host
    #[arg(long, value_name = "NAME")]
    pub(crate) shared_name: Option<String>,
    /// Sign with the authorities of this secret, for the clients of a cluster that uses it
    #[arg(long, value_name = "FILE", env = SECRET_VARIABLE, conflicts_with = "shared_name")]
    pub(crate) tls_secret: Option<Secret>,
}

/// Also the default for certificates, because no member starts with an expired one. A stolen key needs a new authority either way.
const AUTHORITY_DAYS: u32 = 3650;

/// The kind of the certificate that this program has written into a folder, if there is one.
fn kind_in(place: &Path) -> Option<&'static Kind> {
    /// The extended key usage serverAuth in DER.
    const SERVER_AUTH: &[u8] = &[0x06, 0x08, 0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x01];
    let der = first_certificate(&fs::read_to_string(place.join(CERTIFICATE)).ok()?);
    let has = |part: &[u8]| der.windows(part.len()).any(|window| window == part);
    let mut restricted = [&ADMINISTRATOR, &READER].into_iter();
    let restricted = restricted.find(|kind| kind.unit().is_some_and(|unit| has(unit.as_bytes())));
    restricted.or((!der.is_empty()).then_some(if has(SERVER_AUTH) { &MEMBER } else { &CLIENT }))
}

/// A certificate that the command asks for.
struct Order<'a> {
    kind: &'static Kind,
    argument: &'a str,
    names: Vec<String>,
    place: PathBuf,
}

pub(crate) fn certs(options: &Certs) -> Result<i32> {
    let dir = Path::new(&options.directory);
    let orders = orders(options)?;
    let secrets = options.tls_secret.as_ref().map(TlsSecrets::read).transpose()?;
    check(dir, &orders, secrets.is_some())?;
    make_dir(dir)?;
    let trusted = |kind: &Kind| {
        secrets
            .as_ref()
            .map_or_else(|| read(&kind.file(dir, "crt")), |it| it.pool(kind))
    };
    for order in &orders {
        let (authority, shared_name) = match &secrets {
            Some(secrets) => (secrets.signing.authority(order.kind)?, Some(SHARED_NAME.to_owned())),
            None => (
                open_authority(dir, order.kind)?,
                options.shared_name.clone().filter(|_| *order.kind == MEMBER),
            ),
        };
        let (names, key) = ([shared_name.as_slice(), &order.names].concat(), new_key()?);
        // A name in a certificate has no final dot, and is valid for addresses with and without one.
        let names: Vec<String> = names.iter().map(|name| without_root(name).to_owned()).collect();
        let title = if secrets.is_some() { &order.names[0] } else { &names[0] };
        // Everybody trusts the members' authority.
        let chain = authority.sign(order.kind, title, &names, &key, Some(options.days))? + &trusted(&MEMBER)?;
        make_dir(&order.place)?;
        write(&order.place.join(KEY), &key.serialize_pem(), 0o600)?;
        write(&order.place.join(CERTIFICATE), &chain, 0o644)?;
    }
    let mut rows = Vec::new();
    for place in member_folders(dir, &orders)? {
        let order = orders.iter().find(|order| order.place == place);
        let mut files = order.map_or_else(Vec::new, |_| vec![CERTIFICATE, KEY]);
        for kind in [CLIENT, ADMINISTRATOR, READER] {
            if let (Some(pool), true) = (kind.pool, secrets.is_some() || kind.file(dir, "crt").exists())
                && (order.is_some() || (!place.join(pool).exists() && orders.iter().any(|it| *it.kind == kind)))
            {
                write(&place.join(pool), &trusted(&kind)?, 0o644)?;
                files.push(pool);
            }
        }
        let host = place.file_name().unwrap_or_default().to_string_lossy();
        let member = order.map_or(&*host, |order| order.argument);
        if !files.is_empty() {
            let owner = format!("the data directory of the node at {member}");
            rows.push(vec![place.display().to_string(), files.join(", "), owner]);
        }
    }
    for order in orders.iter().filter(|order| *order.kind != MEMBER) {
        rows.push(vec![
            order.place.display().to_string(),
            format!("{CERTIFICATE}, {KEY}"),
            format!(
                "the {}: DQLITEPY_TLS_CERT and DQLITEPY_TLS_KEY name them",
                order.kind.owner
            ),
        ]);
    }
    if secrets.is_none() {
        rows.push(vec![
            dir.display().to_string(),
            "*.key".to_owned(),
            "no host of the cluster: whoever has them can create members".to_owned(),
        ]);
    }
    report::table(&["folder", "files", "belong to"], &rows)?;
    Ok(0)
}

/// Lists the certificates to create. The members come first, so that their authority exists when the others need it.
fn orders(options: &Certs) -> Result<Vec<Order<'_>>> {
    let mut orders = Vec::new();
    for (kind, arguments) in [
        (&MEMBER, &options.members),
        (&CLIENT, &options.clients),
        (&ADMINISTRATOR, &options.admins),
        (&READER, &options.readers),
    ] {
        for argument in arguments {
            let names = names(argument)?;
            if *kind == MEMBER {
                names
                    .iter()
                    .chain(&options.shared_name)
                    .try_for_each(|name| check_host(name))?;
            }
            orders.push(Order {
                kind,
                argument,
                place: Path::new(&options.directory).join(&names[0]),
                names,
            });
        }
    }
    Ok(orders)
}

/// Fails if a certificate or an authority would take the place of another one.
fn check(dir: &Path, orders: &[Order<'_>], has_secret: bool) -> Result<()> {
    let refuse = |problem: String, advice: &str| {
        Err(Failure::new(format!(
            "{problem}; nothing was written. What to do: {advice}"
        )))
    };
    if has_secret && MEMBER.file(dir, "crt").exists() {
        let problem = format!("{} has authorities of its own", dir.display());
        return refuse(
            problem,
            "name another directory, or leave out --tls-secret and its variable",
        );
    }
    if !has_secret && !MEMBER.file(dir, "crt").exists() && !orders.iter().any(|order| *order.kind == MEMBER) {
        let problem = format!("{} holds no authority of members", dir.display());
        return refuse(problem, "name the members too, or the cluster's --tls-secret");
    }
    for (index, order) in orders.iter().enumerate() {
        let (place, owner) = (order.place.display(), order.kind.owner);
        let earlier = orders[..index].iter().find(|other| other.place == order.place);
        let present = earlier.map(|other| other.kind).or_else(|| kind_in(&order.place));
        if let Some(other) = present.filter(|other| *other != order.kind) {
            let problem = format!("{place} is the folder of the {} {}", other.owner, order.names[0]);
            return refuse(problem, &format!("give the {owner} another name"));
        }
        if let Some(other) = earlier.filter(|other| other.names != order.names) {
            let problem = format!("{} and {} would share {place}", other.argument, order.argument);
            return refuse(problem, "list all names of a host in one argument");
        }
        let (certificate, key) = (order.kind.file(dir, "crt"), order.kind.file(dir, "key"));
        if certificate.exists() && !key.exists() {
            let problem = format!("{} lacks its key {}", certificate.display(), key.display());
            return refuse(
                problem,
                "put the key back, or use another directory for a new authority",
            );
        }
    }
    Ok(())
}

/// The folders of the members of this command, then those of earlier commands.
fn member_folders(dir: &Path, orders: &[Order<'_>]) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(dir).map_err(|error| Failure::new(format!("{}: {error}", dir.display())))?;
    let mut folders: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    folders.retain(|place| kind_in(place) == Some(&MEMBER));
    let position = |place: &Path| orders.iter().position(|order| order.place == place);
    folders.sort_by_key(|place| (position(place).unwrap_or(usize::MAX), place.clone()));
    Ok(folders)
}

/// Decodes the first block of a PEM text.
fn first_certificate(pem: &str) -> Vec<u8> {
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let text = pem.split("-----").nth(2).unwrap_or_default();
    let digits: Vec<usize> = text
        .bytes()
        .filter_map(|byte| DIGITS.iter().position(|digit| *digit == byte))
        .collect();
    let groups = digits
        .chunks_exact(4)
        .map(|group| group.iter().fold(0, |sum, digit| sum << 6 | digit));
    groups
        .flat_map(|bits| [16, 8, 0].map(|shift| (bits >> shift).to_le_bytes()[0]))
        .collect()
}

/// Parses a member's names: the host of "db1:9001", or several names separated by commas.
fn names(member: &str) -> Result<Vec<String>> {
    let names: Vec<String> = member.split(',').map(|part| host(part.trim()).to_owned()).collect();
    let is_name = |name: &String| {
        name.parse::<IpAddr>().is_ok()
            || (!name.is_empty()
                && !name.starts_with('.')
                && name
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte)))
    };
    if names.iter().all(is_name) {
        return Ok(names);
    }
    Err(Failure::new(format!(
        "{member:?} is no address of a member: write db1:9001, or db1,10.0.0.1 for a host with several names"
    )))
}

fn without_root(name: &str) -> &str {
    name.strip_suffix('.').unwrap_or(name)
}

/// Refuses a name against which TLS cannot verify a certificate. Nobody verifies the names of clients.
fn check_host(name: &str) -> Result<()> {
    let is_label = |it: &str| (1..=63).contains(&it.len()) && !it.starts_with('-') && !it.ends_with('-');
    let is_number = |label: &str| label.bytes().all(|byte| byte.is_ascii_digit());
    let mut labels = without_root(name).split('.');
    let reason = if name.parse::<IpAddr>().is_ok() {
        return Ok(());
    } else if !labels.clone().all(is_label) {
        "a part of it is empty, is longer than 63 characters, or begins or ends with '-'"
    } else if labels.next_back().is_some_and(is_number) {
        "its last part is a number"
    } else {
        return Ok(());
    };
    Err(Failure::new(format!(
        "no certificate can be valid for the host name {name:?}, because {reason}. What to do: use another name, or the IP address"
    )))
}

fn host(address: &str) -> &str {
    if address.parse::<IpAddr>().is_ok() {
        return address;
    }
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

/// Generates a P-256 key, for which the library has assembly code. A handshake takes a tenth of the time of one with
/// P-384, rcgen's default.
fn new_key() -> Result<KeyPair> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(certificate_failed)
}

/// Loads an authority from the folder, or creates it.
fn open_authority(dir: &Path, kind: &Kind) -> Result<Authority> {
    let (certificate, key) = (kind.file(dir, "crt"), kind.file(dir, "key"));
    if !key.exists() {
        let (pair, title) = (
            new_key()?,
            format!("authority of the {}s of a dqlite cluster", kind.owner),
        );
        write(&key, &pair.serialize_pem(), 0o600)?;
        write(
            &certificate,
            &Authority::new(&title, pair, Some(AUTHORITY_DAYS))?.certificate,
            0o644,
        )?;
    }
    Authority::from_pem(read(&certificate)?, &read(&key)?)
}
