//! The options of `marker` and `convert`, and the checks that turn them into a marker's settings.

use std::env;
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use dqlitepy::Node;
use dqlitepy_base::failure::{Failure, Result, file_failed};
use dqlitepy_connect::{self as connect, Marker};

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("nodes").args(["address", "cluster", "dir"]).required(true).multiple(true))]
pub(crate) struct MarkerOptions {
    /// The path at which your program opens its database
    pub(super) file: PathBuf,
    /// The database's name in the cluster [default: the file's name]
    #[arg(long, value_name = "NAME")]
    database: Option<String>,
    /// The address of this host's node [default: no node on this host]
    #[arg(long, requires = "dir")]
    address: Option<String>,
    /// The data directory of this host's node. Without --address, a service runs that node
    #[arg(long, conflicts_with = "local_node")]
    dir: Option<PathBuf>,
    /// All members' addresses, with commas, in the same order on each host [default: the node is alone]
    #[arg(long, value_name = "ADDRESSES")]
    cluster: Option<String>,
    /// The address in --cluster of a node that another program runs on this host. Reads use its copy
    #[arg(long, value_name = "ADDRESS", requires = "cluster", conflicts_with = "address")]
    local_node: Option<String>,
    /// This host's node leads the cluster whenever it can
    #[arg(long, requires = "address", conflicts_with = "local_node")]
    preferred_leader: bool,
    /// Do not move the leadership to the host that does the writing; the same for each member
    #[arg(long, requires = "address", conflicts_with = "local_node")]
    sticky_leader: bool,
    /// Where the node listens, if not at its address
    #[arg(long, value_name = "ADDRESS", requires = "address")]
    bind: Option<String>,
    /// When a node with an empty directory creates a cluster [default: unanimous]
    #[arg(long, value_name = "MODE", requires = "address", value_parser = ["unanimous", "auto", "never", "force"])]
    bootstrap: Option<String>,
    /// Memory limit of the node in MiB [default: that of the cgroup]
    #[arg(long, value_name = "MIB", requires = "address")]
    memory_limit_mb: Option<u64>,
    /// Where the node keeps its databases [default: as the directory does; file for a new one]
    #[arg(long, value_name = "MODE", requires = "address", value_parser = ["memory", "file"])]
    storage: Option<String>,
    /// End sessions whose transaction is idle for this time [default: never]
    #[arg(long, value_name = "MS", requires = "address")]
    idle_transaction_timeout_ms: Option<u32>,
    /// Log statements that take at least this time [default: none]
    #[arg(long, value_name = "MS", requires = "address")]
    slow_statement_ms: Option<u32>,
    /// linearizable, bounded:MS or leader [default: linearizable]
    #[arg(long, value_name = "MODE", value_parser = read_mode)]
    read_mode: Option<String>,
    /// How long a statement waits for a leader or a majority [default: 30000]
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) timeout_ms: Option<u32>,
    /// The certificate, for a cluster with TLS [default: cluster.crt in the data directory]
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The key of the certificate
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// The authorities that the cluster's certificates are signed by [default: those in --tls-cert]
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_ca: Option<PathBuf>,
    /// Another marker on this host names the same database on purpose
    #[arg(long)]
    alias: bool,
    /// A further setting of the node, such as voters=5 (docs/reference/settings.md); can be repeated
    #[arg(long, value_name = "KEY=VALUE", requires = "address", conflicts_with = "local_node", value_parser = pair)]
    set: Vec<(String, String)>,
}

fn pair(text: &str) -> Result<(String, String)> {
    let (key, value) = text.split_once('=').ok_or_else(|| Failure::new("write KEY=VALUE"))?;
    Ok((key.to_owned(), value.to_owned()))
}

fn read_mode(text: &str) -> Result<String> {
    let age = text.strip_prefix("bounded:").and_then(|ms| ms.parse::<u32>().ok());
    if age.is_some() || ["linearizable", "leader"].contains(&text) {
        return Ok(text.to_owned());
    }
    Err(Failure::new("the modes are linearizable, bounded:MS and leader"))
}

impl MarkerOptions {
    /// Checks the options without reaching a cluster. `path` is absolute.
    pub(super) fn marker(&self, path: PathBuf) -> Result<Marker> {
        let folder = path.parent().unwrap_or(&path);
        let file = |given: &Option<PathBuf>| given.as_deref().map(|given| seen_from(folder, given)).transpose();
        // With the name in it, a marker that is renamed still means the same database.
        let name = utf8(Path::new(path.file_name().unwrap_or_default()))?;
        let settings = [
            ("database", self.database.clone().or(Some(name))),
            ("address", self.address.clone()),
            ("dir", file(&self.dir)?),
            ("cluster", self.cluster.clone()),
            ("local_node", self.local_node.clone()),
            ("read_mode", self.read_mode.clone()),
            ("timeout_ms", self.timeout_ms.map(|ms| ms.to_string())),
            ("tls_cert", file(&self.tls_cert)?),
            ("tls_key", file(&self.tls_key)?),
            ("tls_ca", file(&self.tls_ca)?),
            ("alias", self.alias.then(|| "yes".to_owned())),
        ];
        let given = settings.into_iter().filter_map(|(key, value)| Some((key, value?)));
        let mut settings: Vec<(String, String)> = Vec::new();
        for (key, value) in given.chain(self.node_settings()) {
            if settings.iter().any(|(earlier, _)| earlier == key) {
                return Err(Failure::new(format!("{key} needs exactly one value")));
            }
            settings.push(checked(key, value)?);
        }
        let marker = Marker { path, settings };
        connect::check_database_name(marker.database())?;
        for addresses in [&self.address, &self.cluster].into_iter().flatten() {
            connect::client(addresses, 1)?;
        }
        if let (Some(local), Some(cluster)) = (&self.local_node, &self.cluster)
            && !cluster.split(',').any(|member| member.trim() == local)
        {
            return Err(Failure::new("--local-node must be one of the addresses in --cluster"));
        }
        self.node(&marker)?;
        Ok(marker)
    }

    fn node_settings(&self) -> impl Iterator<Item = (&str, String)> {
        let named = [
            ("preferred_leader", self.preferred_leader.then(|| "yes".to_owned())),
            ("sticky_leader", self.sticky_leader.then(|| "yes".to_owned())),
            ("bind", self.bind.clone()),
            ("bootstrap", self.bootstrap.clone()),
            ("memory_limit_mb", self.memory_limit_mb.map(|it| it.to_string())),
            ("storage", self.storage.clone()),
            (
                "idle_transaction_timeout_ms",
                self.idle_transaction_timeout_ms.map(|ms| ms.to_string()),
            ),
            ("slow_statement_ms", self.slow_statement_ms.map(|ms| ms.to_string())),
        ];
        let named = named.into_iter().filter_map(|(key, value)| Some((key, value?)));
        named.chain(self.set.iter().map(|(key, value)| (key.as_str(), value.clone())))
    }

    /// Returns the node of this host, not started, configured as the extension does it.
    pub(super) fn node(&self, marker: &Marker) -> Result<Option<Node>> {
        let (Some(address), Some(dir)) = (&self.address, marker.file("dir")) else {
            return Ok(None);
        };
        let cluster = self.cluster.as_deref().unwrap_or_default();
        let node = Node::new(dqlitepy::generate_node_id(address)?, address, &dir, &[cluster])?;
        node.set_shared(false)?;
        node.set_option("require_tls", "maintenance")?;
        node.set_option("storage", "auto")?;
        for (key, value) in self.node_settings() {
            let pool = marker.file(key).filter(|_| key.ends_with("_ca"));
            node.set_option(key, &pool.unwrap_or(value))?;
        }
        Ok(Some(node))
    }
}

/// Refuses a value that would not be read back as it is.
fn checked(key: &str, value: String) -> Result<(String, String)> {
    let is_ambiguous = value.starts_with(['"', '\'', '#']) || value.contains(" #");
    if value.is_empty() || value.trim() != value || value.contains(char::is_control) || is_ambiguous {
        return Err(Failure::new(format!(
            "a marker cannot hold {key} = {value:?}: a value is not empty, and has no line breaks, other control characters, \
             spaces at its ends, quotes at its start, or '#' at the start of a word"
        )));
    }
    Ok((key.to_owned(), value))
}

/// Rewrites a path of the command line for a reader that starts at `folder`. Paths within that folder stay relative, so that it can move.
fn seen_from(folder: &Path, given: &Path) -> Result<String> {
    if given.is_absolute() {
        return utf8(given);
    }
    let absolute = env::current_dir().map_err(file_failed(given))?.join(given);
    let absolute: PathBuf = absolute.components().collect();
    match absolute.strip_prefix(folder) {
        Ok(within) if within.as_os_str().is_empty() => Ok(".".to_owned()),
        Ok(within) => utf8(within),
        Err(_) => utf8(&absolute),
    }
}

fn utf8(path: &Path) -> Result<String> {
    let text = path.to_str().map(str::to_owned);
    text.ok_or_else(|| Failure::new(format!("{} is not UTF-8", path.display())))
}
