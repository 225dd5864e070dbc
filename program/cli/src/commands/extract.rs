//! `dqlitepy extract`: writes the databases of a stopped data directory into plain SQLite files, and names what is lost.

use std::path::{Path, PathBuf};

use clap::Args;
use dqlitepy_base::failure::Result;
use dqlitepy_base::report;
use serde::Deserialize;

use super::directory_report::parse;

#[derive(Args, Debug)]
pub(crate) struct Extract {
    /// The data directory; its node must be stopped
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// A new or empty folder for the files
    #[arg(value_name = "FOLDER")]
    target: PathBuf,
    /// Write JSON
    #[arg(long)]
    json: bool,
}

#[derive(Deserialize)]
struct Extraction {
    complete: bool,
    index: u64,
    members: u64,
    databases: Vec<Database>,
    problems: Vec<String>,
}

#[derive(Deserialize)]
struct Database {
    name: String,
    file: String,
    pages: u64,
    lost_pages: Vec<(u64, u64)>,
}

/// The exit code is 1 if something is lost.
pub(crate) fn extract(options: &Extract) -> Result<i32> {
    let json = dqlitepy::extract_directory(&options.directory, &options.target)?;
    let extraction: Extraction = parse(&json)?;
    match options.json {
        true => report::json(&json)?,
        false => report::text(&dqlitepy_base::output::for_terminal(&describe(
            &extraction,
            &options.target,
        )))?,
    }
    Ok(i32::from(!extraction.complete))
}

fn describe(extraction: &Extraction, target: &Path) -> String {
    let mut lines = Vec::new();
    for database in &extraction.databases {
        let (path, size) = (target.join(&database.file), report::size(database.pages * 4096));
        lines.push(format!("{}: wrote {} ({size})", database.name, path.display()));
        let name = |(first, last): &(u64, u64)| match first == last {
            true => first.to_string(),
            false => format!("{first} to {last}"),
        };
        let lost: Vec<_> = database.lost_pages.iter().map(name).collect();
        if !lost.is_empty() {
            lines.push(format!(
                "  Lost, of {} pages: page {}.",
                database.pages,
                lost.join(", ")
            ));
            lines.push("  What to do: sqlite3's .recover copies the remaining rows from this file.".to_owned());
        }
    }
    lines.extend(extraction.problems.iter().map(|problem| format!("Damage: {problem}.")));
    lines.push(match extraction.databases.is_empty() {
        true => "No database was found.".to_owned(),
        false => format!("The files hold the writes up to log entry {}.", extraction.index),
    });
    if extraction.members > 1 {
        lines.push(
            "Another member may have newer writes; dqlitepy doctor shows the last entry of each directory.".to_owned(),
        );
    }
    lines.join("\n") + "\n"
}
