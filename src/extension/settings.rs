//! Reads the name and the settings of a replicated database from a URI or a marker file (a text file that the application opens
//! in place of a SQLite file).

use std::path::{Path, PathBuf};

use super::marker::Content;
use crate::db::{self, ReadMode};
use crate::engine::store::StorageMode;
use crate::error::{Error, Result};
use crate::monitoring::Limits;
use crate::net::{self, Address};
use crate::node::Bootstrap;
use crate::pages::Fence;
use crate::tls;
use crate::wire::LeaderPriority;

/// The settings of the local node.
const NODE_KEYS: [&str; 10] = [
    "address",
    "dir",
    "bind",
    "bootstrap",
    "memory_limit_mb",
    "storage",
    "idle_transaction_timeout_ms",
    "slow_statement_ms",
    "preferred_leader",
    "sticky_leader",
];
/// The keys of the settings that apply to every process, even one that runs no node and is only a client.
const CLIENT_KEYS: [&str; 12] = [
    "database",
    "fence",
    "cluster",
    "local_node",
    "read_mode",
    "timeout_ms",
    "tls_cert",
    "tls_key",
    "tls_ca",
    "require_tls",
    "alias",
    "private_key",
];
/// The settings in which a URI may differ from the marker that it opens. The others say where the data is and who may reach it.
const CONNECTION_KEYS: [&str; 4] = ["fence", "read_mode", "timeout_ms", "require_tls"];
/// URI parameters that SQLite handles itself. They are ignored here, as are drivers' parameters, which begin with an underscore.
const SQLITE_KEYS: [&str; 7] = ["vfs", "mode", "cache", "psow", "modeof", "nolock", "immutable"];

/// The local node's settings. One process on this machine runs the node.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct NodeSettings {
    pub(super) address: String,
    pub(super) dir: PathBuf,
    pub(super) bind: Option<Address>,
    pub(super) bootstrap: Bootstrap,
    /// The memory limit in bytes. None selects the cgroup's limit.
    pub(super) memory_limit: Option<u64>,
    /// The node's storage mode. None keeps the mode that the data directory already uses.
    pub(super) storage: Option<StorageMode>,
    pub(super) sessions: Limits,
    pub(super) leader_priority: LeaderPriority,
    pub(super) sticky_leader: bool,
}

/// The settings for reaching a cluster: this host's node, the members' addresses and the TLS settings.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Cluster {
    /// The handle of a node that the caller runs. It takes the place of the other fields.
    pub(super) adopted: Option<u64>,
    pub(super) node: Option<NodeSettings>,
    pub(super) members: Vec<Address>,
    /// The address of a node that another program runs on this host.
    pub(super) local_node: Option<Address>,
    pub(super) tls: Option<tls::Settings>,
    pub(crate) requires_tls: bool,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) database: String,
    pub(crate) cluster: Cluster,
    pub(crate) read_mode: ReadMode,
    /// The timeout for calls to the cluster, in milliseconds. 0 selects the process-wide default.
    pub(crate) timeout_ms: u32,
    /// A warning if the database's name looks like a mistake. If this is set and the database is empty, reading the database
    /// fails with the warning as the error message.
    pub(crate) doubt: Option<String>,
    /// The fences that must hold for each commit, as text.
    pub(crate) fences: String,
    /// Whether `require_tls` is `no`, rather than missing.
    pub(crate) waives_tls: bool,
}

impl Settings {
    pub(crate) fn of_uri(path: &Path, pairs: &[(String, String)]) -> Result<Self> {
        let pairs = pairs.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        let ours = pairs.filter(|(key, _)| !SQLITE_KEYS.contains(key) && !key.starts_with('_'));
        Self::new(path, &ours.collect::<Vec<_>>()).map_err(|error| error.at("the URI"))
    }

    pub(super) fn of_node(node: u64, database: &str, fences: &str) -> Result<Self> {
        db::check_name(database)?;
        Ok(Self {
            database: database.to_owned(),
            cluster: Cluster {
                adopted: Some(node),
                ..Cluster::default()
            },
            read_mode: ReadMode::of_environment().unwrap_or(Ok(ReadMode::Linearizable))?,
            timeout_ms: 0,
            doubt: None,
            fences: checked_fences(fences)?,
            waives_tls: false,
        })
    }

    /// `uri` holds the parameters of the URI that names the marker.
    pub(super) fn of_marker(path: &Path, content: &Content, uri: &[(String, String)]) -> Result<Self> {
        let doubt = |wanted: fn(&str) -> bool| content.doubts.iter().find(|(key, _)| wanted(key)).map(|it| &it.1);
        let pairs = merge(path, &content.settings, uri)?;
        let pairs = pairs.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        let settings = Self::new(path, &pairs.collect::<Vec<_>>()).map_err(|error| match doubt(|_| true) {
            Some(doubt) => error.with(doubt),
            None => error,
        })?;
        Ok(Self {
            doubt: doubt(|key| key == "database").map(|doubt| format!("the marker {}: {doubt}", path.display())),
            ..settings
        })
    }

    pub(crate) fn keys() -> Vec<&'static str> {
        [&NODE_KEYS[..], &CLIENT_KEYS].concat()
    }

    pub(crate) fn check_key(key: &str, keys: &[&str]) -> Result<()> {
        if keys.contains(&key) {
            return Ok(());
        }
        Err(Error::invalid(format!(
            "{key:?} is no setting; the settings are {}",
            keys.join(", ")
        )))
    }

    fn new(path: &Path, pairs: &[(&str, &str)]) -> Result<Self> {
        for (at, (key, value)) in pairs.iter().enumerate() {
            Self::check_key(key, &Self::keys())?;
            if value.is_empty() || pairs[..at].iter().any(|(earlier, _)| earlier == key) {
                return Err(Error::invalid(format!("{key} needs exactly one value")));
            }
        }
        let get = |wanted: &str| pairs.iter().find(|(key, _)| *key == wanted).map(|(_, value)| *value);
        // Workers may have different working directories.
        let beside = |name: &str| path.parent().unwrap_or(Path::new("")).join(name);
        let database = get("database")
            .or_else(|| path.file_name()?.to_str())
            .unwrap_or_default();
        db::check_name(database)?;
        let cluster = Cluster {
            adopted: None,
            node: node(&get, &beside)?,
            members: get("cluster")
                .map(net::parse_csv)
                .transpose()
                .map_err(|error| error.at("cluster"))?
                .unwrap_or_default(),
            local_node: get("local_node")
                .map(|it| Address::parse_peer(it, "local_node"))
                .transpose()?,
            tls: certificates(&get, &beside)?,
            requires_tls: get("require_tls") == Some("yes"),
        };
        if cluster.node.is_none() && cluster.members.is_empty() {
            return Err(Error::invalid(
                "set address and dir for a node on this host, cluster for nodes elsewhere, or all three",
            ));
        }
        if (cluster.local_node.as_ref()).is_some_and(|it| cluster.node.is_some() || !cluster.members.contains(it)) {
            return Err(Error::invalid(
                "local_node is one of the addresses in cluster, and takes the place of address and dir",
            ));
        }
        get("private_key").map(net::key::remember).transpose()?;
        for key in ["alias", "require_tls"] {
            if get(key).is_some_and(|value| !["yes", "no"].contains(&value)) {
                return Err(Error::invalid(format!("{key} is yes or no")));
            }
        }
        let read_mode = get("read_mode").map(|mode| ReadMode::parse(mode, "read_mode"));
        let timeout_ms = get("timeout_ms").map(|text| text.parse().ok().filter(|ms| *ms > 0));
        Ok(Self {
            database: database.to_owned(),
            cluster,
            read_mode: read_mode
                .or_else(ReadMode::of_environment)
                .unwrap_or(Ok(ReadMode::Linearizable))?,
            timeout_ms: timeout_ms
                .unwrap_or(Some(0))
                .ok_or_else(|| Error::invalid("timeout_ms is a number of milliseconds above 0"))?,
            doubt: None,
            fences: checked_fences(get("fence").unwrap_or_default())?,
            waives_tls: get("require_tls") == Some("no"),
        })
    }
}

/// Adds the settings of a URI to those of its marker. Unknown parameters are left to SQLite and the driver, as for any file.
fn merge(path: &Path, marker: &[(String, String)], uri: &[(String, String)]) -> Result<Vec<(String, String)>> {
    let mut merged = marker.to_vec();
    let shares_cache = uri.iter().any(|(key, value)| key == "cache" && value == "shared");
    let is_setting = |key: &str| NODE_KEYS.contains(&key) || CLIENT_KEYS.contains(&key);
    for (key, value) in uri.iter().filter(|(key, _)| is_setting(key)) {
        if value.is_empty() || uri.iter().filter(|(other, _)| other == key).count() > 1 {
            return Err(Error::invalid(format!("{key} needs exactly one value in the URI")));
        }
        match merged.iter_mut().find(|(known, _)| known == key) {
            Some((_, known)) if known == value => {}
            None if key == "database" && path.file_name().is_some_and(|name| name == value.as_str()) => {}
            _ if !CONNECTION_KEYS.contains(&key.as_str()) => {
                return Err(Error::invalid(format!(
                    "the URI cannot change {key}: set it in the marker. Beside a marker, a URI can set {}",
                    CONNECTION_KEYS.join(", ")
                )));
            }
            Some((_, known)) if key == "require_tls" && known == "yes" => {
                return Err(Error::invalid("the URI cannot switch off the marker's require_tls"));
            }
            _ if key == "fence" && shares_cache => {
                return Err(Error::invalid(
                    "with cache=shared, all connections would have the fence of the first one: remove it from the URI",
                ));
            }
            Some((_, known)) if key == "fence" => *known = format!("{},{value}", known.trim_end_matches(',')),
            Some((_, known)) => known.clone_from(value),
            None => merged.push((key.clone(), value.clone())),
        }
    }
    Ok(merged)
}

fn checked_fences(text: &str) -> Result<String> {
    Fence::parse_list(text)
        .map(|_| text.to_owned())
        .ok_or_else(|| Error::invalid("fence is DATABASE/ROOTPAGE/ROWID/COLUMN=TEXT"))
}

type Get<'a, 'b> = &'b dyn Fn(&str) -> Option<&'a str>;

fn node(get: Get, beside: &dyn Fn(&str) -> PathBuf) -> Result<Option<NodeSettings>> {
    let (Some(address), Some(dir)) = (get("address"), get("dir")) else {
        return match NODE_KEYS.into_iter().find(|key| get(key).is_some()) {
            Some(key) => Err(Error::invalid(format!(
                "{key} is a setting of a node, which needs both address and dir"
            ))),
            None => Ok(None),
        };
    };
    let bootstrap = match get("bootstrap").unwrap_or("unanimous") {
        "unanimous" => Bootstrap::Unanimous,
        "auto" => Bootstrap::Auto,
        "never" => Bootstrap::Never,
        "force" => Bootstrap::Force,
        other => {
            return Err(Error::invalid(format!(
                "bootstrap is unanimous, auto, never or force, not {other:?}"
            )));
        }
    };
    let megabytes: u64 = (get("memory_limit_mb").unwrap_or("0").parse())
        .map_err(|_| Error::invalid("memory_limit_mb is a number of MiB"))?;
    let limit = |key| match get(key).unwrap_or("0").parse() {
        Ok(ms) => Ok(Limits::of_millis(ms)),
        Err(_) => Err(Error::invalid(format!(
            "{key} is a number of milliseconds, or 0 for off"
        ))),
    };
    Ok(Some(NodeSettings {
        // The host's other processes dial it, so the kernel cannot choose the port.
        address: Address::parse_peer(address, "address")?.to_string(),
        dir: beside(dir).components().collect(),
        bind: get("bind")
            .map(|bind| Address::parse_listen(bind, "bind"))
            .transpose()?,
        bootstrap,
        memory_limit: crate::memory::parse_limit(megabytes.saturating_mul(1 << 20))?,
        storage: get("storage")
            .map(|mode| StorageMode::parse(mode, "storage"))
            .transpose()?,
        sessions: Limits {
            idle_transaction: limit("idle_transaction_timeout_ms")?,
            slow_statement: limit("slow_statement_ms")?,
        },
        leader_priority: match get("preferred_leader").unwrap_or("no") {
            "yes" => LeaderPriority::Preferred,
            "no" => LeaderPriority::Normal,
            _ => return Err(Error::invalid("preferred_leader is yes or no")),
        },
        sticky_leader: match get("sticky_leader").unwrap_or("no") {
            "yes" => true,
            "no" => false,
            _ => return Err(Error::invalid("sticky_leader is yes or no")),
        },
    }))
}

fn certificates(get: Get, beside: &dyn Fn(&str) -> PathBuf) -> Result<Option<tls::Settings>> {
    let file = |key| match get(key)? {
        pem if pem.contains("-----BEGIN ") || pem.starts_with("@dqlitepy-certificate:") => Some(pem.to_owned()),
        name => Some(beside(name).to_string_lossy().into_owned()),
    };
    match (file("tls_cert"), file("tls_key"), file("tls_ca")) {
        (Some(certificate), Some(key), pool) => Ok(Some(tls::Settings {
            certificate,
            key: key.into(),
            pool,
            clients: None,
        })),
        (None, None, None) => Ok(None),
        _ => Err(Error::invalid("TLS needs both tls_cert and tls_key")),
    }
}
