//! Checks which crate may depend on which, that the pure crates do no I/O, and that no crate includes another one's source.

use std::fs;
use std::path::Path;

use crate::{crate_sources, is_test, sources_in, without_tests};

/// The folder of each crate, with the last part of the folders of the crates that it may depend on.
const MAY_DEPEND_ON: &[(&str, &[&str])] = &[
    (
        ".",
        &[
            "bridge",
            "c-library",
            "client",
            "os",
            "session-rules",
            "core",
            "common",
            "features",
            "sqlite-amalgamation",
            "parking-table",
        ],
    ),
    ("bindings/python/native", &[]),
    ("bindings/rust", &[]),
    (
        "program/backup",
        &["rust", "base", "common", "connect", "files", "folder", "rows"],
    ),
    ("crates/bridge", &["c-library", "os", "core"]),
    ("crates/session-rules", &["os", "core"]),
    ("crates/client", &["session-rules", "os", "core", "common", "trust"]),
    ("crates/os", &["c-library", "core", "common"]),
    ("crates/c-library", &[]),
    ("crates/certificates", &[]),
    ("crates/common", &[]),
    ("crates/core", &["random"]),
    ("crates/features", &[]),
    ("crates/random", &[]),
    ("crates/trust", &[]),
    ("program/files", &["rust", "c-library", "base", "common", "folder"]),
    (
        "program/folder",
        &["rust", "base", "c-library", "common", "run-protocol"],
    ),
    ("tools/headers", &[]),
    ("program/instance", &["common"]),
    (
        "program/run/mount",
        &["rust", "c-library", "common", "files", "folder", "view"],
    ),
    ("program/rows", &["common"]),
    ("program/run-protocol", &["c-library"]),
    ("program/run/view", &[]),
    ("program/run/preload", &["run-protocol"]),
    ("program/base", &["rust", "common", "rows"]),
    ("program/connect", &["rust", "base", "common", "folder"]),
    (
        "program/cluster",
        &["rust", "base", "connect", "files", "folder", "instance"],
    ),
    (
        "program/serve",
        &[
            "rust", "backup", "base", "cluster", "common", "connect", "files", "folder", "hrana",
        ],
    ),
    (
        "program/hrana",
        &[
            "rust",
            "base",
            "cluster",
            "common",
            "connect",
            "hrana-requests",
            "trust",
        ],
    ),
    ("program/hrana-requests", &[]),
    (
        "program/changes",
        &["rust", "backup", "base", "common", "connect", "files", "folder", "rows"],
    ),
    ("program/repl", &["rust", "base", "common", "connect", "folder"]),
    (
        "program/run/supervisor",
        &[
            "rust",
            "base",
            "c-library",
            "cluster",
            "common",
            "connect",
            "files",
            "folder",
            "instance",
            "mount",
            "serve",
        ],
    ),
    (
        "program/cli",
        &[
            "rust",
            "backup",
            "base",
            "changes",
            "cluster",
            "common",
            "connect",
            "features",
            "files",
            "folder",
            "hrana",
            "mount",
            "repl",
            "serve",
            "supervisor",
        ],
    ),
    ("tests/simulation", &["bridge", "core", "instance", "session-rules"]),
];

fn code_in(folder: &str) -> impl Iterator<Item = (String, String)> {
    let sources = sources_in(folder).into_iter().filter(|(name, _)| !is_test(name));
    sources.map(|(name, text)| (name, without_tests(&text)))
}

#[test]
fn crates_depend_only_on_the_crates_below_them() {
    for source in crate_sources() {
        let is_listed = MAY_DEPEND_ON
            .iter()
            .any(|(folder, _)| source == format!("{folder}/src"));
        assert!(is_listed, "{source} is not in MAY_DEPEND_ON");
    }
    for (folder, allowed) in MAY_DEPEND_ON {
        let manifest = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder).join("Cargo.toml");
        for section in fs::read_to_string(manifest).unwrap().split("\n[") {
            for rest in section.split(" path = \"").skip(1) {
                let used = rest.split('"').next().unwrap().rsplit('/').next().unwrap();
                let is_for_tests =
                    ["random", "certificates"].contains(&used) && section.starts_with("dev-dependencies]");
                assert!(is_for_tests || allowed.contains(&used), "{folder} depends on {used}");
            }
        }
    }
}

#[test]
fn only_the_command_line_depends_on_the_crates_of_run() {
    let is_of_run = |folder: &str| folder.starts_with("program/run/");
    for (folder, allowed) in MAY_DEPEND_ON {
        let uses_run = allowed.iter().any(|used| {
            let place = format!("program/run/{used}");
            MAY_DEPEND_ON.iter().any(|(other, _)| *other == place)
        });
        assert!(!uses_run || is_of_run(folder) || *folder == "program/cli", "{folder}");
    }
}

#[test]
fn the_pure_crates_do_no_io() {
    for folder in [
        "crates/core/src",
        "crates/session-rules/src",
        "program/instance/src",
        "program/rows/src",
        "program/run/view/src",
    ] {
        for (name, code) in code_in(folder) {
            for word in ["fs::", "net::", "env::", "process::Command", "_sys::"] {
                assert!(!code.contains(word), "{folder}/{name} uses {word}");
            }
        }
    }
}

#[test]
fn only_commands_parse_arguments_and_write_to_stdout() {
    let commands = [
        "changes",
        "cluster",
        "connect",
        "hrana",
        "repl",
        "serve",
        "supervisor",
        "headers",
    ];
    let has_commands = |folder: &str| folder.split('/').any(|part| commands.contains(&part));
    for folder in crate_sources().iter().filter(|it| !has_commands(it)) {
        for (name, code) in code_in(folder) {
            assert!(
                !code.contains("clap::") && !code.contains(" println!"),
                "{folder}/{name}"
            );
        }
    }
}

#[test]
fn no_crate_includes_a_source_by_its_path() {
    let others = [
        "src",
        "program/cli/src",
        "program/run/preload/src",
        "bindings/rust/src",
        "fuzz/fuzz_targets",
        "tests/simulation",
    ];
    for folder in crate_sources().iter().map(String::as_str).chain(others) {
        for (name, code) in code_in(folder) {
            assert!(
                !code.contains("#[path") && !code.contains("include!(\""),
                "{folder}/{name}"
            );
        }
    }
}

#[test]
fn the_program_does_not_search_messages() {
    let folders = crate_sources().into_iter().filter(|it| it.starts_with("program/"));
    for folder in folders.chain(["program/cli/src".to_owned()]) {
        for (name, code) in code_in(&folder) {
            let code: String = code.split_whitespace().collect();
            for text in ["message", "error.to_string()", "failure.to_string()"] {
                for search in [".contains(", ".starts_with(", ".ends_with(", "==\""] {
                    assert!(
                        !code.contains(&format!("{text}{search}")),
                        "{folder}/{name}: give it a `Cause`"
                    );
                }
            }
        }
    }
}

/// A search in that text would also find a name in a help text, in another metric, or as a part of a longer name.
#[test]
fn the_program_asks_for_the_text_of_metrics_only_to_serve_it() {
    for folder in crate_sources().iter().filter(|it| it.starts_with("program/")) {
        for (name, code) in code_in(folder) {
            let serves = folder == "program/serve/src" && name == "service.rs";
            assert!(
                serves || !code.contains("MetricsFormat::Prometheus"),
                "{folder}/{name}: read the JSON"
            );
        }
    }
}
