//! Finds the service's program, and checks that its user can start it. The program itself is not run, because it would write.

use std::env;
use std::path::{Path, PathBuf, absolute};

use dqlitepy_base::failure::{Failure, Result};

use super::user::User;

/// The first argument of these is a script, unless it is an option.
const INTERPRETERS: [&str; 7] = ["python", "ruby", "php", "perl", "lua", "sh", "bash"];
/// These also take commands, classes or names without their ending.
const RUNTIMES: [&str; 4] = ["node", "bun", "deno", "java"];
const ENDINGS: [&str; 11] = [
    ".py", ".rb", ".php", ".pl", ".lua", ".sh", ".js", ".mjs", ".cjs", ".ts", ".jar",
];

/// Returns the program with its whole path, because a service has neither this PATH nor this working directory.
pub(super) fn locate(mut program: Vec<String>) -> Result<Vec<String>> {
    let Some((name, arguments)) = program.split_first_mut() else {
        return Ok(program);
    };
    let is_relative_file = |word: &&String| Path::new(word).is_file() && !Path::new("/").join(word).exists();
    if let Some(file) = arguments
        .iter()
        .find(is_relative_file)
        .filter(|_| !Path::new(name).ends_with("env"))
    {
        return Err(Failure::new(format!(
            "a service starts in /, where it would not find {file}. What to do: write its whole path, or put `env -C FOLDER` \
             before the program"
        )));
    }
    let found = match name.contains('/') {
        true => Some(PathBuf::from(&name)),
        false => env::split_paths(&env::var_os("PATH").unwrap_or_default())
            .map(|it| it.join(&name))
            .find(|it| it.is_file()),
    };
    if let Some(path) = found.and_then(|path| absolute(path).ok()) {
        *name = path.to_string_lossy().into_owned();
    }
    Ok(program)
}

pub(super) fn executable(user: &User, program: &str) -> Result<()> {
    match user.passes(r#"file=$(command -v "$1") && test -f "$file" -a -x "$file""#, program) {
        true => Ok(()),
        false => Err(Failure::new(format!(
            "the user {} cannot run {program}. What to do: install it for all users",
            user.name
        ))),
    }
}

/// `later` is a folder whose files the service gets from the cluster or a backup.
pub(super) fn check(user: &User, program: &[String], later: Option<&str>) -> Result<()> {
    const HAS_INTERPRETER: &str =
        r##"test "$(head -c 2 "$1")" != "#!" || { set -f; set -- $(head -n 1 "$1" | cut -c 3-); test -x "$1"; }"##;
    let words: Vec<&str> = program.iter().map(String::as_str).collect();
    words.first().map_or(Ok(()), |name| executable(user, name))?;
    let (directory, [name, arguments @ ..]) = behind_env(&words) else {
        return Ok(());
    };
    let is_due = |path: &PathBuf| !later.is_some_and(|folder| path.starts_with(folder));
    if let Some(path) =
        Some(directory.join(name)).filter(|it| name.contains('/') && !name.starts_with('-') && is_due(it))
    {
        executable(user, &path.to_string_lossy())?;
        if !user.passes(HAS_INTERPRETER, &path) {
            return Err(Failure::new(format!(
                "the user {} cannot run the interpreter in the first line of {name}. What to do: install it for all users",
                user.name
            )));
        }
    }
    match script(name, arguments).map(|it| directory.join(it)).filter(is_due) {
        Some(path) if !user.passes(r#"test -r "$1""#, &path) => Err(Failure::new(match path.exists() {
            true => format!(
                "the user {} cannot read the script {}. What to do: open it and its folders to that user",
                user.name,
                path.display()
            ),
            false => format!(
                "the script {} is missing. What to do: install it on this host, or correct its path",
                path.display()
            ),
        })),
        _ => Ok(()),
    }
}

/// Returns the working directory and the words of the program that `env` starts.
fn behind_env<'a>(words: &'a [&'a str]) -> (PathBuf, &'a [&'a str]) {
    let (directory, rest) = match words {
        [name, ..] if !Path::new(name).ends_with("env") => return ("/".into(), words),
        [_, "-C" | "--chdir", directory, rest @ ..] => (*directory, rest),
        [_, rest @ ..] | rest => ("", rest),
    };
    let assignments = rest
        .iter()
        .take_while(|it| it.contains('=') && !it.starts_with('-'))
        .count();
    (Path::new("/").join(directory), &rest[assignments..])
}

/// Returns the script only if that is certain. Other arguments may name files that the program creates.
fn script<'a>(name: &str, arguments: &[&'a str]) -> Option<&'a str> {
    let name = name
        .rsplit('/')
        .next()?
        .trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
    let at = arguments.iter().position(|it| !it.starts_with('-'))?;
    let (word, is_interpreter) = (arguments[at], INTERPRETERS.contains(&name));
    let is_file = ENDINGS.iter().any(|it| word.ends_with(it))
        && !word.contains([' ', ':', '*', '$'])
        && (at == 0 || word.starts_with('/'));
    (is_interpreter && at == 0 || is_file && (is_interpreter || RUNTIMES.contains(&name))).then_some(word)
}
