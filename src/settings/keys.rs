//! Reads the name and the settings of a replicated database from a URI or a marker file (a text file that the application opens
//! in place of a SQLite file).

use std::path::{Path, PathBuf};

use dqlitepy_common::marker::{self, Content};
use dqlitepy_common::setting::switch;

use super::opener::Opener;
use super::path::{check_folder, doubt_about_file};
use crate::client::ClusterId;
use crate::db::{self, ReadMode};
use crate::error::{Error, Result};
use crate::net::key::Credential;
use crate::net::{self, Address};
use crate::node::settings::{self, Parser, Scope, Value};
use crate::node::{Access, Config};
use crate::pages::Fence;
use crate::{engine, tls};

/// The keys that are no settings of a node. docs/reference/settings.md is made from their comments.
const OTHER_KEYS: [&str; 7] = [
    // the database's name in the cluster; Python's `open` takes it only in a URI. Default: the last part of the path
    "database",
    // whether paths in other folders, or other markers, may name the same database. Default: `no`
    "alias",
    // the address in `cluster` of a node that another program runs on this host. Default: none
    "local_node",
    // who [answers reads](../using/reads.md). Default: `linearizable`
    "read_mode",
    // how long a statement waits for a majority. Default: 30000
    "timeout_ms",
    // only in the extension: the fence of a [lease](../using/leases.md). Default: none
    "fence",
    // reserved for `dqlitepy run`. Default: none
    "private_key",
];
/// The settings in which a URI may differ from the marker that it opens. The others say where the data is and who may reach it.
const CONNECTION_KEYS: [&str; 4] = ["fence", "read_mode", "timeout_ms", "require_tls"];
/// URI parameters that SQLite handles itself. They are ignored here, as are drivers' parameters, which begin with an underscore.
const SQLITE_KEYS: [&str; 7] = ["vfs", "mode", "cache", "psow", "modeof", "nolock", "immutable"];

/// The local node's settings. One process on this machine runs the node.
#[derive(Clone)]
pub(super) struct NodeSettings {
    pub(super) config: Box<Config>,
    /// The value of each entry of `settings::ALL`.
    values: Vec<Option<String>>,
}

impl PartialEq for NodeSettings {
    fn eq(&self, other: &Self) -> bool {
        self.values == other.values
    }
}

impl Eq for NodeSettings {}

/// The settings for reaching a cluster: this host's node, the members' addresses and the TLS settings.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Cluster {
    /// The handle of a node that the caller runs. It takes the place of the other fields.
    pub(crate) adopted: Option<u64>,
    pub(super) node: Option<NodeSettings>,
    /// The directory of a node that another program runs, if `dir` is given without `address`.
    pub(super) attached_dir: Option<PathBuf>,
    pub(super) members: Vec<Address>,
    /// The address of a node that another program runs on this host.
    pub(super) local_node: Option<Address>,
    pub(super) tls: Option<tls::Settings>,
    /// Whether a process that cannot run a node needs a certificate.
    pub(crate) requires_tls: bool,
    pub(super) id: Option<ClusterId>,
    /// The node's native extensions. Only `open` sets them, because whoever can write a marker must not get to run code.
    pub(crate) extensions: Option<String>,
}

impl Cluster {
    /// Lists the settings in which two nodes differ.
    pub(crate) fn differences(&self, other: &Self) -> String {
        let nodes = self.node.iter().zip(&other.node);
        let values = nodes.flat_map(|(ours, theirs)| ours.values.iter().zip(&theirs.values));
        let of_nodes = settings::ALL
            .iter()
            .zip(values)
            .map(|(it, (ours, theirs))| (it.key, ours != theirs));
        let all = of_nodes.chain([
            ("cluster", self.members != other.members),
            ("certificate", self.tls != other.tls),
            ("require_tls", self.requires_tls != other.requires_tls),
            ("extensions", self.extensions != other.extensions),
        ]);
        let differing: Vec<_> = all.filter_map(|(key, differs)| differs.then_some(key)).collect();
        differing.join(", ")
    }
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) database: String,
    pub(crate) cluster: Cluster,
    pub(crate) read_mode: ReadMode,
    /// The timeout for calls to the cluster, in milliseconds. 0 selects the process-wide default.
    pub(crate) timeout_ms: u32,
    /// The node's setting, if a key gives it.
    pub(crate) busy_timeout_ms: Option<u32>,
    /// A warning if the database's name looks like a mistake. If this is set and the database is empty, reading the database
    /// fails with the warning as the error message.
    pub(crate) doubt: Option<String>,
    /// The error for an empty database, if a SQLite file lies at its path.
    pub(crate) local_file: Option<String>,
    /// The fences that must hold for each commit, as text.
    pub(crate) fences: String,
    /// Whether `require_tls` is `no`, rather than missing.
    pub(crate) waives_tls: bool,
    /// Whether the process stays with its cluster while it has no connection open. Django closes all after each request.
    pub(crate) keeps_cluster: bool,
}

impl Settings {
    /// `path` is absolute. `is_bare` tells whether the caller has written it without a folder.
    pub(crate) fn of_uri(path: &Path, is_bare: bool, pairs: &[(String, String)], opener: &dyn Opener) -> Result<Self> {
        refuse_shared_cache(pairs)?;
        let mut ours = pairs.to_vec();
        ours.retain(|(key, _)| !is_for_others(key));
        let mut settings = Self::new(path, &ours).map_err(|error| error.at("the URI"))?;
        if let Some(dir) = settings.cluster.dir()
            && let Some(doubt) = doubt_about_dir(dir, pairs).filter(|_| !has_node(dir))
        {
            return Err(Error::invalid(doubt));
        }
        let get = |wanted: &str| pairs.iter().find(|(key, _)| key == wanted).map(|it| it.1.as_str());
        if !is_bare && get("database").is_none() && get("alias").and_then(switch) != Some(true) {
            check_folder(path, settings.cluster.dir(), &settings.database)?;
        }
        // Under `dqlitepy run`, the file at the path stands for the replicated database.
        if get("_dqlitepy_placeholder").is_none() {
            settings.local_file = doubt_about_file(path, opener);
        }
        settings.keeps_cluster = keeps_cluster(pairs);
        // With these modes SQLite creates no file. A marker or a data directory stands for that file, but mere addresses do not.
        if settings.cluster.dir().is_none()
            && let Some((_, mode)) = pairs.iter().rfind(|(key, _)| key == "mode")
            && matches!(mode.as_str(), "rw" | "ro")
        {
            settings.doubt = Some(format!(
                "it is missing or empty, and mode={mode} creates no database: correct its name, or use mode=rwc"
            ));
        }
        Ok(settings)
    }

    pub(crate) fn of_node(node: u64, database: &str, fences: &str) -> Result<Self> {
        db::check_name(database)?;
        Ok(Self {
            database: database.to_owned(),
            cluster: Cluster {
                adopted: Some(node),
                ..Cluster::default()
            },
            read_mode: ReadMode::of_environment().unwrap_or(Ok(ReadMode::Linearizable))?,
            timeout_ms: 0,
            busy_timeout_ms: None,
            doubt: None,
            local_file: None,
            fences: checked_fences(fences)?,
            waives_tls: false,
            keeps_cluster: false,
        })
    }

    /// `uri` holds the parameters of the URI that names the marker.
    pub(super) fn of_marker(path: &Path, content: &Content, uri: &[(String, String)]) -> Result<Self> {
        let doubt = |wanted: fn(&str) -> bool| content.doubts.iter().find(|(key, _)| wanted(key)).map(|it| &it.1);
        let pairs = merge(path, &content.settings, uri)?;
        let settings = Self::new(path, &pairs).map_err(|error| match doubt(|_| true) {
            Some(doubt) => error.with(doubt),
            None => error,
        })?;
        Ok(Self {
            doubt: doubt(|key| key == "database").map(|doubt| format!("the marker {}: {doubt}", path.display())),
            keeps_cluster: keeps_cluster(uri),
            ..settings
        })
    }

    /// Returns the keys of markers and of the extension's URIs.
    pub(crate) fn keys() -> impl Iterator<Item = &'static str> + Clone {
        let of_nodes = settings::ALL.iter().filter(|it| it.scope != Scope::Open);
        of_nodes.map(|it| it.key).chain(OTHER_KEYS)
    }

    fn new(path: &Path, pairs: &[(String, String)]) -> Result<Self> {
        refuse_keys_of_open(pairs)?;
        for (at, (key, value)) in pairs.iter().enumerate() {
            if !Self::keys().any(|known| known == key) {
                return Err(settings::unknown(key, Self::keys()));
            }
            if value.is_empty() || pairs[..at].iter().any(|(earlier, _)| earlier == key) {
                return Err(Error::invalid(format!("{key} needs exactly one value")));
            }
        }
        let get = |wanted: &str| pairs.iter().find(|(key, _)| key == wanted).map(|it| it.1.as_str());
        let value = |key| get(key).map(|text| Value { key, text });
        // Workers may have different working directories.
        let beside = |name: &str| path.parent().unwrap_or(Path::new("")).join(name);
        let database = get("database")
            .or_else(|| path.file_name().unwrap_or_default().to_str())
            .ok_or_else(|| Error::invalid("the file's name is not UTF-8: rename it, or set the key database"))?;
        db::check_name(database)?;
        let mut members = value("cluster")
            .map(|it| it.with(net::parse_csv))
            .transpose()?
            .unwrap_or_default();
        let node = node(&get, &beside, &members)?;
        // A list with only the node's own address is the default, and must compare as equal to no list.
        if matches!((&node, &members[..]), (Some(node), [only]) if *only == node.config.address) {
            members.clear();
        }
        let access = value("require_tls")
            .map_or(Ok(Access::Rule), Value::access)?
            .or_environment()?;
        let refuses_plain = node.as_ref().is_some_and(|it| it.config.accepts_plain == Some(false));
        let cluster = Cluster {
            adopted: None,
            attached_dir: (get("dir").filter(|_| node.is_none())).map(|dir| beside(dir).components().collect()),
            node,
            members,
            local_node: get("local_node")
                .map(|it| Address::parse_peer(it, "local_node"))
                .transpose()?,
            tls: certificates(&get, &beside)?,
            requires_tls: access == Access::Tls || refuses_plain,
            id: value("cluster_id").map(|it| it.with(ClusterId::parse)).transpose()?,
            extensions: None,
        };
        if cluster.dir().is_none() && cluster.members.is_empty() {
            return Err(Error::invalid(
                "set address and dir for a node on this host, cluster for nodes elsewhere, or all three. With dir alone, \
                 the process uses the node of a service",
            ));
        }
        if (cluster.local_node.as_ref()).is_some_and(|it| cluster.dir().is_some() || !cluster.members.contains(it)) {
            return Err(Error::invalid(
                "local_node is one of the addresses in cluster, and takes the place of address and dir",
            ));
        }
        if let Some(text) = get("private_key") {
            Credential::parse(text, &cluster.members)?.remember();
        }
        value("alias").map(Value::switch).transpose()?;
        let read_mode = get("read_mode").map(|mode| ReadMode::parse(mode, "read_mode"));
        let timeout_ms =
            value("timeout_ms").map(|it| it.number_if(|ms: &u32| *ms > 0, "a number of milliseconds above 0"));
        Ok(Self {
            database: database.to_owned(),
            busy_timeout_ms: get("busy_timeout_ms")
                .and(cluster.node.as_ref())
                .map(|it| it.config.options.busy_timeout_ms),
            cluster,
            read_mode: read_mode
                .or_else(ReadMode::of_environment)
                .unwrap_or(Ok(ReadMode::Linearizable))?,
            timeout_ms: timeout_ms.unwrap_or(Ok(0))?,
            doubt: None,
            local_file: None,
            fences: checked_fences(get("fence").unwrap_or_default())?,
            waives_tls: access == Access::Waived,
            keeps_cluster: false,
        })
    }
}

/// Only our backend for Django sets this parameter.
fn keeps_cluster(uri: &[(String, String)]) -> bool {
    uri.iter().any(|(key, _)| key == "_dqlitepy_keeps_cluster")
}

/// Returns true for the URI parameters of SQLite and of drivers.
pub(super) fn is_for_others(key: &str) -> bool {
    SQLITE_KEYS.contains(&key) || key.starts_with('_')
}

/// Adds the settings of a URI to those of its marker. Unknown parameters are left to SQLite and the driver, as for any file.
fn merge(path: &Path, marker: &[(String, String)], uri: &[(String, String)]) -> Result<Vec<(String, String)>> {
    refuse_keys_of_open(uri)?;
    refuse_shared_cache(uri)?;
    let mut merged = marker.to_vec();
    let is_setting = |key: &str| Settings::keys().any(|known| known == key);
    let is_switch = |key: &str| {
        matches!(key, "alias" | "require_tls")
            || settings::find(key).is_some_and(|it| matches!(it.parser, Parser::Switch(_)))
    };
    for (key, value) in uri.iter().filter(|(key, _)| is_setting(key)) {
        if value.is_empty() || uri.iter().filter(|(other, _)| other == key).count() > 1 {
            return Err(Error::invalid(format!("{key} needs exactly one value in the URI")));
        }
        match merged.iter_mut().find(|(known, _)| known == key) {
            Some((_, known))
                if known == value || (is_switch(key) && switch(known).is_some() && switch(known) == switch(value)) => {}
            None if key == "database" && path.file_name().is_some_and(|name| name == value.as_str()) => {}
            _ if !CONNECTION_KEYS.contains(&key.as_str()) => {
                return Err(Error::invalid(format!(
                    "the URI cannot change {key}: set it in the marker. Beside a marker, a URI can set {}",
                    CONNECTION_KEYS.join(", ")
                )));
            }
            Some((_, known)) if key == "require_tls" && switch(known) == Some(true) => {
                return Err(Error::invalid("the URI cannot switch off the marker's require_tls"));
            }
            Some((_, known)) if key == "fence" => *known = format!("{},{value}", known.trim_end_matches(',')),
            Some((_, known)) => known.clone_from(value),
            None => merged.push((key.clone(), value.clone())),
        }
    }
    Ok(merged)
}

/// Refuses `cache=shared`, with which SQLite would not show a later connection's URI to the extension. `dqlitepy run` does not pass
/// this parameter on.
fn refuse_shared_cache(uri: &[(String, String)]) -> Result<()> {
    if uri.iter().any(|(key, value)| key == "cache" && value == "shared") {
        return Err(Error::invalid(
            "with cache=shared, later connections to this path would get the first one's keys, and lose their own, such as a \
             fence. What to do: leave it out",
        ));
    }
    Ok(())
}

fn refuse_keys_of_open(pairs: &[(String, String)]) -> Result<()> {
    if pairs.iter().any(|(key, _)| key == "extensions") {
        return Err(Error::invalid(
            "a marker or a URI of the extension never loads native code. What to do: give extensions to open, or set \
             DQLITEPY_NODE_EXTENSIONS",
        ));
    }
    if pairs.iter().any(|(key, _)| key == "pipelined_commits") {
        return Err(Error::invalid(
            "pipelined_commits is a setting of sessions, and not of a marker or the extension. What to do: give it to open, or \
             leave it out",
        ));
    }
    Ok(())
}

pub(crate) fn has_node(dir: &Path) -> bool {
    !matches!(dir.join("info.yaml").try_exists(), Ok(false))
}

/// Applies the markers' check to the `dir` of a URI with these `pairs`. A URI has no quotes, so an absolute path that exists
/// takes their place.
pub(crate) fn doubt_about_dir(dir: &Path, pairs: &[(String, String)]) -> Option<String> {
    let (_, written) = pairs.iter().find(|(key, _)| key == "dir")?;
    let existing = dir.ancestors().find(|it| !matches!(it.try_exists(), Ok(false)))?;
    let new = dir.strip_prefix(existing).ok()?.to_str()?;
    let doubt = marker::doubt_about(written).filter(|_| !written.starts_with('/'));
    let doubt = doubt.or(marker::doubt_about(new))?;
    Some(format!(
        "dir is {}, including {doubt}. Correct it. If you mean this name, create the directory and give its absolute path",
        dir.display()
    ))
}

fn checked_fences(text: &str) -> Result<String> {
    Fence::parse_list(text)
        .map(|_| text.to_owned())
        .ok_or_else(|| Error::invalid("fence is DATABASE/ROOTPAGE/ROWID/COLUMN=TEXT"))
}

type Get<'a, 'b> = &'b dyn Fn(&str) -> Option<&'a str>;

fn node(get: Get, beside: &dyn Fn(&str) -> PathBuf, members: &[Address]) -> Result<Option<NodeSettings>> {
    let mut given = settings::ALL.iter().filter_map(|it| Some((it, get(it.key)?)));
    let (Some(address), Some(dir)) = (get("address"), get("dir")) else {
        return given
            .find(|(it, _)| it.scope != Scope::Clients && it.key != "dir")
            .map_or(Ok(None), |(it, _)| Err(needs_node(it.key)));
    };
    let dir: PathBuf = beside(dir).components().collect();
    let dir = dir.to_str().ok_or_else(|| Error::invalid("dir is not UTF-8"))?;
    let address = Address::parse_node(address, "address")?.to_string();
    let mut config = Box::new(Config::new(
        engine::generate_id(&address)?,
        &address,
        dir,
        members.to_vec(),
    )?);
    config.options.access = Access::Rule;
    config.set("storage", "auto")?;
    for (setting, text) in given {
        match setting.parser {
            Parser::Argument(_) => {}
            Parser::Pool(_) => config.set(setting.key, &pem_or_path(text, beside))?,
            Parser::Switch(_) | Parser::Text(_) => config.set(setting.key, text)?,
        }
    }
    if config.accepts_plain == Some(false) {
        config.options.access = Access::Tls;
    }
    let values = settings::ALL.iter().map(|it| (it.value)(&config)).collect();
    Ok(Some(NodeSettings { config, values }))
}

pub(crate) fn needs_node(key: &str) -> Error {
    Error::invalid(format!(
        "{key} is a setting of a node, which needs both address and dir"
    ))
}

fn pem_or_path(text: &str, beside: &dyn Fn(&str) -> PathBuf) -> String {
    match text.contains("-----BEGIN ") || text.starts_with("@dqlitepy-certificate:") {
        true => text.to_owned(),
        false => beside(text).to_string_lossy().into_owned(),
    }
}

fn certificates(get: Get, beside: &dyn Fn(&str) -> PathBuf) -> Result<Option<tls::Settings>> {
    match ["tls_cert", "tls_key", "tls_ca", "tls_client_ca"].map(|key| Some(pem_or_path(get(key)?, beside))) {
        [Some(certificate), Some(key), pool, clients] => Ok(Some(tls::Settings {
            certificate,
            key: key.into(),
            pool,
            clients,
        })),
        [None, None, None, None] => Ok(None),
        _ => Err(Error::invalid("TLS needs both tls_cert and tls_key")),
    }
}
