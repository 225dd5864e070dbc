//! Decides what the value of an option or a variable means, before clap or the library parses it.
//!
//! Any text is a valid path. Without these rules, `"/data"` or `nas:/backups` would become a folder below the current one.

use std::path::Path;
use std::time::Duration;

use dqlitepy_backup::time_arguments::plain_duration;
use dqlitepy_base::durations;
use dqlitepy_base::terminal::warn;
use dqlitepy_common::secret;
use dqlitepy_common::setting::{oddity, unwrapped, with_home};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Folder,
    /// A path, or the content of a certificate or a key.
    File,
    /// A folder or a URL.
    Store,
    /// Addresses, or a path that has to exist.
    Cluster,
    /// A number of this unit.
    Time(Duration),
    /// A time with its unit.
    Duration,
    Mebibytes,
    /// A value whose parser refuses what it does not understand.
    Word,
    /// SQL, a name or a command, in which every character counts.
    Text,
}

pub(super) const SECONDS: Kind = Kind::Time(Duration::from_secs(1));
const MILLISECOND: Duration = Duration::from_millis(1);

impl Kind {
    /// The name of an option's value in `--help` gives its kind.
    pub(super) fn of(argument: &clap::Arg) -> Self {
        let name = argument.get_value_names().and_then(<[_]>::first);
        match name.map_or("", |name| name.as_str()) {
            "DIR" | "FOLDER" => Self::Folder,
            "FILE" => Self::File,
            "STORE" => Self::Store,
            "CLUSTER" => Self::Cluster,
            "MS" => Self::Time(MILLISECOND),
            "SECONDS" => SECONDS,
            "DAYS" => Self::Time(Duration::from_secs(86_400)),
            "MIB" => Self::Mebibytes,
            "DURATION" => Self::Duration,
            "ADDRESS" | "ADDRESSES" | "ID" | "MODE" | "TIME" => Self::Word,
            _ if argument.get_env().is_some() => Self::Word,
            _ => Self::Text,
        }
    }

    pub(super) fn is_path(self) -> bool {
        matches!(self, Self::Folder | Self::File | Self::Store | Self::Cluster)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Argument,
    Variable,
}

/// Returns the value as its parser expects it, or why it is refused. An empty result of a variable means that it is not set.
pub(super) fn read(kind: Kind, origin: Origin, written: &str) -> Result<String, String> {
    let value = unwrapped(written);
    match kind {
        Kind::Text => Ok(written.to_owned()),
        Kind::File if is_content(written) => Ok(written.to_owned()),
        Kind::Folder | Kind::File | Kind::Store | Kind::Cluster => path(kind, origin, written),
        _ if value.bytes().all(|byte| byte.is_ascii_digit()) => Ok(value.to_owned()),
        Kind::Time(unit) => time(value, unit),
        Kind::Duration => Ok(plain_duration(value)),
        Kind::Mebibytes => mebibytes(value),
        Kind::Word => Ok(match value.strip_prefix("bounded:").map(|age| time(age, MILLISECOND)) {
            Some(Ok(age)) => format!("bounded:{age}"),
            _ => value.to_owned(),
        }),
    }
}

/// The readers of certificates and keys know their own quotes and comments.
fn is_content(value: &str) -> bool {
    value.contains("-----BEGIN") || value.trim().contains('\n') || secret::redact(value) != value
}

fn path(kind: Kind, origin: Origin, written: &str) -> Result<String, String> {
    let is_bucket = |name: &str| {
        let scheme = name
            .split_once("://")
            .filter(|_| matches!(kind, Kind::Store | Kind::Cluster));
        scheme.is_some_and(|(scheme, _)| scheme.bytes().all(|byte| byte.is_ascii_alphanumeric()))
    };
    // Only the bucket knows whether it has backups under an odd prefix.
    if is_bucket(written) {
        return Ok(written.trim_end_matches(['\r', '\n']).to_owned());
    }
    if origin == Origin::Argument && written.starts_with("./") {
        return Ok(written.to_owned());
    }
    // Earlier releases have created such folders, and they may hold the only copy of the data.
    if Path::new(written).symlink_metadata().is_ok() {
        if !written.starts_with(['/', '.']) && Path::new(written).is_dir() && mistake(written).is_some() {
            warn(&format!(
                "Warning: {written} is a folder below the current one. If you mean that folder, write ./{written}."
            ));
        }
        return Ok(written.to_owned());
    }
    if mistake(new_part(written)).is_none() {
        return Ok(written.to_owned());
    }
    // A command line has no comments, and "disk #2/data" is more likely a path than a path with a comment.
    let comment = written.rsplit_once('#').map(|(_, comment)| comment);
    let is_clear = |comment: &str| origin == Origin::Variable && comment.starts_with(' ') && !comment.contains('/');
    let value = with_home(
        match written.trim_start().starts_with(['"', '\'']) || comment.is_none_or(is_clear) {
            true => unwrapped(written),
            false => written,
        },
    );
    match mistake(new_part(&value)) {
        Some(mistake) if kind != Kind::Cluster && !is_bucket(&value) => Err(refusal(kind, written, &mistake)),
        _ => Ok(value),
    }
}

/// Returns the end of an absolute or explicitly relative path that does not exist yet, from its slash on.
fn new_part(path: &str) -> &str {
    let mut ends = [path.len()]
        .into_iter()
        .chain(path.rmatch_indices('/').map(|(at, _)| at));
    let existing = ends.find(|end| path.starts_with(['/', '.']) && Path::new(&path[..*end]).exists());
    &path[existing.unwrap_or(0)..]
}

/// Returns why a text is probably not the path that the user meant.
fn mistake(path: &str) -> Option<String> {
    const SCHEMES: [&str; 16] = [
        "s3", "s3a", "gs", "gcs", "az", "azure", "abs", "abfs", "b2", "r2", "http", "https", "file", "sftp", "ssh",
        "arn",
    ];
    let has_scheme = |separator| {
        let scheme = path.split_once(separator).map(|(scheme, _)| scheme.trim());
        scheme.is_some_and(|scheme| SCHEMES.iter().any(|known| known.eq_ignore_ascii_case(scheme)))
    };
    // Folders are also named after addresses and times, in which a digit follows the colon.
    let has_host = path
        .split_once(':')
        .is_some_and(|(host, rest)| !host.contains(['/', '[']) && !rest.starts_with(|c: char| c.is_ascii_digit()));
    if let Some(oddity) = oddity(path) {
        Some(format!("it has {oddity}"))
    } else if has_scheme(":") || has_scheme("//") {
        let lack = if path.contains("://") {
            ""
        } else {
            ", but lacks \"://\""
        };
        Some(format!("it looks like a URL{lack}"))
    } else {
        (has_host || path.starts_with("\\\\"))
            .then(|| "it names another host or a drive, which has to be mounted".to_owned())
    }
}

fn refusal(kind: Kind, written: &str, mistake: &str) -> String {
    let (noun, forms) = match kind {
        Kind::Store => (
            "store",
            ", s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX",
        ),
        _ => ("path", ""),
    };
    // A URL may contain a password or a token. So may a header or a secret that was given in place of its file.
    let is_header = kind == Kind::File
        && written
            .split_once(':')
            .is_some_and(|(_, rest)| !rest.starts_with(['/', '\\']));
    let shown = match written.contains(['@', '?']) || is_header || written.contains("whsec_") {
        true => "the value".into(),
        false => secret::file_name(Path::new(written)),
    };
    format!(
        "{shown} is no {noun}: {mistake}. What to do: write a plain path{forms}. If you mean this very name, create it first, \
         or begin the argument with ./"
    )
}

/// Converts a duration such as "5s" to a number of `unit`.
fn time(value: &str, unit: Duration) -> Result<String, String> {
    // "5M" would be five months, but is more likely a mistyped "5m".
    let plain = plain_duration(value);
    let duration = durations::parse(&plain).filter(|_| !plain.contains('M'));
    let step = durations::format(unit);
    match duration.map(|duration| duration.as_nanos()) {
        Some(nanos) if nanos.is_multiple_of(unit.as_nanos()) => Ok((nanos / unit.as_nanos()).to_string()),
        Some(_) => Err(format!("{value:?} is not a multiple of {step}")),
        None => Err(format!(
            "{value:?} is not a time. What to do: write a whole number, which counts in steps of {step}, or a number and one of \
             the units ms, s, m, h and d"
        )),
    }
}

/// Converts a size such as "2G" to MiB. All units are powers of 1024, as in systemd and Docker.
fn mebibytes(value: &str) -> Result<String, String> {
    let digits = value.find(|c: char| !c.is_ascii_digit() && c != '.');
    let (number, unit) = value.split_at(digits.unwrap_or(value.len()));
    let unit = unit.trim().to_ascii_lowercase();
    let power = match unit.split_at_checked(1) {
        Some((letter, "" | "b" | "i" | "ib")) => "kmgt".find(letter),
        _ => None,
    };
    // "1.024M" may have a separator of thousands.
    let is_clear = number.split_once('.').is_none_or(|(_, fraction)| fraction.len() != 3);
    let number = number.parse::<f64>().ok().filter(|_| is_clear);
    match number
        .zip(power)
        .map(|(number, power)| number * 1024_f64.powi(power as i32 - 1))
    {
        Some(size) if size >= 1.0 || size == 0.0 => Ok(size.floor().to_string()),
        _ => Err(format!(
            "{value:?} is not a size of at least 1 MiB. What to do: write a whole number of MiB, or a size such as 512M or 1.5G"
        )),
    }
}
