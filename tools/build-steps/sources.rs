//! Fetches the C sources that a build script needs, so that a plain `cargo build` works in a fresh clone.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs, io};

/// Runs `script`, which verifies what it puts into `tree`, unless that is current.
pub(crate) fn fetch(script: &Path, tree: &Path) -> io::Result<()> {
    if Command::new(script)
        .arg("--check")
        .stderr(Stdio::null())
        .status()?
        .success()
    {
        return Ok(());
    }
    let mut command = Command::new(script);
    if is_offline() {
        command.env("CARGO_NET_OFFLINE", "true");
    }
    if !command.status()?.success() {
        return Err(io::Error::other(format!(
            "{} failed; the reason is above",
            script.display()
        )));
    }
    // Cargo would take files that are newer than the start of this script for changed, and compile them again next time.
    let start = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default()).with_file_name("invoked.timestamp");
    if start.exists() {
        let mut find = Command::new("find");
        find.arg(tree).arg("-newer").arg(&start);
        find.args(["-exec", "touch", "-h", "-r"])
            .arg(&start)
            .args(["{}", "+"])
            .status()?;
    }
    Ok(())
}

/// Returns whether cargo was told to stay offline. It passes neither its options nor its configuration to build scripts.
fn is_offline() -> bool {
    let read = |path: PathBuf| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).replace(' ', "");
    let cargo = PathBuf::from(format!("/proc/{}", std::os::unix::process::parent_id()));
    let is_option = |word: &str| matches!(word, "--offline" | "--frozen") || word.ends_with("net.offline=true");
    if read(cargo.join("cmdline")).split('\0').any(is_option) {
        return true;
    }
    if let Ok(value) = env::var("CARGO_NET_OFFLINE") {
        return value == "true";
    }
    let folder = fs::read_link(cargo.join("cwd")).unwrap_or_default();
    let setting = |line: &str| {
        Some(
            line.trim_start_matches("net.")
                .strip_prefix("offline=")?
                .starts_with("true"),
        )
    };
    folder
        .ancestors()
        .map(|folder| folder.join(".cargo"))
        .chain(env::var_os("CARGO_HOME").map(PathBuf::from))
        .flat_map(|folder| [folder.join("config"), folder.join("config.toml")])
        .find_map(|file| read(file).lines().find_map(setting))
        .unwrap_or(false)
}
