//! Publishes the settings of `run` that `status` compares between the hosts.

use std::collections::BTreeSet;
use std::env;
use std::ffi::OsStr;
use std::path::Path;

use dqlitepy_base::durations;
use dqlitepy_base::failure::Result;
use dqlitepy_cluster::Note;
use dqlitepy_folder::Patterns;
use dqlitepy_serve::Server;

use super::options::Run;

/// These variables describe how `run` was called, and not where the program has its data.
const INCIDENTAL: [&str; 4] = ["PWD", "OLDPWD", "_", "SUDO_COMMAND"];

pub(super) fn publish(server: &Server<'_>, options: &Run, folder: &Path) -> Result<()> {
    let files = Patterns::new("--files", folder, &options.files)?;
    let except = Patterns::new("--except", folder, &options.except)?;
    server.service.edit_note(|note| {
        note.set("files", files.canonical());
        note.set("except", except.canonical());
        note.set("keep-deleted", durations::format(options.keep_deleted));
        note.set("mount", options.mount);
        // Other hosts may run different programs on purpose, or have a shell's variables.
        if options.instance.one_instance && options.node.service {
            describe_program(note, options, folder, &server.address);
        }
    });
    Ok(())
}

/// Arguments and variables may hold passwords, so the note only says which of them lead the program to the folder.
fn describe_program(note: &mut Note, options: &Run, folder: &Path, address: &str) {
    let given = options.databases.as_deref().unwrap_or(folder).components().as_path();
    let names_folder = |text: &OsStr| {
        let text = text.to_string_lossy();
        [given, folder].iter().any(|it| has_path(&text, &it.to_string_lossy())) || has_link_to(&text, folder)
    };
    let variables: BTreeSet<_> = env::vars_os()
        .filter(|(_, value)| names_folder(value))
        .filter_map(|(name, _)| name.into_string().ok())
        .filter(|name| !name.starts_with("DQLITEPY_") && !INCIDENTAL.contains(&name.as_str()))
        .collect();
    note.set("folder-variables", format!("{:?}", Vec::from_iter(variables)));
    match options.program.iter().any(|it| names_folder(it)) {
        true => note.set("folder-argument", "one names the folder of databases"),
        false => note.set("folder-argument", "none names the folder of databases"),
    }
    note.set("databases", given.display());
    // Each host's own address may be an argument, and the address of one of them may be an argument on all.
    let members = options.node.cluster.split(',').chain([address]);
    let hosts: BTreeSet<_> = members.filter_map(|it| Some(it.trim().rsplit_once(':')?.0)).collect();
    let command = options.program.join(OsStr::new("\0")).to_string_lossy().into_owned();
    note.set_hidden(
        "program",
        &hosts.iter().rfold(command, |text, host| text.replace(host, "")),
    );
}

/// `join` advises a symbolic link for a host that has the folder at another path.
fn has_link_to(text: &str, folder: &Path) -> bool {
    let words = text.split(|it: char| it.is_whitespace() || ":=,;?\"'".contains(it));
    let mut paths = words
        .filter(|it| it.starts_with('/'))
        .flat_map(|it| Path::new(it).ancestors());
    paths.any(|path| path.canonicalize().is_ok_and(|it| it.starts_with(folder)))
}

fn has_path(text: &str, path: &str) -> bool {
    let continues_name = |it: char| it.is_alphanumeric() || "-_.".contains(it);
    text.split(path).skip(1).any(|rest| !rest.starts_with(continues_name))
}
