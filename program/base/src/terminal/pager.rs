//! Long results on a terminal: what does not fit on the screen goes through a pager.

use std::env;
use std::io::{self, Write};
use std::process::{Child, Command, Stdio};

use terminal_size::{Height, Width, terminal_size};

/// Writes to the terminal until the screen is full, then starts the pager with everything from the first line on.
pub struct Screen {
    shown: Vec<u8>,
    lines: usize,
    /// Lines and columns of the screen, and how much of the last line is used.
    room: usize,
    width: usize,
    column: usize,
    pager: Option<Child>,
    /// No pager could be started.
    plain: bool,
}

impl Screen {
    /// Creates the screen. `paged` is false if no user is there to leave a pager.
    pub(super) fn new(paged: bool) -> Self {
        let (Width(width), Height(height)) = terminal_size().unwrap_or((Width(80), Height(24)));
        Self {
            shown: Vec::new(),
            lines: 0,
            room: usize::from(height.saturating_sub(2)),
            width: usize::from(width.max(1)),
            column: 0,
            pager: None,
            plain: !paged,
        }
    }

    /// Waits until the user has left the pager.
    pub(super) fn finish(mut self) -> io::Result<()> {
        if let Some(mut pager) = self.pager.take() {
            drop(pager.stdin.take());
            pager.wait()?;
        }
        io::stdout().flush()
    }

    /// Counts lines as the terminal shows them, where long ones take several.
    fn count(&mut self, bytes: &[u8]) {
        for byte in bytes {
            match byte {
                b'\n' => {
                    self.lines += 1;
                    self.column = 0;
                }
                // The second and later bytes of a character.
                0x80..=0xbf => {}
                _ if self.column == self.width => {
                    self.lines += 1;
                    self.column = 1;
                }
                _ => self.column += 1,
            }
        }
    }

    fn start_pager(&mut self) {
        // An empty PAGER means none, as with git and man.
        let command = env::var("DQLITEPY_PAGER").or_else(|_| env::var("PAGER"));
        let command = command.unwrap_or_else(|_| "less".to_owned());
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(&command).stdin(Stdio::piped());
        if env::var_os("LESS").is_none() {
            // Lines are cut at the screen's edge rather than wrapped.
            shell.env("LESS", "-S");
        }
        let found = !command.is_empty() && is_installed(&command);
        match found.then(|| shell.spawn()) {
            Some(Ok(pager)) => self.pager = Some(pager),
            _ => self.plain = true,
        }
    }
}

fn is_installed(command: &str) -> bool {
    let program = command.split_whitespace().next().unwrap_or_default();
    let paths = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&paths).any(|dir| dir.join(program).is_file())
}

impl Write for Screen {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(pager) = &mut self.pager {
            // The user has left it: the rest is not wanted.
            return pager
                .stdin
                .as_mut()
                .map_or(Err(io::ErrorKind::BrokenPipe.into()), |stdin| stdin.write(bytes));
        }
        self.count(bytes);
        if self.lines > self.room && !self.plain {
            self.start_pager();
            let shown = std::mem::take(&mut self.shown);
            if let Some(stdin) = self.pager.as_mut().and_then(|pager| pager.stdin.as_mut()) {
                stdin.write_all(&shown)?;
                return stdin.write(bytes);
            }
        }
        if !self.plain {
            self.shown.extend_from_slice(bytes);
        }
        io::stdout().write_all(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        match self.pager.as_mut().and_then(|pager| pager.stdin.as_mut()) {
            Some(stdin) => stdin.flush(),
            None => io::stdout().flush(),
        }
    }
}
