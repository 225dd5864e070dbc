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
use super::{checks, environment, folders, invitation, program, trial, unit};
use crate::config::{Place, Settings};
use crate::variables::Variables;

pub(super) struct Host<'a> {
    config: &'a Place,
    setup: &'a Setup,
    pub(super) user: User,
    /// The name of the unit.
    name: String,
    has_systemd: bool,
}

fn verb(settings: &Settings) -> &'static str {
    if settings.has("program") { "run" } else { "serve" }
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
        let name = unit::name(config)?;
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
    pub(super) fn complete(&self, settings: &mut Settings) -> Result<()> {
        let mut members = settings.members();
        members.extend(
            settings
                .get("address")
                .filter(|address| !settings.members().contains(address)),
        );
        settings.set("cluster", members);
        settings.set("tls-secret", utf8(&self.config.path.with_extension("secret"))?);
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

    /// Refuses to change a set-up. This comes first, because the service that runs would fail other checks.
    fn check_repetition(&self, settings: &Settings, secrets: &TlsSecrets) -> Result<()> {
        let (path, secret) = (&self.config.path, self.config.path.with_extension("secret"));
        let differing = if secret.exists() && TlsSecrets::read(&utf8(&secret)?.to_owned().into())? != *secrets {
            &secret
        } else if path.exists() && self.config.read()?.as_ref() != Some(settings) {
            path
        } else {
            return Ok(());
        };
        Err(Failure::new(format!(
            "{} exists with another content, so nothing was changed. What to do: undo this host's set-up with {}, which \
             keeps its data, and repeat this command; for a second service, name another --config",
            differing.display(),
            self.config.command("uninit")
        )))
    }

    fn check_folders(&self, settings: &Settings) -> Result<()> {
        let (state, is_new) = (self.state(), !self.config.path.exists());
        let home = utf8(&state)?;
        if self.uses_state(settings) {
            folders::usable(&self.user, home, home, None)?;
        }
        for (key, folder) in folders::written(settings) {
            let options = |key| settings.all(key).into_iter().map(move |it| format!("--{key}={it}"));
            let patterns = match key {
                "databases" => Some(options("files").chain(options("except")).collect()),
                "dir" => Some(Vec::new()),
                _ => None,
            };
            folders::usable(&self.user, home, &folder, patterns)?;
            if is_new && self.has_systemd {
                folders::lasting(key, &folder)?;
            }
            if key == "backup" && settings.has("mount") && checks::is_in_folder(settings, folder.as_ref()) {
                return Err(Failure::new(format!(
                    "the mount would hide {folder} from the backup. What to do: name a --backup outside the folder"
                )));
            }
        }
        let Some(folder) = settings.get("databases").filter(|_| is_new) else {
            return Ok(());
        };
        folders::unused(&self.user, &folder)?;
        if settings.has("mount") {
            trial::mount(&self.user, &folder).map_err(|failure| {
                Failure::new(format!(
                    "the user {} cannot mount {folder}: {failure}; or use --no-mount on all hosts",
                    self.user.name
                ))
            })?;
        }
        Ok(())
    }

    fn uses_state(&self, settings: &Settings) -> bool {
        settings
            .get("dir")
            .is_some_and(|dir| Path::new(&dir).starts_with(self.state()))
    }

    /// Refuses a secret with which this host would wait for the others for ever.
    fn check_members(&self, settings: &Settings, secrets: &TlsSecrets, invites: bool) -> Result<()> {
        checks::rejecting_member(settings, secrets)?.map_or(Ok(()), |member| Err(self.other_secret(&member, invites)))
    }

    pub(super) fn other_secret(&self, member: &str, invites: bool) -> Failure {
        let [invite, join, uninit] = ["invite", "join FILE", "uninit"].map(|it| self.config.command(it));
        let rejected = format!("{member} runs with another secret, and only one host may run init. What to do:");
        Failure::new(match (invites, self.config.path.exists()) {
            (false, _) => format!(
                "{member} does not accept the invitation's secret. What to do: write a new invitation there, with {invite}; \
                 or if that host has run init by mistake, run {uninit} there"
            ),
            (true, false) => format!("{rejected} run {invite} there, copy the invitation to this host, and run {join}"),
            (true, true) => format!(
                "{rejected} keep the host that has your data, or any one. Run {uninit} on all others, and then {join} with \
                 its invitation"
            ),
        })
    }

    /// Returns the service's command.
    fn check(&self, settings: &Settings, secrets: &TlsSecrets, variables: &Variables, invites: bool) -> Result<String> {
        let path = &self.config.path;
        checks::outside_folder(settings, path)?;
        checks::own_files(&self.user, path)?;
        self.check_repetition(settings, secrets)?;
        let own = env::current_exe().map_err(file_failed("/proc/self/exe".as_ref()))?;
        program::executable(&self.user, utf8(&own)?)?;
        checks::addresses(settings)?;
        // At a repetition, the service itself has the ports.
        if !path.exists() {
            environment::check(self.config, variables, settings)?;
            checks::ports(&self.user, settings)?;
        }
        self.check_members(settings, secrets, invites)?;
        checks::existing_node(settings, secrets)?;
        self.check_folders(settings)?;
        let gets_files = settings.has("files") && (!invites || settings.has("restore-from"));
        program::check(
            &self.user,
            &settings.all("program"),
            settings.get("databases").filter(|_| gets_files).as_deref(),
        )?;
        let verb = verb(settings);
        Ok(format!(
            "{} {verb} --service --config {}",
            unit::plain(&own)?,
            unit::plain(path)?
        ))
    }

    fn plan(
        &self,
        settings: &Settings,
        secrets: &TlsSecrets,
        variables: &Variables,
        command: &str,
        invites: bool,
    ) -> Result<Plan<'_>> {
        let (path, user, state) = (&self.config.path, &self.user, self.state());
        let mut plan = Plan::new(user);
        if let Some(words) = user.creation(utf8(&state)?) {
            plan.run(&words);
        }
        if self.uses_state(settings) {
            plan.folder(&state);
        }
        folders::written(settings).for_each(|(_, folder)| plan.folder(folder.as_ref()));
        // The checks have compared the next three files, if they exist.
        if !variables.values.is_empty() {
            plan.file(&path.with_extension("env"), variables.text(), Readers::Operator, || {
                Ok(true)
            })?;
        }
        plan.file(
            &path.with_extension("secret"),
            secrets.file_content(),
            Readers::Service,
            || Ok(true),
        )?;
        let text = format!(
            "# The keys are the options of `dqlitepy {} --help`. Restart the service after a change.\n{}",
            verb(settings),
            settings.0
        );
        plan.file(path, text, Readers::All, || Ok(true))?;
        if invites {
            let mut settings = settings.clone();
            environment::overrides(variables).for_each(|(key, value)| settings.set(key, value));
            let (file, text) = (
                path.with_extension("invitation"),
                invitation::text(&settings, variables, path, &user.name, secrets),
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
            let file = unit::path(&self.name);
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

    fn explain_variables(&self, settings: &Settings, own: &Variables) -> Result<()> {
        let (file, invite) = (self.config.path.with_extension("env"), self.config.command("invite"));
        let kept = invitation::read(&self.config.path.with_extension("invitation"));
        if kept.is_ok_and(|it| it.variables != environment::carried(own)) {
            return report::line(&format!(
                "The invitation has other variables than {}. Renew it with {invite}.",
                file.display()
            ));
        }
        environment::describe(own, &settings.get("address").unwrap_or_default())?;
        let has_bucket = ["backup", "restore-from"]
            .iter()
            .any(|key| settings.get(key).is_some_and(|it| it.contains("://")));
        if !self.has_systemd || !own.values.is_empty() || !(has_bucket || settings.has("program")) {
            return Ok(());
        }
        report::line(&format!(
            "The service gets no variable of this shell. Put those of the program, and a bucket's keys, into {} with the \
             mode 600. If you do that later, restart the service and run {invite} before other hosts join.",
            file.display()
        ))
    }

    /// `carried` has the variables of the invitation, and is None on the first host.
    pub(super) fn install(
        &self,
        settings: &Settings,
        secrets: &TlsSecrets,
        carried: Option<&Variables>,
    ) -> Result<i32> {
        let (own, invites) = (environment::read(self.config)?, carried.is_none());
        let variables = carried.unwrap_or(&own);
        let has_own = self.config.path.with_extension("env").exists();
        checks::sql(&self.user, settings, if has_own { &own } else { variables })?;
        let command = self.check(settings, secrets, &own, invites)?;
        let plan = self.plan(settings, secrets, variables, &command, invites)?;
        report::line("The settings:")?;
        settings
            .0
            .to_string()
            .lines()
            .try_for_each(|line| report::line(&format!("  {line}")))?;
        report::line(&format!("The plan for a service of the user {}:", self.user.name))?;
        plan.show()?;
        if invites {
            self.explain_variables(settings, &own)?;
        }
        if self.setup.dry_run {
            return report::line("Nothing was changed (--dry-run).").map(|()| 0);
        }
        confirm("No existing file is changed.", self.setup.confirm.yes)?;
        plan.carry_out()?;
        let awaits_others = invites && self.has_systemd && settings.members().len() > 1;
        // Another host may have run `init` at the same moment.
        if awaits_others {
            self.check_members(settings, secrets, invites)?;
        }
        let (name, user) = (&self.name, &self.user.name);
        report::line(&match self.has_systemd {
            true if awaits_others => format!(
                "The service has started, and serves once all hosts have joined: see `systemctl status {name}`."
            ),
            true => format!("The service has started: see `systemctl status {name}`."),
            false if self.user.is_current() || variables.values.is_empty() => {
                format!("Run this as the user {user}:\n  {command}")
            }
            false => format!(
                "Run this as root, so that it reads the variables before it becomes the user {user}:\n  {command}"
            ),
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
