//! Checks that the Rust functions which the engine, its glue and its SQLite call stop panics (crates/bridge/src/boundary.rs).

use crate::{is_test, sources, sources_in, without_tests};

const GUARDS: [&str; 5] = ["catch_unwind", "caught", "or_default", "or_fail_node", "reported"];

/// Each fork.rs has handlers of the C library, which use only atomics and system calls. wrong.rs is for tests of the sanitizers.
const EXEMPT: [&str; 3] = ["fork.rs", "engine/fork.rs", "engine/wrong.rs"];

struct Function<'a> {
    name: &'a str,
    is_extern: bool,
    body: &'a str,
}

/// Finds the functions of formatted code. rustfmt ends each at the indentation at which it began.
fn functions(code: &str) -> Vec<Function<'_>> {
    let function = |(at, _): (usize, &str)| {
        let before = code[..at].rsplit('\n').next()?;
        let (head, rest) = code[at + "fn ".len()..].split_once('{')?;
        let indent = &before[..before.len() - before.trim_start().len()];
        let end = format!("\n{indent}}}");
        // A declaration has no body, and neither has an empty function.
        (!head.contains(";\n") && !rest.starts_with('}')).then(|| Function {
            name: head.split(['(', '<']).next().unwrap(),
            is_extern: before.contains("extern \"C\""),
            body: rest.split(&end).next().unwrap(),
        })
    };
    code.match_indices("fn ").filter_map(function).collect()
}

fn calls(body: &str, name: &str) -> bool {
    let is_part_of_other = |c: char| c.is_alphanumeric() || "_.".contains(c);
    body.match_indices(&format!("{name}("))
        .any(|(at, _)| !body[..at].ends_with(is_part_of_other))
}

/// Returns the `extern "C"` functions that call no guard, neither directly nor through other functions of the file.
fn unguarded(code: &str) -> Vec<&str> {
    let (mut guards, mut others) = (GUARDS.to_vec(), functions(code));
    while let Some(at) = (others.iter()).position(|it| guards.iter().any(|guard| calls(it.body, guard))) {
        let guarded = others.remove(at);
        guards.extend((!guarded.is_extern).then_some(guarded.name));
    }
    others.iter().filter(|it| it.is_extern).map(|it| it.name).collect()
}

#[test]
fn every_function_that_the_glue_calls_stops_panics() {
    let mut found = Vec::new();
    for (file, text) in [sources(), sources_in("crates/bridge/src")].concat() {
        // The exports in `ffi` have their own guard and their own test.
        if !file.starts_with("ffi/") && !is_test(&file) && !EXEMPT.contains(&file.as_str()) {
            let code = without_tests(&text);
            found.extend(unguarded(&code).iter().map(|name| format!("src/{file}: {name}")));
        }
    }
    assert!(
        found.is_empty(),
        "wrap these in a function of crates/bridge/src/boundary.rs: {found:#?}"
    );
}

#[test]
fn an_unguarded_function_is_found() {
    let code = "fn with() {\n    caught(a)\n}\nextern \"C\" fn good() {\n    with()\n}\n\
                unsafe extern \"C\" fn bad(\n    a: [u8; 1],\n) {\n    a.with()\n}\n";
    assert_eq!(unguarded(code), ["bad"]);
}
