//! Checks a host's environment file, and chooses the variables that the invitation carries to the other hosts.

use std::os::unix::fs::MetadataExt;

use dqlitepy_base::failure::{Failure, Result, quoted};
use dqlitepy_base::report;

use crate::config::{Place, Settings};
use crate::variables::{Mistake, Variables, is_secret};

/// The variables of these options travel as settings, which `join` adapts to its host.
const ADAPTED: [&str; 6] = ["address", "bind", "http", "sql", "dir", "cluster"];
const OF_ONE_HOST: &str = "DQLITEPY_ID DQLITEPY_FAILURE_DOMAIN DQLITEPY_PREFERRED_LEADER DQLITEPY_BOOTSTRAP DQLITEPY_CONFIG \
    DQLITEPY_WEIGHT DQLITEPY_BLOCK_SIZE \
    DQLITEPY_TLS_SECRET DQLITEPY_TLS_CERT DQLITEPY_TLS_KEY HOSTNAME XDG_RUNTIME_DIR DBUS_SESSION_BUS_ADDRESS";

fn variable_of(key: &str) -> String {
    format!("DQLITEPY_{}", key.to_ascii_uppercase())
}

fn is_of_one_host(name: &str) -> bool {
    OF_ONE_HOST.split_whitespace().any(|it| it == name) || ADAPTED.iter().any(|key| variable_of(key) == name)
}

/// Returns the keys of `ADAPTED` that a variable sets, with their values.
pub(super) fn overrides(variables: &Variables) -> impl Iterator<Item = (&'static str, &str)> {
    let set = ADAPTED
        .into_iter()
        .filter_map(|key| Some((key, variables.values.get(&variable_of(key))?.as_str())));
    set.filter(|(_, value)| !value.is_empty())
}

pub(super) fn read(config: &Place) -> Result<Variables> {
    let path = config.path.with_extension("env");
    let variables = Variables::read(&path)?;
    variables.warn_of_ignored(&path);
    if variables.ignored.iter().any(|(_, it)| matches!(it, Mistake::Export(_))) {
        return Err(Failure::new(
            "systemd ignores lines with \"export\", so the service would lack their variables",
        ));
    }
    Ok(variables)
}

/// Refuses a file that would override a new set-up, or that shows keys to everybody.
pub(super) fn check(config: &Place, variables: &Variables, settings: &Settings) -> Result<()> {
    let path = config.path.with_extension("env");
    let file = quoted(&path);
    if let Some((key, _)) = overrides(variables).find(|(key, value)| settings.get(key).is_some_and(|it| it != *value)) {
        let name = variable_of(key);
        return Err(Failure::new(format!(
            "{name} in {file} would override this host's --{key}. What to do: give the option that value, or run \
             `sed -i -E '/^\\s*{name}\\s*=/d' {file}`"
        )));
    }
    match variables
        .names(is_secret)
        .filter(|_| path.metadata().is_ok_and(|it| it.mode() & 0o007 != 0))
    {
        Some(names) => Err(Failure::new(format!(
            "all users can read {names} in {file}. What to do: run `chmod 600 {file}`"
        ))),
        None => Ok(()),
    }
}

/// Refuses an existing file with which the program would differ from that of the inviting host.
pub(super) fn compare(config: &Place, carried: &Variables) -> Result<()> {
    let path = config.path.with_extension("env");
    let own = Variables::read(&path)?;
    let differing = carried.names(|name, value| own.values.get(name).is_none_or(|it| it != value));
    match differing.filter(|_| path.symlink_metadata().is_ok()) {
        Some(names) => {
            // An ignored line may be the cause.
            read(config)?;
            Err(Failure::new(format!(
                "{0} differs from the invitation in {names}, so nothing was changed. What to do: run \
                 `mv --backup=numbered {0} {0}.former`; or if this host needs its own values, add --keep-variables",
                quoted(path)
            )))
        }
        None => Ok(()),
    }
}

pub(super) fn carried(own: &Variables) -> Variables {
    let mut carried = own.clone();
    carried.values.retain(|name, _| !is_of_one_host(name));
    carried
}

/// Names the variables of the host at `address`, and says which of them an invitation has.
pub(super) fn describe(variables: &Variables, address: &str) -> Result<()> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let names_host = |value: &str| {
        value
            .split(['/', ':', ',', ' ', '@', '='])
            .any(|it| !it.is_empty() && it == host)
    };
    let lists = [
        (
            "The invitation carries the variables",
            variables.names(|name, _| !is_of_one_host(name)),
        ),
        (
            "These belong to one host, and are left out:",
            variables.names(|name, _| is_of_one_host(name)),
        ),
        (
            "These name the inviting host, and may need another value elsewhere:",
            variables.names(|name, value| !is_of_one_host(name) && names_host(value)),
        ),
    ];
    lists.iter().try_for_each(|(text, names)| {
        names
            .as_ref()
            .map_or(Ok(()), |names| report::line(&format!("{text} {names}.")))
    })
}
