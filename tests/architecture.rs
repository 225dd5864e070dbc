//! Checks the rules of docs/internals/architecture.md: which module of the library and of the program may use which, that no files
//! import each other in a cycle, where `unsafe` is allowed, and that every exported function has a guard.
#![allow(clippy::unwrap_used)]

// Links the crate, whose link arguments (--wrap) reach every test.
use dqlitepy as _;

#[path = "architecture/crates.rs"]
mod crates;
#[path = "architecture/imports.rs"]
mod imports;
#[path = "architecture/panics.rs"]
mod panics;

use std::fs;
use std::path::{Path, PathBuf};

/// Each module with the modules that it may use, besides `LEAVES`.
const MAY_USE: &[(&str, &[&str])] = &[
    (
        "ffi",
        &[
            "monitoring",
            "handle",
            "queue",
            "node",
            "client",
            "db",
            "engine",
            "net",
            "pages",
            "render",
            "tls",
            "extension",
            "open",
            "settings",
        ],
    ),
    ("settings", &["node", "client", "db", "engine", "net", "pages", "tls"]),
    ("open", &["settings", "node", "db"]),
    (
        "extension",
        &[
            "settings",
            "monitoring",
            "node",
            "client",
            "db",
            "engine",
            "net",
            "pages",
            "page_cache",
            "tls",
            "wire",
        ],
    ),
    ("handle", &["queue", "node", "client", "db", "extension"]),
    ("queue", &["open", "node", "client", "db", "net", "statements"]),
    (
        "node",
        &[
            "belonging",
            "monitoring",
            "consensus",
            "db",
            "client",
            "listener",
            "render",
            "engine",
            "net",
            "wire",
            "tls",
            "store",
            "pages",
            "raft_log",
        ],
    ),
    (
        "db",
        &[
            "monitoring",
            "client",
            "render",
            "wire",
            "net",
            "engine",
            "pages",
            "receipts",
            "freshness",
            "statements",
            "page_cache",
            "tls",
        ],
    ),
    ("client", &["wire", "net", "tls", "pages", "freshness"]),
    ("freshness", &["wire", "variation"]),
    ("listener", &["engine", "wire", "net", "tls"]),
    ("render", &["wire"]),
    (
        "engine",
        &[
            "monitoring",
            "consensus",
            "tls",
            "pages",
            "receipts",
            "statements",
            "store",
            "raft_log",
        ],
    ),
    ("monitoring", &["wire"]),
    ("statements", &[]),
    ("raft_log", &["consensus", "pages", "store", "variation", "wire"]),
    ("store", &["pages", "frames", "variation"]),
    ("page_cache", &["pages", "wire", "variation"]),
    ("commit", &["pages", "store", "variation"]),
    ("pages", &["variation"]),
    ("upkeep", &["variation"]),
    ("consensus", &["variation"]),
    ("net", &["tls"]),
    ("tls", &[]),
    ("wire", &["pages", "receipts", "variation"]),
    ("belonging", &[]),
    ("receipts", &[]),
    ("metrics", &[]),
    ("memory", &[]),
];
/// The parts of the large modules, from the bottom up. A part may use those before it.
const PARTS: &[(&str, &[&str])] = &[
    ("client", &["connection", "replica", "leader", "membership"]),
    (
        "db",
        &[
            "name",
            "sql",
            "shared_state",
            "session",
            "lease",
            "handles",
            "repeat",
            "reindex",
            "backup",
            "polled_interrupts",
            "transport",
            "group_commit",
            "outdated_indexes",
        ],
    ),
    (
        "node",
        &[
            "config",
            "settings",
            "directory",
            "survey",
            "start",
            "instance",
            "membership",
            "replica",
            "launch",
            "handle",
        ],
    ),
];

/// The layers inside crates of the program, from the bottom up. A module may use those before it.
const PROGRAM_LAYERS: &[(&str, &[&str])] = &[
    (
        "program/base/src",
        &[
            "durations",
            "timestamps",
            "failure",
            "output",
            "terminal",
            "report",
            "lib",
        ],
    ),
    (
        "program/cli/src",
        &["config", "variables", "setup", "commands", "cli", "main"],
    ),
    (
        "program/files/src",
        &[
            "file",
            "stored",
            "ordering",
            "local",
            "fate",
            "publish",
            "follow",
            "first_start",
            "service",
            "lib",
        ],
    ),
];

/// The modules of crates/os, and the two that it uses itself.
const LEAVES: &[&str] = &["error", "fork", "limits", "log", "memory", "metrics", "secret", "sys"];

/// Modules and files that may hold `unsafe`.
const UNSAFE: &[&str] = &["ffi/", "engine/", "sys.rs", "fork.rs", "frames.rs", "variation.rs"];

/// Returns the sources of the library and of the crates whose modules it names as its own.
fn sources() -> Vec<(String, String)> {
    ["src", "crates/client/src", "crates/core/src", "crates/os/src"]
        .map(sources_in)
        .concat()
}

/// Returns the source folder of each crate of both wings, except for the command line and the preloaded library.
fn crate_sources() -> Vec<String> {
    let top = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut found = Vec::new();
    for parent in ["crates", "program", "program/run", "tools"] {
        let entries = fs::read_dir(top.join(parent)).unwrap();
        found.extend(entries.map(|it| format!("{parent}/{}/src", it.unwrap().file_name().display())));
    }
    found.retain(|it| top.join(it).is_dir() && !it.contains("/cli/") && !it.contains("/preload/"));
    found
}

/// Returns the names, relative to `folder`, and the texts of the Rust files in it.
fn sources_in(folder: &str) -> Vec<(String, String)> {
    fn walk(dir: &Path, found: &mut Vec<PathBuf>) {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                walk(&path, found);
            } else if path.extension().is_some_and(|ending| ending == "rs") {
                found.push(path);
            }
        }
    }
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    let mut files = Vec::new();
    walk(&src, &mut files);
    files
        .iter()
        .map(|path| {
            let name = path.strip_prefix(&src).unwrap().to_string_lossy().into_owned();
            (name, fs::read_to_string(path).unwrap())
        })
        .collect()
}

/// Returns the code without comments and without the items that only tests and the simulator compile, which may use anything.
fn without_tests(text: &str) -> String {
    let mut code = String::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let attributes = [
            "#[cfg(test)]",
            "#[cfg(feature = \"simulated\")]",
            "#[cfg(feature = \"planted\")]",
        ];
        if let Some(indent) = attributes.iter().find_map(|attribute| line.strip_suffix(attribute)) {
            // rustfmt ends an item at the indentation at which it began.
            let ends_item = |line: &str| {
                let rest = line.strip_prefix(indent).unwrap_or(" ");
                !rest.starts_with([' ', '/', '#']) && rest.ends_with([';', '}', ','])
            };
            lines.find(|line| ends_item(line));
        } else if !line.trim_start().starts_with("//") {
            code.extend([line, "\n"]);
        }
    }
    code
}

#[test]
fn code_after_a_test_item_is_checked() {
    let text = "#[cfg(test)]\nmod a;\nuse b;\n#[cfg(test)]\nmod c {\n    use d;\n}\nuse e;\n";
    assert_eq!(without_tests(text), "use b;\nuse e;\n");
}

/// Returns the first name after each occurrence of `prefix`.
fn names_after<'a>(code: &'a str, prefix: &'a str) -> impl Iterator<Item = &'a str> {
    let name = |rest: &'a str| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap();
    code.split(prefix).skip(1).map(name)
}

#[test]
fn parts_use_only_the_parts_below_them() {
    for (name, text) in sources().into_iter().filter(|(name, _)| !is_test(name)) {
        let path: Vec<&str> = name.trim_end_matches(".rs").split('/').collect();
        let Some((module, parts)) = PARTS.iter().find(|(module, _)| *module == path[0]) else {
            continue;
        };
        if path[1] == "mod" {
            continue;
        }
        let level = parts.iter().position(|part| *part == path[1]);
        let allowed = &parts[..=level.unwrap_or_else(|| panic!("src/{name} is not in PARTS"))];
        let code = without_tests(&text);
        for used in names_after(&code, &format!("crate::{module}::")) {
            assert!(allowed.contains(&used), "src/{name} uses crate::{module}::{used}");
        }
        let depth = path.len() - 1 - usize::from(path.ends_with(&["mod"]));
        assert!(
            !code.contains(&"super::".repeat(depth)),
            "src/{name} leaves its part by super"
        );
    }
}

fn imports_in(folder: &str) -> imports::Imports {
    let sources = sources_in(folder).into_iter().filter(|(name, _)| !is_test(name));
    let code: Vec<_> = sources.map(|(name, text)| (name, without_tests(&text))).collect();
    imports::imports(&code)
}

#[test]
fn the_program_uses_only_the_layers_below() {
    let module = |file: &str| file.split(['/', '.']).next().unwrap().to_owned();
    for (folder, layers) in PROGRAM_LAYERS {
        let layer = |file: &str| {
            let found = layers.iter().position(|layer| *layer == module(file));
            found.unwrap_or_else(|| panic!("{folder}/{file} is not in PROGRAM_LAYERS"))
        };
        for (file, imported) in imports_in(folder) {
            let own = layer(&file);
            for used in imported.iter().filter(|used| module(used) != module(&file)) {
                assert!(layer(used) < own, "{folder}/{file} uses {used}");
            }
        }
    }
}

#[test]
fn the_programs_files_import_no_cycle() {
    let cycles = imports::cycles(&imports_in("program/cli/src"));
    assert!(cycles.is_empty(), "{cycles:#?}");
}

/// In the library a file may use the items of the modules that contain it, which often define the type that their files implement.
#[test]
fn the_librarys_files_import_no_cycle() {
    for folder in crate_sources().iter().chain([&"src".to_owned()]) {
        let mut imports = imports_in(folder);
        for (file, imported) in &mut imports {
            let folder_of = |used: &str| format!("{}/", used.trim_end_matches(".rs").trim_end_matches("/mod"));
            imported.retain(|used| used != "main.rs" && !file.starts_with(&folder_of(used)));
        }
        let cycles = imports::cycles(&imports);
        assert!(cycles.is_empty(), "{cycles:#?}");
    }
}

/// A tag such as `[protocol 11.3]` names a heading, or a numbered item below one.
#[test]
fn comments_cite_only_existing_sections_of_the_protocol() {
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/internals/protocol.md")).unwrap();
    let (mut known, mut section) = (Vec::new(), "");
    for (start, rest) in page.lines().filter_map(|line| line.split_once(' ')) {
        if start.starts_with("##") {
            section = rest.split(' ').next().unwrap().trim_end_matches('.');
            known.push(section.to_owned());
        } else if let Some(item) = start.strip_suffix('.') {
            known.push(format!("{section}.{item}"));
        }
    }
    for (name, text) in sources() {
        for tag in text.split("[protocol ").skip(1) {
            let number = tag.split(']').next().unwrap().to_owned();
            assert!(known.contains(&number), "src/{name} cites section {number}");
        }
    }
}

#[test]
fn every_module_begins_with_its_description() {
    for folder in crate_sources()
        .iter()
        .map(String::as_str)
        .chain(["src", "program/cli/src"])
    {
        for (name, text) in sources_in(folder) {
            assert!(text.starts_with("//! "), "{folder}/{name}");
        }
    }
}

fn is_test(name: &str) -> bool {
    name.ends_with("tests.rs")
        || name.starts_with("tests/")
        || name.contains("/tests/")
        || name.ends_with("/fuzz.rs")
        || name.starts_with("fuzzing/")
        || [
            "wire/vectors.rs",
            "wire/refusals.rs",
            "wire/properties.rs",
            "db/sql/properties.rs",
            "client/fake.rs",
            "machine/model.rs",
            "model.rs",
        ]
        .contains(&name)
}

#[test]
fn modules_use_only_the_modules_below_them() {
    for (name, text) in sources() {
        let Some((module, _)) = name.split_once('/') else {
            continue;
        };
        if is_test(&name) {
            continue;
        }
        let (_, allowed) = MAY_USE
            .iter()
            .find(|(known, _)| *known == module)
            .unwrap_or_else(|| panic!("{name}: the module {module} is not in MAY_USE"));
        for piece in without_tests(&text).split("crate::").skip(1) {
            let used: String = piece.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
            let is_leaf = LEAVES.contains(&used.as_str());
            let fine = used == module || is_leaf || allowed.contains(&used.as_str());
            assert!(fine || used.is_empty(), "src/{name} uses crate::{used}");
        }
    }
}

#[test]
fn unsafe_stays_in_its_modules() {
    for (name, text) in sources() {
        let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        let uses = code.filter(|line| line.contains("unsafe")).count();
        assert!(
            uses == 0 || UNSAFE.iter().any(|place| name.starts_with(place)),
            "src/{name} holds unsafe"
        );
    }
}

#[test]
fn every_export_stands_behind_the_guard() {
    // They touch nothing that can fail.
    let harmless = [
        "dqlitepy_last_error",
        "dqlitepy_free",
        "dqlitepy_version_number",
        "dqlitepy_version_string",
        "dqlitepy_last_error_code",
        "dqlitepy_last_sqlite_code",
    ];
    let mut exports = 0;
    // Only the glue calls the functions of `engine`. tests-c/elf.sh checks that they are not exported.
    for (name, text) in sources().into_iter().filter(|(name, _)| !name.starts_with("engine/")) {
        for item in text.split("#[unsafe(no_mangle)]").skip(1) {
            exports += 1;
            let function: String = item
                .split("fn ")
                .nth(1)
                .unwrap()
                .chars()
                .take_while(|c| *c != '(')
                .collect();
            let body = item.split_once("{\n").unwrap().1.split("\n}\n").next().unwrap();
            let first = body
                .lines()
                .map(str::trim)
                .find(|line| !line.starts_with("//"))
                .unwrap();
            let guarded = [
                "guard(",
                "guard_always(",
                "guard_on(",
                "guard_always_on(",
                "guard_code(",
                "guard_code_on(",
                "guard_release(",
                "guard_value(",
                "configure(",
            ]
            .iter()
            .any(|guard| first.starts_with(guard));
            assert!(
                guarded || harmless.contains(&function.as_str()),
                "src/{name}: {function} begins with {first}"
            );
        }
    }
    assert!(exports >= 25);
}

/// Cargo builds the fuzz targets by a lock of their own, and refuses to if it names other packages than Cargo.toml.
#[test]
fn the_fuzz_targets_lock_is_that_of_the_library() {
    let top = Path::new(env!("CARGO_MANIFEST_DIR"));
    let manifest = fs::read_to_string(top.join("Cargo.toml")).unwrap();
    let lock = fs::read_to_string(top.join("fuzz/Cargo.lock")).unwrap();
    let section = |head: &str| {
        let (_, rest) = manifest.split_once(&format!("\n[{head}]\n")).unwrap();
        let lines = rest.split("\n[").next().unwrap().lines();
        lines
            .filter_map(|line| Some(line.split_once('=')?.0.trim().to_owned()))
            .collect::<Vec<_>>()
    };
    let mut wanted = [section("dependencies"), section("build-dependencies")].concat();
    wanted.sort();
    let (_, block) = lock.split_once("name = \"libdqlitepy\"\n").unwrap();
    let block = block.split("\n]").next().unwrap();
    let named: Vec<&str> = block
        .lines()
        .filter_map(|line| line.trim().strip_prefix('"')?.strip_suffix("\","))
        .collect();
    assert_eq!(
        named, wanted,
        "make it anew: cargo metadata --manifest-path fuzz/Cargo.toml"
    );
}
