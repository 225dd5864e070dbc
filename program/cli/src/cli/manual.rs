//! The manual page and the completions, made from the definitions of the command line, so that they list every option.

use clap::CommandFactory;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::report;
use dqlitepy_repl::dot;

use crate::cli::invocation::hide_variables;
use crate::cli::options::Options;

/// Writes dqlitepy.1 to stdout.
pub(crate) fn write() -> Result<i32> {
    let mut page = Vec::new();
    render(&mut page).map_err(|error| Failure::new(format!("writing the manual page: {error}")))?;
    report::text(&String::from_utf8_lossy(&page))?;
    Ok(0)
}

pub(crate) fn completions(shell: clap_complete::Shell) -> Result<i32> {
    // The generator would list hidden commands, and in zsh take the first word for the shell's CLUSTER.
    let all = Options::command();
    let mut command = clap::Command::new("dqlitepy")
        .args(all.get_arguments().filter(|it| !it.is_positional()))
        .subcommands(all.get_subcommands().filter(|it| !it.is_hide_set()));
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "dqlitepy", &mut script);
    report::text(&String::from_utf8_lossy(&script)).map(|()| 0)
}

fn render(page: &mut Vec<u8>) -> std::io::Result<()> {
    // Whatever terminal this runs in.
    let command = hide_variables(Options::command()).term_width(76);
    let man = Man::new(command.clone())
        .manual("User Commands")
        .source(format!("dqlitepy {}", env!("CARGO_PKG_VERSION")));
    man.render_title(page)?;
    man.render_name_section(page)?;
    man.render_synopsis_section(page)?;
    man.render_description_section(page)?;
    man.render_options_section(page)?;
    let mut rest = Roff::new();
    rest.control("SH", ["COMMANDS"]);
    for subcommand in command.get_subcommands().filter(|command| !command.is_hide_set()) {
        let mut subcommand = subcommand
            .clone()
            .term_width(76)
            .bin_name(format!("dqlitepy {}", subcommand.get_name()));
        let help = subcommand.render_long_help().to_string();
        rest.control("SS", [subcommand.get_name()]);
        rest.control("nf", []);
        rest.text([roman(help)]);
        rest.control("fi", []);
    }
    rest.control("SH", ["DOT COMMANDS"]);
    for (usage, help) in dot::list() {
        rest.control("TP", []);
        rest.text([bold(usage)]);
        rest.text([roman(help)]);
    }
    for (title, text) in SECTIONS {
        rest.control("SH", [title]);
        for paragraph in text.split("\n\n") {
            rest.control("PP", []);
            rest.text([roman(paragraph.replace('\n', " "))]);
        }
    }
    rest.to_writer(page)
}

const SECTIONS: [(&str, &str); 4] = [
    (
        "EXIT STATUS",
        "0: success. 1: the command or a statement failed; earlier statements stay applied. 2: the arguments are wrong. 3: no \
         leader answered in time; it is safe to repeat the failed statement. 4: it is not known whether the statement was \
         applied; check before you repeat it. 130: interrupted. 141: the reader of the output has closed the pipe.\n\n\
         serve exits with 70 at a requested stop if its last commits may be missing in the store of --backup.\n\n\
         run exits with the code of its program, or with 69: there is no run to attach to; 70: the node has failed; \
         75: --attach on a waiting host; 78: wrong settings, a program that is not covered, or local data; \
         126, 127: the program is not executable, or is missing.",
    ),
    (
        "ENVIRONMENT",
        "DQLITEPY_PAGER, PAGER: the pager for results that are longer than the screen; empty for none. Default: less.\n\n\
         DQLITEPY_DIR, DQLITEPY_ADDRESS and the others named with the options of serve: their values where an option is missing.",
    ),
    (
        "FILES",
        "/etc/dqlitepy/dqlitepy.toml: the configuration, with the long options of run as its keys.\n\n\
         ~/.local/state/dqlitepy/history: what was typed at the prompt.",
    ),
    ("SEE ALSO", "sqlite3(1), systemd.service(5)"),
];
