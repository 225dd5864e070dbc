//! Reads the profiles in AWS's files `~/.aws/config` and `~/.aws/credentials`.

use std::collections::HashMap;
use std::fs;
use std::io::ErrorKind;

use super::network::variable;
use crate::failure::{Failure, Result};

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

    fn read(name: &str) -> Result<Option<Self>> {
        let config = read_file("AWS_CONFIG_FILE", "config")?;
        let credentials = read_file("AWS_SHARED_CREDENTIALS_FILE", "credentials")?;
        // Later sections override earlier ones.
        let sections = [
            section(&config, name).filter(|_| name == "default"),
            section(&config, &format!("profile {name}")),
            section(&credentials, name),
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

/// Returns the settings in a section of an INI file, or None if there is no such section.
fn section(text: &str, title: &str) -> Option<Vec<(String, String)>> {
    let (mut settings, mut is_inside, mut is_nested) = (None, false, false);
    for line in text.lines().filter(|line| !line.trim_start().starts_with(['#', ';'])) {
        if let Some((found, _)) = line.trim().strip_prefix('[').and_then(|line| line.split_once(']')) {
            (is_inside, is_nested) = (found.split_whitespace().eq(title.split_whitespace()), false);
            if is_inside {
                settings.get_or_insert_with(Vec::new);
            }
        } else if let (true, Some(settings), Some((key, value))) = (is_inside, &mut settings, line.split_once('=')) {
            // Indented lines after a key without a value are the settings of one service.
            if !(is_nested && line.starts_with([' ', '\t'])) {
                is_nested = value.trim().is_empty();
                settings.push((key.trim().to_ascii_lowercase(), value.trim().to_owned()));
            }
        }
    }
    settings
}
