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

/// The library's sources in the published crate, which has no repository around it (packaging/crate).
const SOURCE_ARCHIVE: &str = "library.tar.gz";

fn main() -> Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    // docs.rs links nothing, and has no network for the library's crates.
    println!("cargo::rerun-if-env-changed=DOCS_RS");
    if env::var_os("DOCS_RS").is_some() {
        return Ok(());
    }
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
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let copy = out.join("source");
    copy_sources(Path::new(&env::var("CARGO_MANIFEST_DIR")?), &copy)?;
    build(&copy, &out)?;
    fs::remove_dir_all(&copy)?;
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

/// Fills `copy` with the library's sources. The build writes beside them, and must not change cargo's downloads.
fn copy_sources(crate_folder: &Path, copy: &Path) -> Result<()> {
    if copy.exists() {
        fs::remove_dir_all(copy)?;
    }
    fs::create_dir_all(copy)?;
    let archive = crate_folder.join(SOURCE_ARCHIVE);
    if archive.is_file() {
        println!("cargo::rerun-if-changed={SOURCE_ARCHIVE}");
        let status = Command::new("tar")
            .args(["--no-same-owner", "--strip-components=1", "-xzf"])
            .arg(&archive)
            .current_dir(copy)
            .status()
            .map_err(|error| format!("tar does not run: {error}. What to do: install tar and gzip"))?;
        if !status.success() {
            return Err(format!("tar could not unpack {}; the reason is above", archive.display()).into());
        }
        return Ok(());
    }
    let top = crate_folder.join("../..").canonicalize()?;
    if !top.join("packaging/static-library").is_file() {
        return Err(
            "this package lacks the sources of libdqlitepy, and pkg-config does not find the library. \
                    What to do: install the library, or package the crate with packaging/crate"
                .into(),
        );
    }
    for source in ["Cargo.lock", "build.rs", "crates", "src", "tools/build-steps", "vendor"] {
        println!("cargo::rerun-if-changed={}", top.join(source).display());
    }
    copy_folder(&top, copy)
}

/// Builds `out`/libdqlitepy.a from the sources in `copy`.
fn build(copy: &Path, out: &Path) -> Result<()> {
    let mut command = Command::new("packaging/static-library");
    command
        .arg(env::var("TARGET")?)
        .arg(out.join("libdqlitepy.a"))
        .current_dir(copy);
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
