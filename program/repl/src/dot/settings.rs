//! Settings of the output and of the shell.

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::output::Mode;
use dqlitepy_connect as connect;

use super::arguments::{Arguments, switch};
use crate::shell::Shell;

fn one_switch(words: &[String], usage: &str) -> Result<bool> {
    match words {
        [word] => switch(word),
        _ => Err(Failure::new(format!("Usage: {usage}"))),
    }
}

pub(super) fn bail(shell: &mut Shell, words: &[String]) -> Result<()> {
    shell.bail = one_switch(words, ".bail on|off")?;
    Ok(())
}

pub(super) fn changes(shell: &mut Shell, words: &[String]) -> Result<()> {
    shell.changes = one_switch(words, ".changes on|off")?;
    Ok(())
}

pub(super) fn echo(shell: &mut Shell, words: &[String]) -> Result<()> {
    shell.echo = one_switch(words, ".echo on|off")?;
    Ok(())
}

pub(super) fn headers(shell: &mut Shell, words: &[String]) -> Result<()> {
    shell.format.headers = Some(one_switch(words, ".headers on|off")?);
    Ok(())
}

pub(super) fn timer(shell: &mut Shell, words: &[String]) -> Result<()> {
    shell.timer = one_switch(words, ".timer on|off")?;
    Ok(())
}

pub(super) fn timeout(shell: &mut Shell, words: &[String]) -> Result<()> {
    let usage = || Failure::new("Usage: .timeout MS");
    let [word] = words else { return Err(usage()) };
    let milliseconds: u32 = word.parse().map_err(|_| usage())?;
    shell.session.set_busy_timeout(connect::milliseconds(milliseconds))?;
    // Only the PRAGMA also shortens the leader's own wait.
    let milliseconds = milliseconds.min(i32::MAX.unsigned_abs());
    let pragma = format!("PRAGMA busy_timeout = {milliseconds}");
    Ok(shell.session.execute_batch(&pragma)?)
}

pub(super) fn mode(shell: &mut Shell, words: &[String]) -> Result<()> {
    const USAGE: &str = ".mode MODE ?--wrap N? ?TABLE?";
    let mut arguments = Arguments::new(words);
    let wrap = arguments.value("wrap")?;
    let words = arguments.rest(0, 2, USAGE)?;
    let Some(name) = words.first() else {
        let name = shell.format.mode.name();
        return shell.write_text(&format!("current output mode: {name}\n"));
    };
    let mode = Mode::parse(name).ok_or_else(|| {
        let known: Vec<&str> = Mode::ALL.iter().map(|(name, _)| *name).collect();
        Failure::new(format!("mode should be one of: {}", known.join(" ")))
    })?;
    if let Some(wrap) = wrap {
        let number = wrap.parse();
        shell.format.wrap =
            number.map_err(|_| Failure::new(format!("--wrap {wrap}: this is no number of characters")))?;
    }
    shell.format.set_mode(mode);
    if mode == Mode::Insert {
        shell.format.table = words.get(1).map_or("table", String::as_str).to_owned();
    }
    Ok(())
}

pub(super) fn null_value(shell: &mut Shell, words: &[String]) -> Result<()> {
    let [word] = words else {
        return Err(Failure::new("Usage: .nullvalue STRING"));
    };
    shell.format.null.clone_from(word);
    Ok(())
}

pub(super) fn separator(shell: &mut Shell, words: &[String]) -> Result<()> {
    match words {
        [column] => shell.format.separators.0.clone_from(column),
        [column, row] => shell.format.separators = (column.clone(), row.clone()),
        _ => return Err(Failure::new("Usage: .separator COL ?ROW?")),
    }
    Ok(())
}

pub(super) fn width(shell: &mut Shell, words: &[String]) -> Result<()> {
    let widths: std::result::Result<Vec<i64>, _> = words.iter().map(|word| word.parse()).collect();
    shell.format.widths = widths.map_err(|_| Failure::new("Usage: .width NUM1 NUM2 ..."))?;
    Ok(())
}

pub(super) fn print(shell: &mut Shell, words: &[String]) -> Result<()> {
    shell.write_text(&format!("{}\n", words.join(" ")))
}

pub(super) fn show(shell: &mut Shell, _: &[String]) -> Result<()> {
    let on = |set: bool| if set { "on" } else { "off" };
    let format = &shell.format;
    let widths: Vec<String> = format.widths.iter().map(ToString::to_string).collect();
    let settings = [
        ("bail", on(shell.bail).to_owned()),
        ("changes", on(shell.changes).to_owned()),
        ("echo", on(shell.echo).to_owned()),
        ("headers", format.headers.map_or("auto", on).to_owned()),
        ("mode", format!("{} --wrap {}", format.mode.name(), format.wrap)),
        ("nullvalue", format!("{:?}", format.null)),
        ("colseparator", format!("{:?}", format.separators.0)),
        ("rowseparator", format!("{:?}", format.separators.1)),
        ("timer", on(shell.timer).to_owned()),
        ("width", widths.join(" ")),
        ("database", shell.database.label.clone()),
        (
            "cluster",
            connect::list::addresses(&shell.connection.addresses).join(","),
        ),
    ];
    let lines: Vec<String> = settings
        .iter()
        .map(|(name, value)| format!("{name:>12}: {value}\n"))
        .collect();
    shell.write_text(&lines.concat())
}
