//! Finds which source files import which, and cycles among them. It reads paths as text, and relies on rustfmt's layout.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A path from the root of the crate: `["db", "sql"]`.
type ItemPath = Vec<String>;

/// Each file's name with the names of the files that it imports.
pub(crate) type Imports = BTreeMap<String, BTreeSet<String>>;

struct Module {
    file: String,
    /// The names that the file takes from other crates of the workspace.
    foreign: Vec<String>,
    /// Every path that the file mentions.
    paths: Vec<ItemPath>,
    /// The names that `use` binds, with what they stand for.
    bound: BTreeMap<String, ItemPath>,
}

/// Takes file names relative to the crate's `src`, with their code. An import through a re-export counts for the defining file.
pub(crate) fn imports(sources: &[(String, String)]) -> Imports {
    let modules: BTreeMap<ItemPath, Module> = sources.iter().map(|(file, code)| parse(file, code)).collect();
    let imported = |module: &Module| {
        let files = module.paths.iter().filter_map(|path| defining_file(&modules, path));
        files.filter(|file| *file != module.file).collect()
    };
    let all = modules.values();
    all.map(|module| (module.file.clone(), imported(module))).collect()
}

/// Returns the shortest cycle through each file that is on one, leaving out files that an earlier cycle shows.
pub(crate) fn cycles(imports: &Imports) -> Vec<String> {
    let (mut shown, mut found) = (BTreeSet::new(), Vec::new());
    for file in imports.keys() {
        if let Some(cycle) = shortest_cycle(imports, file).filter(|_| !shown.contains(file.as_str())) {
            found.push(cycle.join(" -> "));
            shown.extend(cycle);
        }
    }
    found
}

fn shortest_cycle<'a>(imports: &'a Imports, start: &'a str) -> Option<Vec<&'a str>> {
    let (mut seen, mut chains) = (BTreeSet::new(), VecDeque::from([vec![start]]));
    while let Some(chain) = chains.pop_front() {
        for next in imports.get(*chain.last()?).into_iter().flatten() {
            let longer = [chain.as_slice(), &[next.as_str()]].concat();
            if next == start {
                return Some(longer);
            }
            if seen.insert(next) {
                chains.push_back(longer);
            }
        }
    }
    None
}

fn defining_file(modules: &BTreeMap<ItemPath, Module>, path: &[String]) -> Option<String> {
    let depth = (0..=path.len()).rfind(|depth| modules.contains_key(&path[..*depth]))?;
    let module = &modules[&path[..depth]];
    // An item of another crate imports nothing of this one.
    if path.get(depth).is_some_and(|name| module.foreign.contains(name)) {
        return None;
    }
    match path.get(depth).and_then(|name| module.bound.get(name)) {
        Some(target) if target != &path[..=depth] => defining_file(modules, &[target, &path[depth + 1..]].concat()),
        _ => Some(module.file.clone()),
    }
}

fn parse(file: &str, code: &str) -> (ItemPath, Module) {
    let names = file.trim_end_matches(".rs").split('/').map(str::to_owned);
    let mut own: ItemPath = names.collect();
    if own.ends_with(&["mod".to_owned()]) || ["main.rs", "lib.rs"].contains(&file) {
        own.pop();
    }
    let tokens = tokens(code);
    let declarations = tokens.windows(3).filter(|three| three[0] == "mod" && three[2] == ";");
    let children: Vec<&str> = declarations.map(|three| three[1]).collect();
    let uses = (1..tokens.len()).filter(|at| tokens[at - 1] == "use" && tokens[*at].starts_with("dqlitepy_"));
    let foreign = uses.flat_map(|at| tokens[at..].iter().take_while(|token| **token != ";"));
    let mut module = Module {
        file: file.to_owned(),
        foreign: foreign.map(|name| (*name).to_owned()).collect(),
        paths: Vec::new(),
        bound: BTreeMap::new(),
    };
    let mut at = 1;
    while at + 1 < tokens.len() {
        let (before, first) = (tokens[at - 1], tokens[at]);
        let is_local = ["crate", "super", "self"].contains(&first) || children.contains(&first);
        if !is_local || before == "::" || tokens[at + 1] != "::" {
            at += 1;
            continue;
        }
        for path in tree(&tokens, &mut at, own.clone()) {
            if let Some(name) = path.last().filter(|_| before == "use") {
                module.bound.insert(name.clone(), path.clone());
            }
            module.paths.push(path);
        }
    }
    (own, module)
}

/// Reads a path, or a tree of them such as `a::{b, c::d}`, and moves `at` behind it.
fn tree(tokens: &[&str], at: &mut usize, mut path: ItemPath) -> Vec<ItemPath> {
    loop {
        match tokens[*at] {
            "{" => {
                let mut paths = Vec::new();
                while tokens[*at] != "}" {
                    *at += 1;
                    if tokens[*at] != "}" {
                        paths.extend(tree(tokens, at, path.clone()));
                    }
                }
                *at += 1;
                return paths;
            }
            "crate" => path.clear(),
            "super" => drop(path.pop()),
            "self" => {}
            name => path.push(name.to_owned()),
        }
        *at += 1;
        if tokens[*at] != "::" {
            return vec![path];
        }
        *at += 1;
    }
}

/// Splits code into words, `::` and single characters, between two semicolons that spare the callers a check of bounds.
fn tokens(code: &str) -> Vec<&str> {
    let (mut tokens, mut rest) = (vec![";"], code.trim_start());
    while let Some(first) = rest.chars().next() {
        let length = match rest.find(|c: char| !c.is_alphanumeric() && c != '_') {
            Some(0) if rest.starts_with("::") => 2,
            Some(0) => first.len_utf8(),
            word => word.unwrap_or(rest.len()),
        };
        tokens.push(&rest[..length]);
        rest = rest[length..].trim_start();
    }
    tokens.push(";");
    tokens
}

#[test]
fn a_cycle_is_found_through_trees_reexports_and_inline_paths() {
    let cycles_with = |last: &str| {
        let sources = [
            (
                "main.rs",
                "mod a; mod b; use dqlitepy_x::shared; fn main() { a::run() }",
            ),
            ("a.rs", "use crate::b::{self, Thing as Other};"),
            ("b/mod.rs", "mod c; mod d; pub(crate) use c::Thing;"),
            ("b/c.rs", "use super::d::{x, y,};"),
            ("b/d.rs", last),
        ];
        cycles(&imports(
            &sources.map(|(file, code)| (file.to_owned(), code.to_owned())),
        ))
    };
    assert!(cycles_with("use std::a::run; use crate::shared::Key;").is_empty());
    assert_eq!(cycles_with("use super::Thing;"), ["b/c.rs -> b/d.rs -> b/c.rs"]);
    assert_eq!(
        cycles_with("fn x() { crate::a::run() }")[0],
        "a.rs -> b/c.rs -> b/d.rs -> a.rs"
    );
}
