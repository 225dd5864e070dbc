//! Describes each setting of a node once: its key, its parser, whether a reload may change it, and whether members share it.
//!
//! `open`, markers, the C functions and shared nodes use this table. tools/docs/settings_reference.py makes
//! docs/reference/settings.md from it, with the comment above each entry. "Reload:" marks a setting that is compared as a
//! part of another one, or by a check of its own.

use std::str::FromStr;
use std::time::Duration;

use dqlitepy_common::setting;

use crate::client::ClusterId;
use crate::engine::store::StorageMode;
use crate::engine::{Snapshots, Trailing};
use crate::error::{Error, Result};
use crate::monitoring::Limits;
use crate::net::Address;
use crate::node::config::{Access, Config, parse_bootstrap};
use crate::wire::LeaderPriority::{Normal, Preferred};
use crate::wire::{Profile, SharedSetting};
use crate::{limits, memory};

pub(crate) struct Setting {
    pub(crate) key: &'static str,
    pub(crate) scope: Scope,
    pub(crate) parser: Parser,
    /// Returns the same text for all spellings of a value. In a claim, None agrees with every value.
    pub(crate) value: fn(&Config) -> Option<String>,
    pub(super) claim: Option<Claim>,
    agree: Option<Agree>,
}

/// Whether `status --check` fails or only warns if the members' values differ. Every client can read those values.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Agree {
    Must,
    Should,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    Node,
    /// A process without a node takes it too.
    Clients,
    /// Markers and the extension's URIs do not take it.
    Open,
}

pub(crate) enum Parser {
    Switch(fn(&mut Config, bool)),
    /// The value is a path or PEM text.
    Pool(fn(&mut Config, String)),
    Text(fn(&mut Config, Value) -> Result<()>),
    /// The value is an argument of this C function, and `Config::set` refuses it.
    Argument(&'static str),
}

/// How the processes of a shared node compare a setting. The number and the text of the value are a format between releases.
#[derive(Clone, Copy)]
pub(super) struct Claim {
    pub(super) number: i64,
    pub(super) name: &'static str,
    /// Whether a process with another value is refused. If not, its value applies when it takes the node over.
    pub(super) is_fixed: bool,
}

pub(super) const STORAGE: i64 = 5;
pub(super) const MEMORY_LIMIT: i64 = 6;

#[rustfmt::skip]
pub(crate) static ALL: &[Setting] = &[
    // the data directory. Without `address`, the process [uses the node of a service](../using/service.md) there.
    // Default: none, for a client
    argument("dir", "dqlitepy_node_create").value(|it| text(it.dir.display())), // Reload: no
    // where others reach the node. Default: none, for a client
    argument("address", "dqlitepy_node_create").value(|it| text(&it.address)).fixed(1, "address"),
    // the first members, with commas, in the same order on every host. Default: only this node
    argument("cluster", "dqlitepy_node_create_with_cluster").scope(Scope::Clients),
    // the [id of the only cluster](../operating/clusters.md) to use. Default: any
    parsed("cluster_id", |it, to| to.with(ClusterId::parse).map(|id| it.options.cluster_id = Some(id)))
        .value(|it| optional(it.options.cluster_id)).scope(Scope::Clients),
    // the node's id. Default: derived from `address`
    parsed("node_id", |it, to| to.number_if(|id| *id > 0, "a number above 0").map(|id| it.id = id))
        .value(|it| text(it.id)), // Reload: no
    // `unanimous`, `never` or `force`: when an empty node [founds a cluster](../operating/clusters.md#forming-one). `auto` means
    // `unanimous`. Default: `unanimous`
    parsed("bootstrap", |it, to| parse_bootstrap(to.text, to.key).map(|mode| it.options.bootstrap = mode))
        .value(|it| text(it.options.bootstrap as u8)),
    // where the node listens. Default: `address`
    parsed("bind", |it, to| Address::parse_listen(to.text, "bind address").map(|at| it.bind = Some(at)))
        .value(|it| optional(it.bind.as_ref().filter(|bind| **bind != it.address))).fixed(2, "bind address"),
    // [who may use a node](../operating/security.md#without-a-certificate) that has no certificate: with `no` everybody, and with `yes`
    // it does not start. Default: `auto`; it starts only on loopback, and serves its own user and root
    parsed("require_tls", |it, to| to.access().map(|access| it.options.access = access)).scope(Scope::Clients)
        .value(|it| text(it.options.access == Access::Waived)).reloadable(25, "require_tls"),
    // the [certificate](../operating/security.md#setting-it-up), as a path or as PEM text.
    // Default: none; a node uses `cluster.crt`, `cluster.key` and `clients.crt` if `dir` has them
    argument("tls_cert", "dqlitepy_node_set_tls").scope(Scope::Clients)
        .value(|it| optional(it.tls.as_ref().map(|tls| tls.origins()))).fixed(3, "certificate or pool"),
    // its key. Default: none
    argument("tls_key", "dqlitepy_node_set_tls").scope(Scope::Clients),
    // with `tls_cert`, the members' certificate pool. Default: the certificates in `tls_cert`
    argument("tls_ca", "dqlitepy_node_set_tls").scope(Scope::Clients), // Reload: no
    // with `tls_cert`, the clients' certificate pool. Default: none
    argument("tls_client_ca", "dqlitepy_node_set_tls"), // Reload: no
    // the administrators' certificate pool. Default: `admins.crt` in `dir`, if it exists
    pool("tls_admin_ca", |it, pool| it.options.pools.administrators = Some(pool))
        .value(|it| it.options.pools.administrators.clone()), // Reload: no
    // the readers' certificate pool. Default: `readers.crt` in `dir`, if it exists
    pool("tls_reader_ca", |it, pool| it.options.pools.readers = Some(pool))
        .value(|it| it.options.pools.readers.clone()), // Reload: no
    // whether a node with TLS [also accepts plain connections](../operating/security.md#moving-a-cluster-to-tls); `no` also demands
    // a certificate. Default: none; a node with a certificate refuses them
    switch("tls_plain", |it, on| it.accepts_plain = Some(on))
        .value(|it| text((it.tls.is_some() || !it.is_complete) && it.accepts_plain == Some(true))).fixed(4, "tls_plain"),
    // the [storage mode](../operating/storage.md): `memory` or `file`. With `auto`, `dir` keeps its mode, and a new one gets `file`.
    // Default: `auto`; but `serve` and a `Node` give a new directory `memory`
    parsed("storage", set_storage)
        .value(|it| it.options.storage.map(storage_text)).reloadable(STORAGE, "storage"), // Reload: only to `file`
    // whether the [log is packed](../operating/storage.md#the-packed-log); `yes` selects file mode.
    // Default: that of `dir`; a new one in file mode gets `yes`
    switch("packed_log", |it, on| it.options.packed_log = Some(on))
        .value(|it| it.options.packed_log.and_then(text)).reloadable(24, "packed_log"),
    // the [memory limit](limits.md#the-memory-limit) in MiB, or in bytes with the suffix `B`. Default: that of the cgroup
    parsed("memory_limit_mb", |it, to| memory_limit(to).map(|bytes| it.options.memory_limit = bytes))
        .value(|it| optional(it.options.memory_limit)).reloadable(MEMORY_LIMIT, "memory limit"), // Reload: only upwards
    // [native extensions](../using/node-extensions.md), separated by `:`. Each is an absolute `PATH` or `PATH=ENTRY_POINT`.
    // Default: none
    argument("extensions", "dqlitepy_node_add_extension").scope(Scope::Open)
        .value(|it| Some(extensions_text(it))).fixed(7, "list of extensions"),
    // whether readers and restricted sessions can use extensions. Default: `no`
    switch("reader_extensions", |it, on| it.options.extensions.serve_readers = Some(on))
        .value(|it| text(it.options.extensions.serve_readers == Some(true))).fixed(8, "reader_extensions").agree(Agree::Should),
    // whether a start moves damaged files aside. Default: `yes`
    switch("auto_recovery", |it, on| it.options.auto_recovery = on)
        .value(|it| text(it.options.auto_recovery)).fixed(9, "auto_recovery"),
    // the leader's [wait for the write lock](limits.md#time-limits); in `open` it also limits retries.
    // Default: none; the leader waits for 5 s, and a session retries for 10 s
    parsed("busy_timeout_ms", |it, to| to.number().map(|ms| it.options.busy_timeout_ms = ms))
        .value(|it| text(it.options.busy_timeout_ms)).reloadable(10, "busy timeout"),
    // the one-way latency that determines raft's timers. Default: none
    parsed("network_latency_ms", |it, to| latency(to).map(|ms| it.options.network_latency_ms = Some(ms)))
        .value(|it| optional(it.options.network_latency_ms)).reloadable(11, "network latency").agree(Agree::Should),
    // how many members vote. Default: 3
    parsed("voters", |it, to| voters(to).map(|count| it.options.targets.voters = count as usize))
        .value(|it| text(it.options.targets.voters)).reloadable(12, "number of voters").agree(Agree::Must),
    // how many further members hold the data. Default: 3
    parsed("standbys", |it, to| to.number().map(|count: u32| it.options.targets.standbys = count as usize))
        .value(|it| text(it.options.targets.standbys)).reloadable(13, "number of standbys").agree(Agree::Must),
    // a number that nodes share if they can fail together. Default: 0
    parsed("failure_domain", |it, to| to.number().map(|domain| it.options.failure_domain = domain))
        .value(|it| text(it.options.failure_domain)).reloadable(14, "failure domain"),
    // the leader promotes the node with the lowest weight. Default: 0
    parsed("weight", |it, to| to.number().map(|weight| it.options.weight = weight))
        .value(|it| text(it.options.weight)).reloadable(15, "weight"),
    // whether this node [leads whenever it can](../using/reads.md#distant-hosts). Default: `no`
    switch("preferred_leader", |it, on| it.options.leader_priority = if on { Preferred } else { Normal })
        .value(|it| text(it.options.leader_priority as u8)).reloadable(16, "leader priority"),
    // whether the leader stays when another host does the writing. Default: `no`
    switch("sticky_leader", |it, on| it.options.sticky_leader = on)
        .value(|it| text(it.options.sticky_leader)).reloadable(17, "sticky_leader").agree(Agree::Should),
    // whether snapshots are compressed. Default: `yes`
    switch("snapshot_compression", |it, on| it.options.snapshot_compression = on)
        .value(|it| text(it.options.snapshot_compression)).reloadable(18, "snapshot compression"),
    // the arguments of `dqlitepy_node_set_snapshot_params`, such as `1024,8192,static`. Default: by size
    parsed("snapshot_params", |it, to| snapshots(to).map(|schedule| it.options.snapshots = Some(schedule)))
        .value(|it| optional(it.options.snapshots)).reloadable(19, "snapshot schedule"),
    // the unit of the log's writes, in bytes. Default: by file system
    parsed("block_size", |it, to| block_size(to).map(|bytes| it.options.block_size = Some(bytes)))
        .value(|it| optional(it.options.block_size)).reloadable(20, "block size"),
    // the time between [checks of all pages](../operating/faults.md#damaged-pages), or 0 for never. Default: by storage mode
    parsed("scrub_seconds", |it, to| to.number().map(|time| it.options.scrub_interval = Some(Duration::from_secs(time))))
        .value(|it| millis(it.options.scrub_interval)).reloadable(21, "scrub interval"),
    // [ends sessions](../operating/sessions.md) whose transaction is idle for this time. Default: 0, for never
    parsed("idle_transaction_timeout_ms", |it, to| to.limit().map(|time| it.options.sessions.idle_transaction = time))
        .value(|it| millis(it.options.sessions.idle_transaction)).reloadable(22, "idle transaction timeout").agree(Agree::Should),
    // logs statements that take this long. Default: 0, for none
    parsed("slow_statement_ms", |it, to| to.limit().map(|time| it.options.sessions.slow_statement = time))
        .value(|it| millis(it.options.sessions.slow_statement)).reloadable(23, "slow statement threshold"),
    // whether short statements run on their caller's thread. Default: `yes`
    switch("caller_threads", |it, on| it.options.caller_threads = on)
        .value(|it| text(it.options.caller_threads)),
    // whether this node, as the leader, grants the write lock [before earlier commits are durable](../concepts/commits.md#early-locks).
    // Default: `yes`
    switch("early_locks", |it, on| it.options.early_locks = on)
        .value(|it| text(it.options.early_locks)),
    // the longest wait for the node's start. Default: 30000
    parsed("start_timeout_ms", |it, to| to.number().map(|ms| it.options.start_timeout.set(ms)))
        .value(|it| text(it.options.start_timeout.get().as_millis())),
    // the longest wait for its stop, except at a shared node's exit. Default: 30000
    parsed("stop_timeout_ms", |it, to| to.number().map(|ms| it.options.stop_timeout.set(ms)))
        .value(|it| text(it.options.stop_timeout.get().as_millis())),
    // a text in the node's status. Default: none
    parsed("note", |it, to| note(to).map(|note| *it.options.note.lock() = note))
        .value(|it| text(it.options.note.lock())),
    // whether the host's processes [share the node](../using/reads.md#several-workers). Default: `yes`, except with port 0
    argument("shared", "dqlitepy_node_set_shared").scope(Scope::Open), // Reload: no
];

const fn argument(key: &'static str, function: &'static str) -> Setting {
    Setting {
        key,
        scope: Scope::Node,
        parser: Parser::Argument(function),
        value: |_| None,
        claim: None,
        agree: None,
    }
}

const fn parsed(key: &'static str, parse: fn(&mut Config, Value) -> Result<()>) -> Setting {
    Setting {
        parser: Parser::Text(parse),
        ..argument(key, "")
    }
}

const fn switch(key: &'static str, set: fn(&mut Config, bool)) -> Setting {
    Setting {
        parser: Parser::Switch(set),
        ..argument(key, "")
    }
}

const fn pool(key: &'static str, set: fn(&mut Config, String)) -> Setting {
    Setting {
        parser: Parser::Pool(set),
        ..argument(key, "")
    }
}

impl Setting {
    const fn scope(self, scope: Scope) -> Self {
        Self { scope, ..self }
    }

    const fn value(self, value: fn(&Config) -> Option<String>) -> Self {
        Self { value, ..self }
    }

    const fn agree(self, rule: Agree) -> Self {
        Self {
            agree: Some(rule),
            ..self
        }
    }

    const fn fixed(self, number: i64, name: &'static str) -> Self {
        let claim = Some(Claim {
            number,
            name,
            is_fixed: true,
        });
        Self { claim, ..self }
    }

    const fn reloadable(self, number: i64, name: &'static str) -> Self {
        let claim = Some(Claim {
            number,
            name,
            is_fixed: false,
        });
        Self { claim, ..self }
    }
}

impl Config {
    pub(super) fn shared_settings(&self) -> Vec<SharedSetting> {
        let shared = |it: &Setting| {
            Some(SharedSetting {
                must_agree: it.agree? == Agree::Must,
                key: it.key.to_owned(),
                // The notes of `serve` also have 0 for a time that is not set.
                value: (it.value)(self)
                    .filter(|it| !it.is_empty())
                    .unwrap_or_else(|| "0".to_owned()),
            })
        };
        ALL.iter().filter_map(shared).collect()
    }

    pub(crate) fn set(&mut self, key: &str, text: &str) -> Result<()> {
        let known = ALL.iter().filter(|it| !matches!(it.parser, Parser::Argument(_)));
        let setting = find(key).ok_or_else(|| unknown(key, known.map(|it| it.key)))?;
        match setting.parser {
            Parser::Switch(set) => set(self, Value { key, text }.switch()?),
            Parser::Pool(set) => set(self, text.to_owned()),
            Parser::Text(parse) => parse(self, Value { key, text })?,
            Parser::Argument(function) => {
                return Err(Error::invalid(format!(
                    "{key} cannot be set in this way (API: {function})"
                )));
            }
        }
        Ok(())
    }
}

fn set_storage(config: &mut Config, to: Value) -> Result<()> {
    let mode = (to.text != "auto").then(|| StorageMode::parse(to.text, to.key));
    config.options.storage = mode.transpose()?;
    config.options.prefers_files = config.options.storage.is_none();
    Ok(())
}

pub(crate) fn find(key: &str) -> Option<&'static Setting> {
    ALL.iter().find(|it| it.key == key)
}

pub(crate) fn unknown<'a>(key: &str, known: impl Iterator<Item = &'a str>) -> Error {
    let known = known.collect::<Vec<_>>().join(", ");
    Error::invalid(format!("{key:?} is no setting; the settings are {known}"))
}

/// The text of a setting, with the key or variable that errors name.
#[derive(Clone, Copy)]
pub(crate) struct Value<'a> {
    pub(crate) key: &'a str,
    pub(crate) text: &'a str,
}

impl Value<'_> {
    pub(crate) fn switch(self) -> Result<bool> {
        setting::switch(self.text).ok_or_else(|| self.refusal("yes or no"))
    }

    pub(crate) fn access(self) -> Result<Access> {
        Access::parse(self.text).ok_or_else(|| self.refusal("yes or no"))
    }

    pub(crate) fn number_if<T: FromStr>(self, is_valid: fn(&T) -> bool, expected: &str) -> Result<T> {
        self.text
            .parse()
            .ok()
            .filter(is_valid)
            .ok_or_else(|| self.refusal(expected))
    }

    pub(crate) fn with<T>(self, parse: fn(&str) -> Result<T>) -> Result<T> {
        parse(self.text).map_err(|error| error.at(self.key))
    }

    fn number<T: FromStr>(self) -> Result<T> {
        self.number_if(
            |_| true,
            &format!("a whole number from 0 to 2^{} - 1", 8 * size_of::<T>()),
        )
    }

    fn limit(self) -> Result<Option<Duration>> {
        self.number_if(|_| true, "a number of milliseconds, or 0 for off")
            .map(Limits::of_millis)
    }

    fn refusal(self, expected: &str) -> Error {
        Error::invalid(format!("{} is {:?}; it must be {expected}", self.key, self.text))
    }
}

fn memory_limit(value: Value) -> Result<Option<u64>> {
    let (digits, unit) = value.text.strip_suffix('B').map_or((value.text, 1 << 20), |it| (it, 1));
    let count: u64 = digits
        .parse()
        .map_err(|_| value.refusal("a number of MiB, or of bytes with the suffix B"))?;
    memory::parse_limit(count.saturating_mul(unit))
}

fn latency(value: Value) -> Result<u32> {
    value.number_if(|ms| limits::LATENCY_MS.contains(ms), "between 1 and 3600000 ms")
}

fn voters(value: Value) -> Result<u32> {
    match value.number()? {
        0 => Err(Error::invalid(
            "0 voters could not agree on anything: 1 is the least, 3 recommended",
        )),
        count => Ok(count),
    }
}

fn snapshots(value: Value) -> Result<Snapshots> {
    let (threshold, trailing, strategy) = match value.text.split(',').map(str::trim).collect::<Vec<_>>()[..] {
        [threshold, trailing, "static"] => (threshold, trailing, Trailing::Static),
        [threshold, trailing, "dynamic"] => (threshold, trailing, Trailing::Dynamic),
        _ => return Err(value.refusal("THRESHOLD,TRAILING,static or THRESHOLD,TRAILING,dynamic")),
    };
    let number = |text| Value { text, ..value }.number();
    Snapshots::new(number(threshold)?, number(trailing)?, strategy)
}

fn block_size(value: Value) -> Result<u32> {
    match value.number::<u32>()? {
        bytes if bytes.is_power_of_two() && limits::BLOCK_SIZE.contains(&bytes) => Ok(bytes),
        bytes => Err(Error::invalid(format!(
            "block size {bytes} is not a power of 2 from 512 to 262144"
        ))),
    }
}

fn note(value: Value) -> Result<String> {
    let (length, most) = (value.text.len(), Profile::LONGEST_NOTE);
    if length > most {
        return Err(Error::invalid(format!(
            "the note has {length} bytes, and the limit is {most}"
        )));
    }
    Ok(value.text.to_owned())
}

fn text(value: impl ToString) -> Option<String> {
    optional(Some(value))
}

/// A missing value differs from all others.
fn optional(value: Option<impl ToString>) -> Option<String> {
    Some(text_of(value))
}

fn millis(time: Option<Duration>) -> Option<String> {
    optional(time.map(|it| it.as_millis()))
}

pub(super) fn text_of(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

pub(super) fn storage_text(mode: StorageMode) -> String {
    (mode == StorageMode::File).to_string()
}

fn extensions_text(config: &Config) -> String {
    let all = config.options.extensions.all.iter();
    all.map(|it| format!("{} {}", it.name, it.checksum))
        .collect::<Vec<_>>()
        .join("\n")
}
