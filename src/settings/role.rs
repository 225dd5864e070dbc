//! Decides from a cluster's settings whether this process may run the host's node, or is only a client.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use dqlitepy_common::directory::check_parent;

use super::keys::Cluster;
use super::variables;
use crate::client::Connector;
use crate::engine::extensions::Extension;
use crate::error::{Error, Result};
use crate::net::{self, Address};
use crate::node::{Bootstrap, Config, Node, target};
use crate::tls::{self, Tls};
use crate::{fork, sys};

/// How long a process that cannot run the node waits for its port.
const PAUSE: Duration = Duration::from_secs(1);

pub(crate) enum Role<'a> {
    /// Has the node, which is not started yet, and its directory.
    Host(Box<Node>, &'a Path),
    /// Has an error if the node's directory belongs to another user.
    Client(Arc<Connector>, Option<Error>),
}

impl Cluster {
    /// Returns the data directory of this host's node, if the settings name one.
    pub(crate) fn dir(&self) -> Option<&Path> {
        self.config()
            .map(|it| it.dir.as_path())
            .or(self.attached_dir.as_deref())
    }

    /// Returns true if the settings have all that this process needs to run the node.
    pub(crate) fn describes_node(&self) -> bool {
        self.node.is_some()
    }

    fn config(&self) -> Option<&Config> {
        self.node.as_ref().map(|node| &*node.config)
    }

    /// Returns the addresses of this host's node and of the members.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = &Address> {
        self.config().map(|it| &it.address).into_iter().chain(&self.members)
    }

    /// Returns true if the kernel is to choose the node's port.
    pub(crate) fn chooses_port(&self) -> bool {
        self.config().is_some_and(|it| it.address.port() == 0)
    }

    pub(crate) fn is_on_loopback(&self) -> bool {
        self.config().is_none_or(Config::is_on_loopback) && self.members.iter().all(|it| !it.on_loopback().is_empty())
    }

    /// Fails if a new node could neither found a cluster nor join one. Its start would create the directory first.
    pub(crate) fn check_bootstrap(&self) -> Result<()> {
        let is_new_and_alone = |node: &&Config| {
            self.members.iter().all(|it| *it == node.address) && matches!(node.dir.try_exists(), Ok(false))
        };
        let setting = match self.config().filter(is_new_and_alone) {
            Some(node) if node.options.bootstrap == Bootstrap::Never => "bootstrap=never",
            Some(_) if self.id.is_some() => "cluster_id",
            _ => return Ok(()),
        };
        Err(Error::invalid(format!(
            "dir does not exist, and with {setting}, a new node needs another member in cluster"
        )))
    }

    pub(crate) fn role(&self) -> Result<Role<'_>> {
        if let Some(dir) = self.dir_to_attach() {
            return Ok(Role::Client(self.attach(dir)?, None));
        }
        let tls = self.tls.as_ref().map(Tls::new).transpose()?;
        let Some(settings) = self.config() else {
            return Ok(Role::Client(self.client(self.members.clone(), tls)?, None));
        };
        match make_node(settings, self, tls.clone()) {
            Err(error) if belongs_to_other_user(settings) => self.as_guest(settings, tls, error),
            Ok(node) if !fork::may_start_node() => Ok(Role::Client(self.client_of(&node)?, None)),
            node => Ok(Role::Host(Box::new(node?), &settings.dir)),
        }
    }

    /// Returns the connector for the time in which another process runs `node`.
    pub(crate) fn client_of(&self, node: &Node) -> Result<Arc<Connector>> {
        Ok(Arc::new(node.outside_connector()?.with_host_node(self.host_node())))
    }

    fn host_node(&self) -> Option<String> {
        let own = self.config().map(|it| it.address.to_string());
        own.or_else(|| self.local_node.as_ref().map(ToString::to_string))
    }

    fn client(&self, addresses: Vec<Address>, tls: Option<Arc<Tls>>) -> Result<Arc<Connector>> {
        let tls = if tls.is_some() { tls } else { tls::of_process()? };
        if self.requires_tls && tls.is_none() {
            return Err(Error::invalid(format!(
                "this client has no certificate. What to do: run `dqlitepy certs certs --client app` where you made the members' \
                 certificates, and set tls_cert=certs/app/cluster.crt and tls_key=certs/app/cluster.key. For a cluster without \
                 TLS, {}",
                Config::way_without_tls(self.config().and_then(|it| it.accepts_plain))
            )));
        }
        let mut connector = Connector::new(None, addresses).secured(tls).pinned(self.id);
        if let Some(dir) = self.dir() {
            target::check_access(dir, self.id)?;
            connector = connector.expecting(target::follow(dir));
        }
        Ok(Arc::new(connector.with_host_node(self.host_node())))
    }

    /// Connects as a network client, because the node's data directory belongs to another user. `obstacle` is the error that
    /// prevents this process from using the directory.
    fn as_guest(&self, settings: &Config, tls: Option<Arc<Tls>>, obstacle: Error) -> Result<Role<'_>> {
        let obstacle = obstacle.with("a process of the directory's owner has to run the node, or `dqlitepy run`");
        let address = Address::parse_peer(&settings.address.to_string(), "address")?;
        let others = self.members.iter().filter(|other| **other != address);
        let addresses: Vec<Address> = [&address].into_iter().chain(others).cloned().collect();
        // The parent of a worker may have begun to start the node just before it forked.
        let deadline = Instant::now() + PAUSE;
        while addresses.len() == 1 && net::dial(&address, Instant::now() + PAUSE).is_err_and(|failed| failed.refused) {
            if Instant::now() >= deadline {
                return Err(obstacle);
            }
            thread::sleep(PAUSE / 50);
        }
        let [certificate, key] = ["cluster.crt", "cluster.key"].map(|name| settings.dir.join(name));
        let tls = match tls {
            None if File::open(&key).is_ok() => Some(Tls::new(&tls::Settings {
                certificate: certificate.to_string_lossy().into_owned(),
                key: key.to_string_lossy().into_owned().into(),
                ..tls::Settings::default()
            })?),
            other => other,
        };
        Ok(Role::Client(self.client(addresses, tls)?, Some(obstacle)))
    }
}

fn belongs_to_other_user(settings: &Config) -> bool {
    match fs::metadata(&settings.dir) {
        Ok(found) => found.is_dir() && found.uid() != sys::user(),
        Err(error) => error.kind() == ErrorKind::PermissionDenied,
    }
}

fn make_node(settings: &Config, cluster: &Cluster, tls: Option<Arc<Tls>>) -> Result<Node> {
    if cluster.members.iter().all(|it| *it == settings.address) {
        check_parent(&settings.dir).map_err(Error::invalid)?;
    }
    let mut config = Config {
        tls,
        founding_refusal: variables::refuse_founding(cluster),
        ..settings.clone()
    };
    let is_symbol = |name: &str| name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_');
    for entry in cluster.extensions.iter().flat_map(|list| list.split(':')) {
        let named = entry.rsplit_once('=').filter(|(_, symbol)| is_symbol(symbol));
        let (path, symbol) = named.unzip();
        config
            .options
            .extensions
            .add(Extension::load(Path::new(path.unwrap_or(entry)), symbol)?)?;
    }
    Node::checked(config)
}
