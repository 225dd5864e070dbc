//! Hands a step to its consumer: the standard output, a command or a webhook.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use dqlitepy_backup::store::Network;
use dqlitepy_base::failure::{Failure, Result, file_failed, output_failed};
use ureq::Agent;
use ureq::http::{HeaderName, HeaderValue, Uri};

use super::state::Header;
use crate::render;

const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// How long a webhook may work on a step before it answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(600);
/// How often `--once` tries to deliver a step.
const ATTEMPTS_ONCE: u32 = 4;

pub(super) enum Consumer {
    Output,
    Command(String),
    Webhook {
        agent: Agent,
        uri: Uri,
        headers: Vec<(HeaderName, HeaderValue)>,
    },
}

impl Consumer {
    /// Messages omit the URL and the headers, because both may hold a secret.
    pub(super) fn webhook(url: &str, header_file: Option<&Path>) -> Result<Self> {
        let is_http = |uri: &Uri| {
            matches!(uri.scheme_str(), Some("http" | "https")) && uri.host().is_some_and(|host| !host.is_empty())
        };
        let uri = url.parse().ok().filter(is_http);
        let uri = uri.ok_or_else(|| Failure::new("--webhook does not have the form https://HOST/PATH"))?;
        let text = header_file
            .map(|path| fs::read_to_string(path).map_err(file_failed(path)))
            .transpose()?;
        let header = |line: &str| {
            let (name, value) = line.split_once(':')?;
            name.parse().ok().zip(value.trim().parse().ok())
        };
        let headers: Option<_> = text
            .unwrap_or_default()
            .lines()
            .filter(|line| !line.is_empty())
            .map(header)
            .collect();
        Ok(Self::Webhook {
            agent: Network::new(None)?.agent_for(&uri).clone(),
            uri,
            headers: headers
                .ok_or_else(|| Failure::new("a line of --webhook-headers does not have the form NAME: VALUE"))?,
        })
    }

    /// Returns when the consumer has the step. A command or webhook is retried without end, unless `gives_up` is set.
    pub(super) fn deliver(&self, lines: &Path, header: &Header, gives_up: bool) -> Result<()> {
        let (mut pause, mut attempts) = (FIRST_PAUSE, 0_u32);
        loop {
            let Err(failure) = self.send(File::open(lines).map_err(file_failed(lines))?, header) else {
                return Ok(());
            };
            attempts = attempts.saturating_add(1);
            if matches!(self, Self::Output) || (gives_up && attempts == ATTEMPTS_ONCE) {
                return Err(failure);
            }
            log::warn!(
                "step {} was not delivered: {failure}; retrying in {pause:?}",
                header.step
            );
            thread::sleep(pause);
            pause = LONGEST_PAUSE.min(2 * pause);
        }
    }

    fn send(&self, lines: File, header: &Header) -> Result<()> {
        let problem = match self {
            Self::Output => return print(lines),
            Self::Command(command) => match Command::new("/bin/sh").args(["-c", command]).stdin(lines).status() {
                Ok(status) if status.success() => return Ok(()),
                Ok(status) => format!("the command ended with {status}"),
                Err(error) => format!("/bin/sh did not start: {error}"),
            },
            Self::Webhook { agent, uri, headers } => {
                let request = agent
                    .post(uri)
                    .config()
                    .timeout_per_read(Some(ANSWER_TIMEOUT))
                    .timeout_recv_response(Some(ANSWER_TIMEOUT))
                    .build();
                let request = request
                    .content_type("application/x-ndjson")
                    .header("Dqlitepy-Step", header.step);
                match headers
                    .iter()
                    .fold(request, |request, (name, value)| request.header(name, value))
                    .send(lines)
                {
                    Ok(answer) if answer.status().is_success() => return Ok(()),
                    Ok(answer) => format!("the webhook answered {}", answer.status()),
                    Err(error) => format!("the webhook did not answer: {error}"),
                }
            }
        };
        Err(Failure::new(problem))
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
