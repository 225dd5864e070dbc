//! Lists the fuzz targets that fuzz/ runs.
//!
//! The shipped library does not contain them. The tests replay fuzz/corpus, so that a fixed bug cannot return.

mod address;
mod handshake;

type Target = fn(&[u8]);

/// Every fuzz target with its name. The target's binary and its folder in fuzz/corpus have the same name.
const TARGETS: &[(&str, Target)] = &[
    ("reply", crate::wire::fuzz::reply),
    ("rows", crate::wire::fuzz::rows),
    ("deltas", crate::wire::link::codec::fuzz::deltas),
    ("packed", crate::raft_log::packing::fuzz::packed),
    ("json", crate::render::fuzz::json),
    ("address", address::address),
    ("yaml", crate::node::fuzz::yaml),
    ("sql", crate::db::fuzz::sql),
    ("request", crate::db::fuzz::request),
    ("door", crate::listener::fuzz::door),
    ("handshake", handshake::handshake),
    ("port", crate::node::fuzz::port),
    ("statement", crate::node::fuzz::statement),
    ("link", crate::node::fuzz::link),
];

/// Runs the fuzz target `name` on `data`.
pub fn run(name: &str, data: &[u8]) {
    for (target, run) in TARGETS {
        if *target == name {
            run(data);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;
    use std::time::{Duration, Instant};

    use super::TARGETS;

    /// Reads a target's corpus, sorted by file name so that runs are repeatable.
    fn corpus(name: &str) -> Vec<Vec<u8>> {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(name);
        let mut paths: Vec<_> = fs::read_dir(&dir)
            .unwrap_or_else(|error| panic!("{}: {error}", dir.display()))
            .map(|entry| entry.unwrap().path())
            .collect();
        paths.sort();
        paths.iter().map(|path| fs::read(path).unwrap()).collect()
    }

    #[test]
    fn the_corpus_still_holds() {
        for (name, target) in TARGETS {
            let inputs = corpus(name);
            assert!(!inputs.is_empty(), "fuzz/corpus/{name} is empty");
            let began = Instant::now();
            for input in &inputs {
                target(input);
            }
            let taken = began.elapsed();
            assert!(
                taken < Duration::from_secs(60),
                "{name}: {} inputs took {taken:?}",
                inputs.len()
            );
        }
        crate::node::fuzz::close();
    }

    #[test]
    fn every_target_has_a_binary() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/fuzz_targets");
        let binaries = fs::read_dir(dir).unwrap().count();
        // The targets `btree` and `hrana` belong to the program.
        assert_eq!(binaries, TARGETS.len() + 2);
    }
}
