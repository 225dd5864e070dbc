//! Asks for confirmation before an irreversible change.

use std::io::{self, IsTerminal, Write};

use crate::failure::{Failure, Result};
use crate::output::for_terminal;

/// Explains a change and asks whether to make it. `yes` answers for the user, and so is needed where nobody can be asked.
pub fn confirm(explanation: &str, yes: bool) -> Result<()> {
    if yes {
        return Ok(());
    }
    let explanation = for_terminal(explanation);
    if !io::stdin().is_terminal() {
        eprintln!("{explanation}");
        return Err(Failure::new(
            "nothing was changed, because there is no terminal to ask for confirmation. What to do: say --yes",
        ));
    }
    eprint!("{explanation}\nGo on? [y/N] ");
    let _ = io::stderr().flush();
    let mut answer = String::new();
    let read = io::stdin().read_line(&mut answer);
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" if read.is_ok() => Ok(()),
        _ => Err(Failure::new("nothing was changed")),
    }
}
