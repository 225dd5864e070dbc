//! Certificates for a cluster: an authority, and a certificate with its key for each member and client.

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

use crate::library::{Failure, Result};
use crate::report;

#[derive(Args, Debug)]
pub(crate) struct Certs {
    /// Directory for the certificates. An authority that is there already signs the new ones
    #[arg(value_name = "DIR")]
    pub(crate) directory: String,
    /// Addresses of members ("db1:9001"); for a host with several names "db1,10.0.0.1"
    #[arg(value_name = "MEMBER", required = true)]
    pub(crate) members: Vec<String>,
    /// Also create a certificate for a client that may use databases, but not change the membership
    #[arg(long = "client", value_name = "NAME")]
    pub(crate) clients: Vec<String>,
    /// How many days the certificates are valid
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36500))]
    pub(crate) days: u32,
    /// A DNS name that all members share: nodes of go-dqlite ask for it instead of the host
    #[arg(long, value_name = "NAME")]
    pub(crate) shared_name: Option<String>,
}

const AUTHORITY_DAYS: i64 = 3650;
/// Clocks of different hosts may differ.
const LEEWAY: Duration = Duration::hours(1);

const CERTIFICATE: &str = "cluster.crt";
const KEY: &str = "cluster.key";
/// In a node's data directory, the authority of clients that may not change the membership.
const CLIENTS: &str = "clients.crt";

pub(crate) fn certs(options: &Certs) -> Result<i32> {
    let members: Vec<Vec<String>> = options
        .members
        .iter()
        .map(|member| names(member))
        .collect::<Result<_>>()?;
    let dir = Path::new(&options.directory);
    make_dir(dir)?;
    let authority = Authority::open(dir, "ca", "members")?;
    let mut clients = None;
    if !options.clients.is_empty() || dir.join("clients-ca.key").exists() {
        clients = Some(Authority::open(dir, "clients-ca", "clients")?);
    }
    let mut rows = Vec::new();
    for (member, mut names) in options.members.iter().zip(members) {
        let place = dir.join(&names[0]);
        names.splice(0..0, options.shared_name.clone());
        let uses = [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        authority.sign(&place, &names, &uses, options.days, &authority.certificate)?;
        let mut files = format!("{CERTIFICATE}, {KEY}");
        if let Some(clients) = &clients {
            write(&place.join(CLIENTS), &clients.certificate, 0o644)?;
            files.push_str(", ");
            files.push_str(CLIENTS);
        }
        rows.push(vec![
            place.display().to_string(),
            files,
            format!("the data directory of the node at {member}"),
        ]);
    }
    for (client, clients) in options.clients.iter().zip(clients.iter().cycle()) {
        let names = names(client)?;
        let place = dir.join(&names[0]);
        let uses = [ExtendedKeyUsagePurpose::ClientAuth];
        // With the members' authority, which is the one that the client trusts.
        clients.sign(&place, &names, &uses, options.days, &authority.certificate)?;
        rows.push(vec![
            place.display().to_string(),
            format!("{CERTIFICATE}, {KEY}"),
            "the client: DQLITEPY_TLS_CERT and DQLITEPY_TLS_KEY name them".to_owned(),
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

/// The host of "db1:9001", or several names of one host with commas between.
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

/// On P-256, for which the library's cryptography has code in assembly: a handshake takes a tenth of the time of one with
/// P-384, rcgen's default.
fn new_key() -> Result<KeyPair> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)
}

struct Authority {
    certificate: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// The one in the folder, or a new one.
    fn open(dir: &Path, name: &str, of: &str) -> Result<Self> {
        let (certificate, key) = (dir.join(format!("{name}.crt")), dir.join(format!("{name}.key")));
        if !key.exists() {
            let pair = new_key()?;
            let mut params = params(
                &[],
                &format!("authority of the {of} of a dqlite cluster"),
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
        Ok(Self { certificate, issuer })
    }

    /// Writes a certificate for these names, with `trusted` behind it, and its key.
    fn sign(
        &self,
        place: &Path,
        names: &[String],
        uses: &[ExtendedKeyUsagePurpose],
        days: u32,
        trusted: &str,
    ) -> Result<()> {
        let pair = new_key()?;
        let mut params = params(names, &names[0], i64::from(days))?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = uses.to_vec();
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
