//! Implements `dqlitepy token`.

use std::path::PathBuf;

use clap::Args;
use dqlitepy_base::failure::{Failure, Result, quoted};
use dqlitepy_base::report;
use dqlitepy_common::secret::Secret;
use dqlitepy_connect::authority::{Authority, CLIENT, READER};
use dqlitepy_connect::tls_files::read;
use dqlitepy_connect::{SECRET_VARIABLE, TlsSecrets};
use rustls::pki_types::UnixTime;

use super::{Claims, check_database, keys};

const SECONDS_PER_DAY: u64 = 86_400;

#[derive(Args, Debug)]
pub struct TokenOptions {
    /// The only database that the token opens
    #[arg(long, value_name = "NAME")]
    database: String,
    /// Allow no changes
    #[arg(long)]
    read_only: bool,
    /// How many days the token is valid
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
    /// Sign with the cluster's secret [default: that of the configuration]
    #[arg(long, value_name = "FILE", env = SECRET_VARIABLE)]
    tls_secret: Option<Secret>,
    /// Sign with an authority in this directory of `dqlitepy certs`, for a cluster without a secret
    #[arg(long, value_name = "DIR", conflicts_with = "tls_secret")]
    certs: Option<PathBuf>,
}

/// Writes a new token to stdout, and returns the exit code.
pub fn print_token(options: &TokenOptions) -> Result<i32> {
    check_database(&options.database)?;
    let claims = Claims {
        db: options.database.clone(),
        exp: UnixTime::now().as_secs() + u64::from(options.days) * SECONDS_PER_DAY,
    };
    let token = keys::sign(&authority(options)?, &claims).ok_or_else(|| {
        Failure::new("the authority's key does not belong to its certificate. What to do: put the right key back")
    })?;
    report::line(&token).map(|()| 0)
}

fn authority(options: &TokenOptions) -> Result<Authority> {
    let kind = if options.read_only { &READER } else { &CLIENT };
    match (&options.tls_secret, &options.certs) {
        (Some(secret), _) => TlsSecrets::read(secret)?.signing.authority(kind),
        (None, Some(dir)) if matches!(kind.file(dir, "crt").try_exists(), Ok(false)) => Err(Failure::new(format!(
            "{0} holds no authority of {1}s. What to do: if the members' certificates come from there, run \
             `dqlitepy certs {0} --{1} NAME` and copy the new pool to each member",
            quoted(dir),
            kind.owner
        ))),
        (None, Some(dir)) => Authority::from_pem(read(&kind.file(dir, "crt"))?, &read(&kind.file(dir, "key"))?),
        (None, None) => Err(Failure::new(
            "a token needs the cluster's secret. What to do: name it in --tls-secret, or the directory of `dqlitepy certs` in \
             --certs; for a cluster without TLS, first run `dqlitepy secret FILE` and give that file to each member",
        )),
    }
}
