//! The text of `dqlitepy --help`. clap cannot group commands, so tests/program/test_documents.py checks that none is missing.

pub(super) const TEMPLATE: &str = "\
{about}

{usage-heading} dqlitepy run --databases <FOLDER> [OPTIONS] -- <PROGRAM>...
       dqlitepy <COMMAND> ...
       dqlitepy [OPTIONS] <CLUSTER> <DATABASE> [STATEMENTS]...

Replicate a program:
  run         Run an unmodified program, and replicate its databases and files
  activate    Move that program to another host
  folder      List, undelete, purge or export its databases
  serve       Run a node without a program, optionally with SQL over HTTP
  marker      Name a replicated database for the SQLite extension
  convert     Turn a SQLite file into such a database

Set up hosts:
  init        Set up the first host as a service with TLS
  join        Set up a further host from the invitation
  invite      Write the invitation anew
  uninit      Undo the set-up of this host, and keep its data

Watch a cluster:
  status      Show the members, the leader and the program
  sessions    List clients with their statements and locks
  statements  Sum up the time of each statement
  end         End a client's session, or cancel its statement
  databases   List the databases
  changes     Follow the changed rows of a database

Back up, and undo mistakes:
  backup      Copy databases to a folder or a bucket; list and verify backups
  restore     Bring back the newest state, or that of an earlier time
  diff        Show the rows that differ between two states
  undo        Revert the changes of a period, and keep later writes

Change a cluster:
  add         Add a member
  remove      Remove a member
  move        Give a member a new address
  assign      Give a member another role
  transfer    Let another voter lead
  delete      Delete a database
  secret      Generate or rotate the secret that turns on TLS
  certs       Create certificates for members and clients
  token       Print a token for SQL over HTTP

Repair:
  doctor      Examine a data directory without changing it
  extract     Write a stopped data directory into plain SQLite files
  recover     Continue after a majority is lost

Learn more:
  help        Show the options of a command, as in `dqlitepy help run`
  completions  Write the completions for bash, zsh or fish

Without a command, the program is an SQL shell:
{positionals}

Options of the shell:
{options}";

/// Adds the reference text that follows a command's options in `--help`. Its lines fit the 76 columns of the manual page.
pub(super) fn with_details(command: clap::Command) -> clap::Command {
    let details = match command.get_name() {
        "activate" => include_str!("details/activate.txt"),
        "backup" => include_str!("details/backup.txt"),
        "certs" => include_str!("details/certs.txt"),
        "changes" => include_str!("details/changes.txt"),
        "diff" => include_str!("details/diff.txt"),
        "init" => include_str!("details/init.txt"),
        "restore" => include_str!("details/restore.txt"),
        "run" => include_str!("details/run.txt"),
        "secret" => include_str!("details/secret.txt"),
        "sessions" => include_str!("details/sessions.txt"),
        "statements" => include_str!("details/statements.txt"),
        "status" => include_str!("details/status.txt"),
        "token" => include_str!("details/token.txt"),
        "undo" => include_str!("details/undo.txt"),
        _ => return command,
    };
    command.after_long_help(details)
}
