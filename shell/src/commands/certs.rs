//! Certificates for a cluster: an authority for each kind of owner, and a certificate with its key for each owner.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{ErrorKind, Write};
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use clap::Args;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use time::{Duration, OffsetDateTime};

use crate::connect::{CERTIFICATE, KEY};
use crate::failure::{Failure, Result};
use crate::report;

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
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36500))]
    pub(crate) days: u32,
    /// A DNS name that all members share: nodes of go-dqlite ask for it instead of the host
    #[arg(long, value_name = "NAME")]
    pub(crate) shared_name: Option<String>,
}

const AUTHORITY_DAYS: i64 = 3650;
/// Certificates are valid from this long ago, because the hosts' clocks may differ.
const LEEWAY: Duration = Duration::hours(1);

/// A kind of certificate. Each has an authority of its own, so a node that does not know a kind refuses it.
#[derive(PartialEq)]
struct Kind {
    /// The name of the authority's files, without their endings.
    authority: &'static str,
    /// The file in a node's data directory that holds the authority's certificate. The members' is in `CERTIFICATE`.
    pool: Option<&'static str>,
    owner: &'static str,
}

const MEMBER: Kind = Kind {
    authority: "ca",
    pool: None,
    owner: "member",
};
const CLIENT: Kind = Kind {
    authority: "clients-ca",
    pool: Some("clients.crt"),
    owner: "client",
};
const ADMINISTRATOR: Kind = Kind {
    authority: "admins-ca",
    pool: Some("admins.crt"),
    owner: "administrator",
};
const READER: Kind = Kind {
    authority: "readers-ca",
    pool: Some("readers.crt"),
    owner: "reader",
};

/// With this organizational unit the library uses TLS also for a node on loopback, whose Unix socket would give all rights.
const RESTRICTED: &str = "dqlitepy restricted client";

impl Kind {
    /// The organizational unit of its certificates.
    fn unit(&self) -> Option<String> {
        (*self == ADMINISTRATOR || *self == READER).then(|| format!("{RESTRICTED}: {}", self.owner))
    }

    /// The kind of the certificate that this program has written into a folder, if there is one.
    fn of_folder(place: &Path) -> Option<&'static Self> {
        /// The extended key usage serverAuth in DER.
        const SERVER_AUTH: &[u8] = &[0x06, 0x08, 0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x01];
        let der = first_certificate(&fs::read_to_string(place.join(CERTIFICATE)).ok()?);
        let has = |part: &[u8]| der.windows(part.len()).any(|window| window == part);
        let mut restricted = [&ADMINISTRATOR, &READER].into_iter();
        let restricted = restricted.find(|kind| kind.unit().is_some_and(|unit| has(unit.as_bytes())));
        restricted.or((!der.is_empty()).then_some(if has(SERVER_AUTH) { &MEMBER } else { &CLIENT }))
    }

    fn file(&self, dir: &Path, ending: &str) -> PathBuf {
        dir.join(format!("{}.{ending}", self.authority))
    }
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
    check(dir, &orders)?;
    make_dir(dir)?;
    for order in &orders {
        let mut names = order.names.clone();
        if *order.kind == MEMBER {
            names.splice(0..0, options.shared_name.clone());
        }
        let authority = Authority::open(dir, order.kind)?;
        // Everybody trusts the members' authority.
        authority.sign(order, &names, options.days, &read(&MEMBER.file(dir, "crt"))?)?;
    }
    let mut rows = Vec::new();
    for place in member_folders(dir, &orders)? {
        let order = orders.iter().find(|order| order.place == place);
        let mut files = order.map_or_else(Vec::new, |_| vec![CERTIFICATE, KEY]);
        for kind in [CLIENT, ADMINISTRATOR, READER] {
            if let (Some(pool), true) = (kind.pool, kind.file(dir, "crt").exists())
                && (order.is_some() || (!place.join(pool).exists() && orders.iter().any(|it| *it.kind == kind)))
            {
                write(&place.join(pool), &read(&kind.file(dir, "crt"))?, 0o644)?;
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
    rows.push(vec![
        dir.display().to_string(),
        "*.key".to_owned(),
        "no host of the cluster: whoever has them can create members".to_owned(),
    ]);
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
fn check(dir: &Path, orders: &[Order<'_>]) -> Result<()> {
    let refuse = |problem: String, advice: &str| {
        Err(Failure::new(format!(
            "{problem}; nothing was written. What to do: {advice}"
        )))
    };
    if !MEMBER.file(dir, "crt").exists() && !orders.iter().any(|order| *order.kind == MEMBER) {
        let problem = format!("{} holds no authority of members", dir.display());
        return refuse(problem, "name the members, too");
    }
    for (index, order) in orders.iter().enumerate() {
        let (place, owner) = (order.place.display(), order.kind.owner);
        let earlier = orders[..index].iter().find(|other| other.place == order.place);
        let present = earlier
            .map(|other| other.kind)
            .or_else(|| Kind::of_folder(&order.place));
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
    folders.retain(|place| Kind::of_folder(place) == Some(&MEMBER));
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
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)
}

struct Authority {
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Loads the authority from the folder, or creates it.
    fn open(dir: &Path, kind: &Kind) -> Result<Self> {
        let (certificate, key) = (kind.file(dir, "crt"), kind.file(dir, "key"));
        if !key.exists() {
            let pair = new_key()?;
            let mut params = params(
                &[],
                &format!("authority of the {}s of a dqlite cluster", kind.owner),
                AUTHORITY_DAYS,
            )?;
            params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
            let own = params.self_signed(&pair).map_err(failed)?;
            write(&key, &pair.serialize_pem(), 0o600)?;
            write(&certificate, &own.pem(), 0o644)?;
        }
        let (certificate, key) = (read(&certificate)?, read(&key)?);
        let pair = KeyPair::from_pem(&key).map_err(failed)?;
        let issuer = Issuer::from_ca_cert_pem(&certificate, pair).map_err(failed)?;
        Ok(Self { issuer })
    }

    /// Writes a certificate for these names, followed by `trusted`, and its key.
    fn sign(&self, order: &Order<'_>, names: &[String], days: u32, trusted: &str) -> Result<()> {
        let place = &order.place;
        let pair = new_key()?;
        let mut params = params(names, &names[0], i64::from(days))?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if *order.kind == MEMBER {
            params
                .extended_key_usages
                .insert(0, ExtendedKeyUsagePurpose::ServerAuth);
        }
        if let Some(unit) = order.kind.unit() {
            params.distinguished_name.push(DnType::OrganizationalUnitName, unit);
        }
        params.use_authority_key_identifier_extension = true;
        let signed = params.signed_by(&pair, &self.issuer).map_err(failed)?;
        make_dir(place)?;
        write(&place.join(KEY), &pair.serialize_pem(), 0o600)?;
        write(&place.join(CERTIFICATE), &(signed.pem() + trusted), 0o644)
    }
}

fn params(names: &[String], title: &str, days: i64) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(names).map_err(failed)?;
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, title);
    params.distinguished_name = subject;
    let now = OffsetDateTime::now_utc();
    params.not_before = now - LEEWAY;
    params.not_after = now + Duration::days(days);
    Ok(params)
}

fn failed(error: rcgen::Error) -> Failure {
    Failure::new(format!("creating a certificate: {error}"))
}

fn make_dir(dir: &Path) -> Result<()> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.map_err(|error| Failure::new(format!("{}: {error}", dir.display())))
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).map_err(|error| Failure::new(format!("{}: {error}", path.display())))
}

/// Replaces the file as a whole: a node may be reading it.
fn write(path: &Path, text: &str, mode: u32) -> Result<()> {
    let mut draft = path.as_os_str().to_owned();
    draft.push(".new");
    let draft = PathBuf::from(draft);
    let replace = || {
        match fs::remove_file(&draft) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&draft)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&draft, path)
    };
    replace().map_err(|error| Failure::new(format!("{}: {error}", path.display())))
}
