//! The destinations of output: the terminal, a pipe, a file, a command.

use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use super::file::NewFile;
use super::pager::Screen;
use crate::output::for_terminal;

pub enum Sink {
    Screen(Screen),
    Stdout(BufWriter<io::Stdout>),
    File(NewFile),
    Command(Child),
}

impl Sink {
    /// The standard output. On a terminal, results that are longer than the screen go through a pager.
    pub fn standard() -> Self {
        if io::stdout().is_terminal() {
            return Self::Screen(Screen::new(io::stdin().is_terminal()));
        }
        Self::Stdout(BufWriter::new(io::stdout()))
    }

    /// Opens the target of .once or .output: a file name, or `|` and a command.
    pub fn open(target: &str) -> io::Result<Self> {
        let Some(command) = target.strip_prefix('|') else {
            return Ok(Self::File(NewFile::create(Path::new(target))?));
        };
        let child = Command::new("sh")
            .arg("-c")
            .arg(command)
            .stdin(Stdio::piped())
            .spawn()?;
        Ok(Self::Command(child))
    }

    pub fn is_terminal(&self) -> bool {
        match self {
            Self::Screen(_) => true,
            Self::File(file) => file.is_terminal(),
            Self::Stdout(_) | Self::Command(_) => false,
        }
    }

    /// Ends the output. A file gets its name now if it is `complete`, and is removed otherwise.
    pub fn finish(self, complete: bool) -> io::Result<()> {
        match self {
            Self::Screen(screen) => screen.finish(),
            Self::Stdout(mut stdout) => stdout.flush(),
            Self::File(file) if complete => file.finish(),
            Self::File(_) => Ok(()),
            Self::Command(mut child) => {
                drop(child.stdin.take());
                child.wait().map(drop)
            }
        }
    }
}

impl Write for Sink {
    /// A terminal receives control characters in a visible form, so `bytes` must end with a whole character.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let is_terminal = self.is_terminal();
        let out: &mut dyn Write = match self {
            Self::Screen(screen) => screen,
            Self::Stdout(stdout) => stdout,
            Self::File(file) => file,
            Self::Command(Child { stdin: Some(stdin), .. }) => stdin,
            Self::Command(_) => return Ok(bytes.len()),
        };
        if !is_terminal {
            return out.write(bytes);
        }
        out.write_all(for_terminal(&String::from_utf8_lossy(bytes)).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Screen(screen) => screen.flush(),
            Self::Stdout(stdout) => stdout.flush(),
            Self::File(file) => file.flush(),
            Self::Command(child) => child.stdin.as_mut().map_or(Ok(()), Write::flush),
        }
    }
}
