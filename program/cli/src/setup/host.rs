//! Chooses the places and the user on this host, and installs a service there.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{env, fs};

use dqlitepy_base::failure::{Failure, Result, file_failed};
use dqlitepy_base::report;
use dqlitepy_base::terminal::confirm;
use dqlitepy_connect::{TlsSecrets, tls_files};
use dqlitepy_folder::protocol::DEFAULT_DIRECTORY;
use dqlitepy_folder::utf8;
use rustix::process::geteuid;

use super::options::Setup;
use super::plan::{Plan, Readers};
use super::user::User;
use super::{checks, invitation, unit};
use crate::config::{Place, Settings};

pub(super) struct Host<'a> {
    config: &'a Place,
    setup: &'a Setup,
    pub(super) user: User,
    /// The name of the unit.
    name: String,
    has_systemd: bool,
}

impl<'a> Host<'a> {
    pub(super) fn new(
        config: &'a Place,
        setup: &'a Setup,
        settings: &Settings,
        invited: Option<String>,
    ) -> Result<Self> {
        let is_root = geteuid().is_root();
        let has_systemd = is_root && !setup.no_systemd && Path::new("/run/systemd/system").is_dir();
        let owner = |path: Option<PathBuf>| Some(fs::metadata(path?).ok()?.uid());
        let user = setup.user.clone().unwrap_or_else(|| {
            let of_folder =
                || owner(settings.get("databases").or(settings.get("dir")).map(Into::into)).filter(|id| *id != 0);
            // A secret that root has prepared is no reason to run the program as root.
            let known = owner(Some(config.path.with_extension("secret")))
                .filter(|id| *id != 0 || config.path.exists())
                .or_else(of_folder);
            match has_systemd {
                true => invited
                    .or(known.map(|id| id.to_string()))
                    .unwrap_or_else(|| "dqlitepy".to_owned()),
                false => geteuid().as_raw().to_string(),
            }
        });
        let user = User::find(&user)?;
        if !is_root && (!user.is_current() || config.path.starts_with("/etc")) {
            return Err(Failure::new(
                "this needs root. What to do: use sudo, or name a --config in a folder of yours, and no --user",
            ));
        }
        let name = match unit::plain(config.path.file_stem().unwrap_or_default().as_ref())? {
            stem if stem.starts_with("dqlitepy") => stem.to_owned(),
            stem => format!("dqlitepy-{stem}"),
        };
        Ok(Self {
            config,
            setup,
            user,
            name,
            has_systemd,
        })
    }

    /// Returns the folder for the data directory, in which `recover` also puts its copy.
    fn state(&self) -> PathBuf {
        match self.has_systemd || self.config.path.starts_with("/etc") {
            true => Path::new("/var/lib").join(&self.name),
            false => self.config.path.with_extension("data"),
        }
    }

    /// Adds what every host needs.
    fn complete(&self, settings: &mut Settings) -> Result<()> {
        let mut members = settings.members();
        members.extend(
            settings
                .get("address")
                .filter(|address| !settings.members().contains(address)),
        );
        settings.set("cluster", members);
        settings.set("tls-secret", utf8(&self.config.path.with_extension("secret"))?);
        settings.0.entry("bootstrap").or_insert("unanimous".into());
        // A node that was started by hand keeps its data.
        let inner = settings
            .get("databases")
            .map(|it| Path::new(&it).join(DEFAULT_DIRECTORY));
        let used = inner
            .into_iter()
            .chain([self.state()])
            .find(|dir| self.user.passes(r#"test -e "$1""#, dir.join("info.yaml")) || dir.join("info.yaml").exists());
        let dir = used.unwrap_or_else(|| self.state().join("node"));
        settings.0.entry("dir").or_insert(utf8(&dir)?.into());
        Ok(())
    }

    /// Returns the service's command.
    fn check(&self, settings: &Settings, secrets: &TlsSecrets) -> Result<String> {
        let path = &self.config.path;
        checks::outside_folder(settings, path)?;
        checks::own_files(&self.user, path)?;
        checks::address(settings, path.exists())?;
        checks::existing_node(settings, secrets)?;
        let own = env::current_exe().map_err(file_failed("/proc/self/exe".as_ref()))?;
        for program in settings.get("program").as_deref().into_iter().chain([utf8(&own)?]) {
            checks::executable(&self.user, program)?;
        }
        if let Some(lack) = settings.has("mount").then(|| self.user.lack_of_fuse()).flatten() {
            return Err(Failure::new(format!(
                "the mount needs {lack}. What to do: provide that, or use --no-mount"
            )));
        }
        let verb = if settings.has("program") { "run" } else { "serve" };
        Ok(format!(
            "{} {verb} --service --config {}",
            unit::plain(&own)?,
            unit::plain(path)?
        ))
    }

    fn plan(&self, settings: &Settings, secrets: &TlsSecrets, command: &str, invites: bool) -> Result<Plan<'_>> {
        let (path, user, state) = (&self.config.path, &self.user, self.state());
        let mut plan = Plan::new(user);
        if user.ids.is_none() {
            plan.run(&[
                "useradd",
                "--system",
                "--user-group",
                "--shell=/usr/sbin/nologin",
                "--home-dir",
                utf8(&state)?,
                &user.name,
            ]);
        }
        if settings
            .get("dir")
            .is_some_and(|dir| Path::new(&dir).starts_with(&state))
        {
            plan.folder(&state)?;
        }
        let folders = ["databases", "dir", "backup"]
            .into_iter()
            .filter_map(|key| settings.get(key));
        for folder in folders.filter(|it| !it.contains("://")) {
            plan.folder(folder.as_ref())?;
        }
        let secret = path.with_extension("secret");
        plan.file(&secret, secrets.file_content(), Readers::Service, || {
            Ok(TlsSecrets::read(&utf8(&secret)?.to_owned().into())? == *secrets)
        })?;
        let text = format!(
            "# The keys are the options of `dqlitepy run --help`. Restart the service after a change.\n{}",
            settings.0
        );
        plan.file(path, text, Readers::All, || {
            Ok(self.config.read()?.as_ref() == Some(settings))
        })?;
        if invites {
            let (file, text) = (
                path.with_extension("invitation"),
                invitation::text(settings, path, &user.name, secrets),
            );
            let fits = || {
                invitation::read(&file).map(|old| {
                    path.exists() || old.secrets == *secrets && tls_files::read(&file).is_ok_and(|it| it == text)
                })
            };
            plan.file(&file, text.clone(), Readers::Operator, fits)?;
        }
        if self.has_systemd {
            let name = format!("{}.service", self.name);
            let file = Path::new("/etc/systemd/system").join(&name);
            let text = unit::text(
                command,
                utf8(&path.with_extension("env"))?,
                user,
                settings.has("program"),
            );
            // The operator may have added to it.
            let lines = [format!("\nExecStart={command}\n"), format!("\nUser={}\n", user.name)];
            plan.file(&file, text, Readers::All, || {
                tls_files::read(&file).map(|old| lines.iter().all(|line| old.contains(line)))
            })?;
            plan.run(&["systemctl", "daemon-reload"]);
            plan.run(&["systemctl", "enable", "--now", &name]);
        }
        Ok(plan)
    }

    pub(super) fn install(&self, mut settings: Settings, secrets: &TlsSecrets, invites: bool) -> Result<i32> {
        self.complete(&mut settings)?;
        let command = self.check(&settings, secrets)?;
        let plan = self.plan(&settings, secrets, &command, invites)?;
        report::line("The settings:")?;
        settings
            .0
            .to_string()
            .lines()
            .try_for_each(|line| report::line(&format!("  {line}")))?;
        report::line(&format!("The plan for a service of the user {}:", self.user.name))?;
        plan.show()?;
        let has_bucket = ["backup", "restore-from"]
            .iter()
            .any(|key| settings.get(key).is_some_and(|it| it.contains("://")));
        if has_bucket && self.has_systemd {
            let file = self.config.path.with_extension("env");
            report::line(&format!(
                "The service gets no variable of this shell. Put the bucket's keys into {}, with the mode 600.",
                file.display()
            ))?;
        }
        if self.setup.dry_run {
            return report::line("Nothing was changed (--dry-run).").map(|()| 0);
        }
        confirm("No existing file is changed.", self.setup.confirm.yes)?;
        plan.carry_out()?;
        report::line(&match self.has_systemd {
            true => format!("The service runs: see `systemctl status {}`.", self.name),
            false => format!("Run this as the user {}:\n  {command}", self.user.name),
        })?;
        report::line(&match invites {
            true if settings.members().len() < 2 => {
                "To add hosts, run `dqlitepy invite` here once the service runs.".to_owned()
            }
            true => invitation::advice(&self.config.path.with_extension("invitation")),
            false => "Delete this copy of the invitation, because it holds the secret.".to_owned(),
        })?;
        Ok(0)
    }
}
