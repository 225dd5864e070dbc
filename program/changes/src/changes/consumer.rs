//! Hands a step to its consumer: the standard output, a command or a webhook.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use dqlitepy_base::failure::{Failure, Result, file_failed, output_failed};

use super::retries::Retries;
use super::state::Header;
use super::webhook::Webhook;
use crate::render;

pub(super) enum Consumer {
    Output,
    Command(String),
    Webhook(Box<Webhook>),
}

impl Consumer {
    /// Returns when the consumer has the step. A command or webhook is retried as long as `retries` allows.
    pub(super) fn deliver(&self, lines: &Path, header: &Header, mut retries: Retries<'_>) -> Result<()> {
        let open = || File::open(lines).map_err(file_failed(lines));
        match self {
            Self::Output => print(open()?),
            Self::Webhook(webhook) => webhook.deliver(&open()?, header, &mut retries),
            Self::Command(command) => loop {
                let problem = match Command::new("/bin/sh").args(["-c", command]).stdin(open()?).status() {
                    Ok(status) if status.success() => return Ok(()),
                    Ok(status) => format!("the command ended with {status}"),
                    Err(error) => format!("/bin/sh did not start: {error}"),
                };
                retries.wait(problem, None)?;
            },
        }
    }
}

fn print(lines: File) -> Result<()> {
    const OUTPUT: &str = "/proc/self/fd/1";
    let file_size = fs::metadata(OUTPUT)
        .ok()
        .filter(fs::Metadata::is_file)
        .map(|file| file.len());
    // A killed process may have left half a line, which must not swallow the beginning of the repeated step.
    let mut last_byte = *b"\n";
    if let Some(size @ 1..) = file_size {
        let _ = File::open(OUTPUT).and_then(|file| file.read_exact_at(&mut last_byte, size - 1));
    }
    render::print(|out| {
        let line_end = (last_byte != *b"\n").then(|| Ok(String::new()));
        let mut lines = line_end.into_iter().chain(BufReader::new(lines).lines());
        lines.try_for_each(|line| out(&line.map_err(|error| Failure::new(format!("reading the step: {error}")))?))
    })?;
    if file_size.is_some() {
        rustix::fs::fdatasync(io::stdout()).map_err(|error| output_failed(&error.into()))?;
    }
    Ok(())
}
