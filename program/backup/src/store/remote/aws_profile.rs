//! Reads the profiles in AWS's files `~/.aws/config` and `~/.aws/credentials`.

use std::collections::HashMap;
use std::fs;
use std::io::ErrorKind;

use dqlitepy_base::failure::{Failure, Result};

use super::variables::variable;

/// The settings of one profile, from both files.
#[derive(Clone, Default)]
pub(super) struct Profile {
    pub(super) name: String,
    settings: HashMap<String, String>,
}

impl Profile {
    /// Reads the profile that AWS_PROFILE names, which must exist, or else the default one, which may be empty.
    pub(super) fn selected() -> Result<Self> {
        match variable(&["AWS_PROFILE", "AWS_DEFAULT_PROFILE"]) {
            Some(name) => Self::named(&name),
            None => Ok(Self::read("default")?.unwrap_or_default()),
        }
    }

    pub(super) fn named(name: &str) -> Result<Self> {
        Self::read(name)?.ok_or_else(|| Failure::new(format!("there is no AWS profile {name}")))
    }

    pub(super) fn get(&self, key: &str) -> Option<String> {
        self.settings.get(key).filter(|value| !value.is_empty()).cloned()
    }

    /// Returns the URL of a service such as "s3": that in the profile's `services` section, or else the one for all services.
    pub(super) fn endpoint(&self, service: &str) -> Result<Option<String>> {
        let Some(name) = self.get("services") else {
            return Ok(self.get("endpoint_url"));
        };
        let settings = section(&read_file("AWS_CONFIG_FILE", "config")?, &["services", &name]);
        let settings =
            settings.ok_or_else(|| Failure::new(format!("AWS's configuration has no section [services {name}]")))?;
        let found = settings
            .into_iter()
            .rfind(|(key, _)| *key == format!("{service}.endpoint_url"));
        Ok(found.map(|(_, url)| url).or_else(|| self.get("endpoint_url")))
    }

    fn read(name: &str) -> Result<Option<Self>> {
        let config = read_file("AWS_CONFIG_FILE", "config")?;
        let credentials = read_file("AWS_SHARED_CREDENTIALS_FILE", "credentials")?;
        // Later sections override earlier ones.
        let sections = [
            section(&config, &[name]).filter(|_| name == "default"),
            section(&config, &["profile", name]),
            section(&credentials, &[name]),
        ];
        Ok(sections.iter().any(Option::is_some).then(|| Self {
            name: name.to_owned(),
            settings: sections.into_iter().flatten().flatten().collect(),
        }))
    }
}

/// Returns the text of the file that a variable names, or of the file in `~/.aws`. A missing file is empty.
fn read_file(setting: &str, name: &str) -> Result<String> {
    let Some(path) = variable(&[setting]) else {
        // A service often runs with a home directory that it may not read.
        let text = variable(&["HOME"]).and_then(|home| fs::read_to_string(format!("{home}/.aws/{name}")).ok());
        return Ok(text.unwrap_or_default());
    };
    match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        text => text.map_err(|error| Failure::new(format!("{setting}: cannot read {path}: {error}"))),
    }
}

/// Returns the settings in a section of an INI file, or None if there is no such section. The indented settings of one service
/// get keys such as "s3.endpoint_url".
fn section(text: &str, title: &[&str]) -> Option<Vec<(String, String)>> {
    let (mut settings, mut is_inside, mut service) = (None, false, None::<(String, usize)>);
    let lines = text.trim_start_matches('\u{feff}').split(['\n', '\r']);
    for line in lines.filter(|line| !line.trim_start().starts_with(['#', ';'])) {
        if let Some((found, _)) = line.trim().strip_prefix('[').and_then(|line| line.split_once(']')) {
            let is_quoted = shlex::split(found).is_some_and(|words| words == title);
            is_inside = is_quoted || found.split_whitespace().eq(title.join(" ").split_whitespace());
            service = None;
            if is_inside {
                settings.get_or_insert_with(Vec::new);
            }
        } else if let (true, Some(settings), Some((key, value))) =
            (is_inside, &mut settings, line.split_once(['=', ':']))
        {
            let (key, value) = (key.trim().to_ascii_lowercase(), value.trim().to_owned());
            let indent = line.len() - line.trim_start().len();
            match &service {
                Some((name, outer)) if indent > *outer => settings.push((format!("{name}.{key}"), value)),
                _ => {
                    service = value.is_empty().then(|| (key.clone(), indent));
                    settings.push((key, value));
                }
            }
        }
    }
    settings
}
