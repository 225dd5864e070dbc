//! Links libdqlitepy: the file in `DQLITEPY_STATIC_LIBRARY`, else the one that pkg-config finds, else one that it builds.
//!
//! The library cannot simply be a dependency. Its linker options redirect calls of the engine, and cargo does not pass such
//! options on to the programs of others. So it is built on its own and becomes a single object, in which they are applied.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Folders of results, which the copy does not need.
const LEFT_OUT: [&str; 3] = [".git", "build", "target"];

/// Names a finished libdqlitepy.a. Inside this repository .cargo/config.toml sets it.
const STATIC_LIBRARY: &str = "DQLITEPY_STATIC_LIBRARY";

/// Leaves fixes out of the library, for the tests of those fixes.
const WITHOUT: &str = "DQLITEPY_WITHOUT";

fn main() -> Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed={WITHOUT}");
    if env::var_os(WITHOUT).is_some_and(|fixes| !fixes.is_empty()) {
        return Err(format!("a program must have all fixes of the engine. What to do: unset {WITHOUT}").into());
    }
    println!("cargo::rerun-if-env-changed={STATIC_LIBRARY}");
    if let Some(archive) = env::var_os(STATIC_LIBRARY).filter(|path| !path.is_empty()) {
        return link_finished(Path::new(&archive));
    }
    if pkg_config::Config::new()
        .atleast_version(env!("CARGO_PKG_VERSION"))
        .probe("dqlitepy")
        .is_ok()
    {
        return Ok(());
    }
    let top = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?)
        .join("../..")
        .canonicalize()?;
    for source in ["Cargo.lock", "build.rs", "build-steps", "src", "vendor"] {
        println!("cargo::rerun-if-changed={}", top.join(source).display());
    }
    let out = PathBuf::from(env::var("OUT_DIR")?);
    build(&top, &out)?;
    link(&out, "static");
    Ok(())
}

fn link_finished(archive: &Path) -> Result<()> {
    println!("cargo::rerun-if-changed={}", archive.display());
    match archive.parent() {
        Some(folder) if archive.is_absolute() && archive.ends_with("libdqlitepy.a") && archive.is_file() => {
            // Without a copy of the archive inside the crate's own file.
            link(folder, "static:-bundle");
            Ok(())
        }
        _ => Err(format!(
            "{STATIC_LIBRARY} must be the absolute path of an existing libdqlitepy.a, and is {}. What to do: run make static",
            archive.display()
        )
        .into()),
    }
}

fn link(folder: &Path, kind: &str) {
    println!("cargo::rustc-link-search=native={}", folder.display());
    println!("cargo::rustc-link-lib={kind}=dqlitepy");
    for library in ["pthread", "dl", "m"] {
        println!("cargo::rustc-link-lib={library}");
    }
}

/// Builds libdqlitepy.a in a copy, because cargo's checkouts of git repositories are not to be changed.
fn build(top: &Path, out: &Path) -> Result<()> {
    let copy = out.join("source");
    if copy.exists() {
        fs::remove_dir_all(&copy)?;
    }
    copy_folder(top, &copy)?;

    let mut command = Command::new("packaging/static-library");
    command
        .arg(env::var("TARGET")?)
        .arg(out.join("libdqlitepy.a"))
        .current_dir(&copy);
    // Cargo's variables for this script do not apply to the build of the library.
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        let about_this = ["CARGO_CFG_", "CARGO_FEATURE_", "CARGO_MANIFEST_", "CARGO_PKG_", "DEP_"];
        if about_this.iter().any(|start| text.starts_with(start))
            || [
                "CARGO_ENCODED_RUSTFLAGS",
                "OUT_DIR",
                "TARGET",
                "HOST",
                "RUSTC",
                "RUSTC_WORKSPACE_WRAPPER",
            ]
            .contains(&&*text)
        {
            command.env_remove(&name);
        }
    }
    let status = command.status()?;
    if !status.success() {
        return Err(
            "libdqlitepy could not be built; the reason is above. It can also be installed first, and is found by \
                    pkg-config then: see docs/using/install.md"
                .into(),
        );
    }
    fs::remove_dir_all(&copy)?;
    Ok(())
}

fn copy_folder(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (name, kind) = (entry.file_name(), entry.file_type()?);
        if kind.is_dir() {
            if !LEFT_OUT.iter().any(|left_out| name == *left_out) {
                copy_folder(&entry.path(), &to.join(name))?;
            }
        } else if kind.is_file() {
            fs::copy(entry.path(), to.join(name))?;
        }
    }
    Ok(())
}
