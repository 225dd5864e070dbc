//! Implements `init`, `join`, `invite` and `uninit`, which set hosts up as a service (docs/operating/hosts.md).
//!
//! This file decides the settings. `host` checks them with `checks`, `environment`, `folders` and `program`, which use `trial`
//! and `user`, and turns them into a `plan`.

mod checks;
mod environment;
mod folders;
mod host;
mod invitation;
mod options;
mod plan;
mod program;
mod trial;
mod uninit;
mod unit;
mod user;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{env, fs};

use dqlitepy_base::failure::{Failure, Result, file_failed, quoted};
use dqlitepy_base::report;
use dqlitepy_connect::{TlsSecret, TlsSecrets, tls_files};
use dqlitepy_supervisor::NEEDS_CHOICE;

use crate::config::{Place, Settings, is_same_path};
use crate::variables::Variables;
use host::Host;
pub(crate) use options::{Init, Join, Uninit};
pub(crate) use trial::Trial;
pub(crate) use uninit::uninit;
pub(crate) use unit::service_user;
pub(crate) use user::User;

const RETENTION: &str = "30d";

pub(crate) fn init(Init { given, setup }: Init, config: &Place) -> Result<i32> {
    let mut settings = from_command_line(given.settings)?;
    let host = Host::new(config, &setup, &settings, None)?;
    if !settings.has("address") {
        settings.set("address", checks::own_address(&settings.members())?);
    }
    if settings.has("program") {
        settings.set("program", program::locate(settings.all("program"))?);
    }
    if settings.has("backup") && !settings.has("backup-keep") {
        settings.set("backup-keep", RETENTION);
    }
    if settings.has("files") && settings.mount().is_none() {
        settings.set("mount", choose_mount(&host, &settings, config)?);
    }
    // The service gets a copy, so it would take the original for a file of the program.
    if let Some(file) = given
        .secret
        .as_ref()
        .map(|it| Path::new(it.expose()))
        .filter(|it| it.exists())
    {
        checks::outside_folder(&settings, file)?;
    }
    host.complete(&mut settings)?;
    if !settings.has("storage") && !settings.has("program") && gets_file_mode(&settings, config) {
        settings.set("storage", "file");
    }
    // After `uninit`, the data that has stayed still needs its secret.
    let dir = settings.directory().unwrap_or_default();
    let is_trusted = |path: &PathBuf| {
        let read = TlsSecrets::read(&path.to_string_lossy().into_owned().into());
        read.is_ok_and(|secrets| checks::trusts(dir.as_ref(), &secrets) == Some(true))
    };
    let earlier = Some(config.path.with_extension("secret")).filter(|path| path.exists());
    let earlier = earlier.or_else(|| uninit::former_secrets(config).into_iter().rfind(is_trusted));
    let secrets = match given
        .secret
        .or(earlier.map(|path| path.to_string_lossy().into_owned().into()))
    {
        Some(secret) => TlsSecrets::read(&secret)?,
        None => match checks::calling_founder(&settings) {
            // No host can have a secret that is generated now.
            Some(founder) => return Err(host.other_secret(&founder, true)),
            None => TlsSecrets {
                signing: TlsSecret::generate()?,
                other: None,
            },
        },
    };
    host.install(&settings, &secrets, None)
}

/// Applies the default of `open` and `run`: a new cluster gets file mode, and an existing one keeps its mode. The setting also
/// reaches the hosts that join.
fn gets_file_mode(settings: &Settings, config: &Place) -> bool {
    if let Ok(Some(earlier)) = config.read() {
        return earlier.get("storage").is_some_and(|mode| mode == "file");
    }
    let dir = PathBuf::from(settings.directory().unwrap_or_default());
    !dir.join("info.yaml").exists() || dir.join("pages").exists()
}

pub(crate) fn join(options: &Join, config: &Place) -> Result<i32> {
    let invitation = invitation::read(&options.invitation)?;
    let (mut settings, own) = (invitation.settings, from_command_line(options.given.settings.clone())?);
    if !settings.has("program") && (own.has("databases") || own.has("check")) {
        return Err(Failure::new(
            "--databases and --check need a program, and the invitation has none",
        ));
    }
    let address = own
        .get("address")
        .map_or_else(|| checks::own_address(&settings.members()), Ok)?;
    if settings.members() == [address.as_str()] {
        return Err(Failure::new(
            "the invitation names no other member, so this host would found a second cluster. What to do: say another \
             --address, or run `dqlitepy invite` on a present member",
        ));
    }
    if let Some(folder) = own.get("databases") {
        check_other_folder(
            &settings,
            (!options.keep_variables).then_some(&invitation.variables),
            &folder,
        )?;
    }
    environment::describe(&invitation.variables, &settings.get("address").unwrap_or_default())?;
    settings.move_to(&address);
    settings.0.extend(own.0);
    if options.no_mount && settings.has("program") {
        settings.set("mount", false);
    }
    if settings.has("files") && settings.mount().is_none() {
        return Err(Failure::new(format!(
            "{NEEDS_CHOICE}. What to do: add `mount = true` to the invitation, or say --no-mount if the program writes each \
             file only once"
        )));
    }
    checks::outside_folder(&settings, &options.invitation)?;
    let host = Host::new(config, &options.setup, &settings, Some(invitation.user))?;
    if !options.keep_variables {
        environment::compare(config, &invitation.variables)?;
    }
    host.complete(&mut settings)?;
    host.install(&settings, &invitation.secrets, Some(&invitation.variables))
}

/// Refuses to replicate one folder while the program is told to use another.
fn check_other_folder(invited: &Settings, variables: Option<&Variables>, folder: &str) -> Result<()> {
    let former = invited.get("databases").unwrap_or_default();
    let names_it = |text: &str| {
        text.split(&former)
            .skip(1)
            .any(|rest| rest.is_empty() || rest.starts_with(['/', ':', ' ']))
    };
    let is_named = invited.all("program").iter().any(|it| names_it(it))
        || variables.is_some_and(|it| it.values.values().any(|value| names_it(value)));
    if !is_named || is_same_path(&former, folder) || fs::read_link(&former).is_ok_and(|it| it == Path::new(folder)) {
        return Ok(());
    }
    Err(Failure::new(format!(
        "the program's arguments or variables name {former}, which this host would not replicate. What to do: leave out \
         --databases, or run `ln -sT {} {}`",
        quoted(folder),
        quoted(&former)
    )))
}

pub(crate) fn invite(config: &Place) -> Result<i32> {
    let (mut settings, variables) = (config.read()?.unwrap_or_default(), environment::read(config)?);
    environment::overrides(&variables).for_each(|(key, value)| settings.set(key, value));
    let secret = settings.get("tls-secret").ok_or_else(|| {
        Failure::new(format!(
            "{} names no tls-secret. What to do: run this on a host of `init` or `join`. Other hosts need no invitation: start \
             the new one with its certificates and the members' list (docs/operating/clusters.md)",
            config.path.display()
        ))
    })?;
    // Until a new cluster is complete, only the file lists all of its hosts.
    let mut members = settings.members();
    let dir = settings.directory().unwrap_or_default();
    let present = dqlitepy::directory_addresses(&dir).unwrap_or_default();
    if members.len() < 2 && !present.is_empty() {
        forbid_founding(config, &settings)?;
    }
    members.extend(present.into_iter().filter(|it| !settings.members().contains(it)));
    settings.set("cluster", members);
    let owner = fs::metadata(&dir)
        .or_else(|_| fs::metadata(&secret))
        .map_err(file_failed(secret.as_ref()))?;
    let user = User::find(&owner.uid().to_string())?;
    let path = config.path.with_extension("invitation");
    checks::outside_folder(&settings, &path)?;
    if path.exists() {
        invitation::read(&path)?;
    }
    let text = invitation::text(
        &settings,
        &variables,
        &config.path,
        &user.name,
        &TlsSecrets::read(&secret.into())?,
    );
    tls_files::write(&path, &text, 0o600)?;
    environment::describe(&variables, &settings.get("address").unwrap_or_default())?;
    report::line(&invitation::advice(&path)).map(|()| 0)
}

/// A host whose file lists no other member would found a second cluster after the loss of its data directory.
fn forbid_founding(config: &Place, former: &Settings) -> Result<()> {
    let mut settings = former.clone();
    settings.set("bootstrap", "never");
    if settings == *former {
        return Ok(());
    }
    let file = config.path.canonicalize().map_err(file_failed(&config.path))?;
    let mode = fs::metadata(&file).map_err(file_failed(&file))?.mode() & 0o777;
    tls_files::write(&file, &settings.update(former, &tls_files::read(&file)?)?, mode)?;
    report::line(&format!(
        "{} now has bootstrap = \"never\", so this host founds no second cluster. Add the new hosts to its `cluster`.",
        file.display()
    ))
}

fn from_command_line(given: Settings) -> Result<Settings> {
    let here = env::current_dir().map_err(file_failed(".".as_ref()))?;
    Ok(Settings::new(given.0, "the command line".as_ref())?.relative_to(&here))
}

/// Returns the value of `mount` for `--files` without an option. Only the operator may choose to do without the mount.
fn choose_mount(host: &Host<'_>, settings: &Settings, config: &Place) -> Result<bool> {
    // A repeated setup keeps the earlier choice, and leaves the folder of a running service alone.
    if let Ok(Some(earlier)) = config.read() {
        return earlier.mount().ok_or_else(|| {
            Failure::new(format!(
                "{NEEDS_CHOICE}. What to do: set `mount = true` in {}, or `mount = false` if the program writes each file only once",
                config.path.display()
            ))
        });
    }
    let folder = settings.get("databases").unwrap_or_default();
    trial::mount(&host.user, &folder).map(|()| true).map_err(|failure| {
        Failure::new(format!(
            "--files needs the mount, but {folder} cannot be mounted: {failure}; or say --no-mount if the program writes each \
             file only once"
        ))
    })
}
