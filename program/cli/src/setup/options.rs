//! The options of `init`, `join` and `uninit`.

use std::path::PathBuf;

use clap::builder::Resettable;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgAction, ArgMatches, Args, Command, FromArgMatches};
use dqlitepy_common::secret::Secret;
use dqlitepy_connect::Confirm;
use dqlitepy_serve::ServerOptions;
use dqlitepy_supervisor::Run;

use crate::config::{self, Settings, key_of};

/// The options that may differ between the hosts.
const OF_HOST: [&str; 15] = [
    "address",
    "bind",
    "databases",
    "dir",
    "http",
    "sql",
    "sql-cert",
    "sql-key",
    "sql-plain",
    "check",
    "id",
    "failure-domain",
    "preferred-leader",
    "weight",
    "block-size",
];

#[derive(Args, Debug)]
pub(crate) struct Init {
    #[command(flatten)]
    pub(super) given: Recorded<true>,
    #[command(flatten)]
    pub(super) setup: Setup,
}

#[derive(Args, Debug)]
pub(crate) struct Join {
    /// The invitation that `init` or `invite` has written
    #[arg(value_name = "FILE")]
    pub(super) invitation: PathBuf,
    /// Accept this host's environment file although the invitation has other variables
    #[arg(long)]
    pub(super) keep_variables: bool,
    /// Preload a library instead of mounting the folder. That is safe only for files that are written once
    #[arg(long)]
    pub(super) no_mount: bool,
    #[command(flatten)]
    pub(super) given: Recorded<false>,
    #[command(flatten)]
    pub(super) setup: Setup,
}

#[derive(Args, Debug)]
pub(crate) struct Uninit {
    /// Show the plan, and change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    pub(super) confirm: Confirm,
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Setup")]
pub(super) struct Setup {
    /// The service's user, created if it is missing [default: that of the invitation or the folder, or dqlitepy; without systemd, this user]
    #[arg(long, value_name = "NAME")]
    pub(super) user: Option<String>,
    /// Write no unit, and print the command to run
    #[arg(long)]
    pub(super) no_systemd: bool,
    /// Show the plan, and change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    pub(super) confirm: Confirm,
}

/// The options of `run` and `serve` as they were written: all of them, or those of one host.
#[derive(Debug)]
pub(super) struct Recorded<const ALL: bool> {
    pub(super) settings: Settings,
    pub(super) secret: Option<Secret>,
}

impl<const ALL: bool> Args for Recorded<ALL> {
    fn augment_args(command: Command) -> Command {
        let command = match ALL {
            true => Run::augment_args(command)
                .args(config::sql_options())
                .mut_arg("attach", |it| it.hide(true))
                .mut_arg("program", |it| it.required(false).requires("databases"))
                .mut_arg("tls_secret", |it| {
                    it.help("Use this file of `dqlitepy secret` [default: a new secret]")
                })
                .mut_arg("storage", |it| {
                    it.help("Where the nodes keep their databases [default: as the directory does; file for a new one]")
                })
                .mut_arg("backup_keep", |it| {
                    it.help("How far back a restore must reach [default: 30d]")
                }),
            false => command.args(config::options().into_iter().filter(|it| OF_HOST.contains(&key_of(it)))),
        };
        command
            .mut_arg("databases", |it| it.required_unless_present(Resettable::Reset))
            .mut_arg("address", |it| {
                it.help("Address at which the others reach this host [default: its entry among the members]")
            })
            .mut_arg("dir", |it| {
                it.help(
                    "The node's data directory [default: /var/lib/dqlitepy/node, or beside --config without systemd]",
                )
            })
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<const ALL: bool> FromArgMatches for Recorded<ALL> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let refuse = |text: String| clap::Error::raw(ErrorKind::ArgumentConflict, text + "\n");
        if ALL && matches.contains_id("attach") {
            return Err(refuse("--attach is no setting of a service".to_owned()));
        }
        let of_serve = ServerOptions::augment_args(Command::new("serve")).args(config::sql_options());
        let (mut settings, mut secret) = (Settings::default(), None);
        for option in config::options()
            .iter()
            .filter(|it| ALL || OF_HOST.contains(&key_of(it)))
        {
            let (id, key) = (option.get_id().as_str(), key_of(option));
            if matches
                .value_source(id)
                .is_none_or(|source| source == ValueSource::DefaultValue)
            {
                continue;
            }
            if ALL
                && key != "dir"
                && !matches.contains_id("program")
                && !of_serve.get_arguments().any(|it| it == option)
            {
                return Err(refuse(format!(
                    "--{key} needs a program: dqlitepy init OPTIONS -- PROGRAM"
                )));
            }
            let values: Option<Vec<&str>> = matches
                .get_raw(id)
                .into_iter()
                .flatten()
                .map(|it| it.to_str())
                .collect();
            let values = values.ok_or_else(|| refuse(format!("{key} is not UTF-8")))?;
            match option.get_action() {
                _ if key == "tls-secret" => secret = Some(values.concat().into()),
                ArgAction::SetTrue => settings.set(key, matches.get_flag(id)),
                ArgAction::Append => settings.set(key, values),
                _ => settings.set(key, values.concat()),
            }
        }
        if ALL && matches.get_flag("no_mount") && matches.contains_id("program") {
            settings.set("mount", false);
        }
        Ok(Self { settings, secret })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|new| *self = new)
    }
}
