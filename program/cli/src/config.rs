//! Finds, reads and writes the configuration file. Its keys are the long options of `run` and `serve`, and `program`.

use std::env;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf, absolute};

use clap::{Arg, ArgAction, Args, Command};
use dqlitepy_base::failure::{Failure, Result, file_failed, quoted};
use dqlitepy_common::setting::{switch, with_home};
use dqlitepy_connect::list;
use dqlitepy_folder::protocol::DEFAULT_DIRECTORY;
use dqlitepy_hrana::SqlOptions;
use dqlitepy_supervisor::Run;
use toml::{Table, Value};

pub(crate) const VARIABLE: &str = "DQLITEPY_CONFIG";
const DEFAULT: &str = "/etc/dqlitepy/dqlitepy.toml";
const LONGEST: u64 = 1 << 20;
pub(crate) const PATHS: [&str; 8] = [
    "databases",
    "dir",
    "tls-secret",
    "backup",
    "restore-from",
    "restore-identity",
    "sql-cert",
    "sql-key",
];
pub(crate) const SQL_NEEDS_SERVE: &str =
    "only `dqlitepy serve` answers SQL over HTTP, because the program of `run` may assume that it is the only writer";

/// Where the file is, or would be.
pub(crate) struct Place {
    pub(crate) path: PathBuf,
    /// `--config` has named it, so it applies to every command and has to exist.
    pub(crate) is_named: bool,
}

impl Place {
    pub(crate) fn new(named: Option<PathBuf>) -> Self {
        let is_named = named.is_some();
        let path = named.unwrap_or_else(|| env::var_os(VARIABLE).map_or(DEFAULT.into(), PathBuf::from));
        Self {
            path: absolute(&path).unwrap_or(path),
            is_named,
        }
    }

    /// Returns a command for this file, to be shown as advice.
    pub(crate) fn command(&self, words: &str) -> String {
        match self.path == Path::new(DEFAULT) {
            true => format!("`dqlitepy {words}`"),
            false => format!("`dqlitepy {words} --config {}`", quoted(&self.path)),
        }
    }

    /// Returns None if the host has no file.
    pub(crate) fn read(&self) -> Result<Option<Settings>> {
        let path = &self.path;
        let found = match fs::metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound && !self.is_named && path == Path::new(DEFAULT) => {
                return Ok(None);
            }
            found => found.map_err(file_failed(path))?,
        };
        check_writers(path, &found)?;
        let settings = Settings::new(read_table(path)?, path)?;
        Ok(Some(settings.relative_to(path.parent().unwrap_or(path))))
    }
}

pub(crate) fn check_writers(path: &Path, found: &fs::Metadata) -> Result<()> {
    if found.mode() & 0o022 != 0 || ![0, rustix::process::geteuid().as_raw()].contains(&found.uid()) {
        return Err(Failure::new(format!(
            "other users can write {}, and so choose the program. What to do: give it to root or to this user, and \
             chmod go-w it",
            path.display()
        )));
    }
    Ok(())
}

pub(crate) fn read_text(path: &Path) -> Result<String> {
    let found = fs::metadata(path).map_err(file_failed(path))?;
    if !found.is_file() || found.len() > LONGEST {
        return Err(Failure::new(format!("{} is not a small, regular file", path.display())));
    }
    fs::read_to_string(path).map_err(file_failed(path))
}

/// Reads a TOML file. Errors do not quote it, because it may hold a secret.
pub(crate) fn read_table(path: &Path) -> Result<Table> {
    let text = read_text(path)?;
    let text = text.trim_start_matches('\u{feff}');
    text.parse().map_err(|error: toml::de::Error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        let line = before.filter(|byte| *byte == b'\n').count() + 1;
        Failure::new(format!("{}, line {line}: {}", path.display(), error.message().trim()))
    })
}

/// Resolves the symbolic links in the part of a path that exists.
pub(crate) fn real_path(path: impl AsRef<Path>) -> PathBuf {
    let path = absolute(&path).unwrap_or_else(|_| path.as_ref().to_owned());
    let resolve = |part: &Path| Some(part.canonicalize().ok()?.join(path.strip_prefix(part).ok()?));
    path.ancestors()
        .find_map(resolve)
        .as_ref()
        .unwrap_or(&path)
        .components()
        .collect()
}

pub(crate) fn is_same_path(one: impl AsRef<Path>, other: impl AsRef<Path>) -> bool {
    real_path(one) == real_path(other)
}

/// Returns the options that the file may set. In the file, `--no-mount` is `mount = false`.
pub(crate) fn options() -> Vec<Arg> {
    let run = Run::augment_args(Command::new("run"));
    run.get_arguments()
        .filter(|it| it.get_id() != "attach" && it.get_id() != "no_mount")
        .cloned()
        .chain(sql_options())
        .collect()
}

/// Returns the options that `serve` has and `run` refuses.
pub(crate) fn sql_options() -> Vec<Arg> {
    let serve = SqlOptions::augment_args(Command::new("serve"));
    serve.get_arguments().cloned().collect()
}

/// Refuses the settings of SQL over HTTP for a node with a program. `has_variable` says whether a variable is set.
pub(crate) fn refuse_sql(settings: &Settings, has_variable: impl Fn(&str) -> bool) -> Result<()> {
    for option in sql_options() {
        let (key, variable) = (key_of(&option), option.get_env().unwrap_or_default().to_string_lossy());
        if settings.has(key) || has_variable(&variable) {
            return Err(Failure::new(format!(
                "{SQL_NEEDS_SERVE}. What to do: remove the setting {key}, or the variable {variable}"
            )));
        }
    }
    Ok(())
}

pub(crate) fn key_of(option: &Arg) -> &str {
    option.get_long().unwrap_or(option.get_id().as_str())
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Settings(pub(crate) Table);

impl Settings {
    /// Checks the keys and the types of their values. The command line's parser checks the rest.
    pub(crate) fn new(mut table: Table, origin: &Path) -> Result<Self> {
        let options = options();
        for (key, value) in &mut table {
            let problem = match options.iter().find(|option| key_of(option) == key) {
                Some(option) => {
                    normalize_switch(option, value);
                    wrong_type(option, value).map(|wanted| format!("has to be {wanted}"))
                }
                None => {
                    let plain = key.to_ascii_lowercase().replace("dqlitepy_", "");
                    let distance = |known: &&str| (!known.ends_with(&plain), strsim::osa_distance(&plain, known));
                    let nearest = options.iter().map(key_of).min_by_key(distance);
                    nearest.map(|nearest| format!("is unknown. The nearest one is {nearest}"))
                }
            };
            if let Some(problem) = problem {
                return Err(Failure::new(format!("{}: the key {key:?} {problem}", origin.display())));
            }
        }
        Ok(Self(table))
    }

    /// Lets relative paths begin at `folder`. URLs stay, and so does `nas:/data`, which the rules for values refuse.
    pub(crate) fn relative_to(mut self, folder: &Path) -> Self {
        let is_plain = |path: &String| {
            let has_host = path
                .split_once(':')
                .is_some_and(|(_, rest)| !rest.starts_with(|c: char| c.is_ascii_digit()));
            path.starts_with('.') || !has_host
        };
        for key in PATHS {
            if let Some(path) = self.get(key).filter(is_plain) {
                let path: PathBuf = folder.join(with_home(&path)).components().collect();
                self.set(key, &*path.to_string_lossy());
            }
        }
        self
    }

    /// Returns the values of a key as the command line takes them.
    pub(crate) fn all(&self, key: &str) -> Vec<String> {
        let text = |value: &Value| match value {
            Value::String(text) => text.clone(),
            Value::Datetime(time) => time.to_string(),
            other => other.to_string(),
        };
        match self.0.get(key) {
            Some(Value::Array(values)) if key == "cluster" => {
                vec![values.iter().map(text).collect::<Vec<_>>().join(",")]
            }
            Some(Value::Array(values)) => values.iter().map(text).collect(),
            Some(Value::Boolean(false)) | None => Vec::new(),
            Some(value) => vec![text(value)],
        }
    }

    pub(crate) fn get(&self, key: &str) -> Option<String> {
        self.all(key).into_iter().next()
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// Returns None if the file makes no choice between the mount and preloading.
    pub(crate) fn mount(&self) -> Option<bool> {
        self.0.get("mount")?.as_bool()
    }

    pub(crate) fn set(&mut self, key: &str, value: impl Into<Value>) {
        self.0.insert(key.to_owned(), value.into());
    }

    pub(crate) fn members(&self) -> Vec<String> {
        let list = self.get("cluster").unwrap_or_default();
        list.split(',')
            .map(|it| it.trim().to_owned())
            .filter(|it| !it.is_empty())
            .collect()
    }

    pub(crate) fn directory(&self) -> Option<String> {
        self.get("dir")
            .or_else(|| Some(format!("{}/{DEFAULT_DIRECTORY}", self.get("databases")?)))
    }

    /// Returns the CLUSTER argument. It prefers the data directory, which knows the present members.
    pub(crate) fn cluster(&self) -> Option<String> {
        let listed = self.get("cluster").or_else(|| self.get("address"));
        let pinned = self.get("cluster-id");
        match (self.directory(), listed) {
            (Some(dir), Some(listed)) if list::stored(&dir).map_or(pinned.is_some(), |it| it.is_none()) => {
                Some(list::identified(&listed, pinned.as_deref()))
            }
            (dir, listed) => dir.or(listed),
        }
    }

    /// Sets the address, and replaces the former one's host in the other settings that name this host.
    pub(crate) fn move_to(&mut self, address: &str) {
        let former = self.get("address").unwrap_or_default();
        self.set("address", address);
        let (Some((old, old_port)), Some((new, port))) = (former.rsplit_once(':'), address.rsplit_once(':')) else {
            return;
        };
        for key in ["bind", "http", "sql", "check"] {
            let Some(value) = self.get(key) else { continue };
            let (scheme, rest) = value.split_at(value.find("://").map_or(0, |at| at + 3));
            if let Some(rest) = rest.strip_prefix(old).filter(|rest| rest.starts_with([':', '/'])) {
                self.set(key, format!("{scheme}{new}{rest}"));
            }
        }
        if let Some(host) = self
            .get("bind")
            .unwrap_or_default()
            .strip_suffix(&format!(":{old_port}"))
        {
            self.set("bind", format!("{host}:{port}"));
        }
    }

    /// Returns the file's text with the values that differ from `former`. Comments and all other lines stay.
    pub(crate) fn update(&self, former: &Self, text: &str) -> Result<String> {
        let (mark, text) = text.split_at(text.len() - text.trim_start_matches('\u{feff}').len());
        let mut text = text.to_owned();
        for (key, value) in self.0.iter().filter(|(key, value)| former.0.get(*key) != Some(*value)) {
            let table = toml::de::DeTable::parse(&text).map_err(|error| Failure::new(error.message()))?;
            let found = table.into_inner().into_iter().find(|(known, _)| known.get_ref() == key);
            match found.map(|(_, value)| value.span()) {
                Some(span) => text.replace_range(span, &value.to_string()),
                None => text += &format!("\n{key} = {value}\n"),
            }
        }
        Ok(format!("{mark}{text}"))
    }
}

/// Lets each switch take the same words as the library's settings, whether its option is a flag or has a value.
fn normalize_switch(option: &Arg, value: &mut Value) {
    let Some(is_on) = value.as_str().map_or_else(|| switch(&value.to_string()), switch) else {
        return;
    };
    if matches!(option.get_action(), ArgAction::SetTrue) {
        *value = is_on.into();
    } else if value.is_bool()
        && option
            .get_value_names()
            .is_some_and(|names| names.iter().any(|it| it == "SWITCH"))
    {
        // The switch is stored as a word, because a plain false would count as a missing key.
        *value = if is_on { "yes" } else { "no" }.into();
    }
}

/// Says what the value should be, unless it is that.
fn wrong_type(option: &Arg, value: &Value) -> Option<&'static str> {
    let is_single = |value: &Value| value.is_str() || value.is_integer() || value.is_datetime();
    let is_list = value.as_array().is_some_and(|values| values.iter().all(is_single));
    let is_path = |text: &str| !text.is_empty() && dqlitepy_common::secret::redact(text) == text;
    let (fits, wanted) = match (key_of(option), option.get_action()) {
        ("program", _) => (is_list, r#"a list such as ["python3", "/srv/app.py"]"#),
        (key, _) if PATHS.contains(&key) => (value.as_str().is_some_and(is_path), "a path"),
        (_, ArgAction::SetTrue) => (value.is_bool(), "true or false"),
        ("cluster", _) | (_, ArgAction::Append) => (is_list || is_single(value), "a string or a list of strings"),
        _ => (is_single(value), "a string or a whole number"),
    };
    (!fits).then_some(wanted)
}
