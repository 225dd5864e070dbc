//! Runs the machine on three simulated hosts, and compares every answer with one plain folder.
//!
//! Hosts learn of changes late, are overtaken between observing and committing, crash before any step, and see calls fail.

use std::collections::BTreeMap;

use dqlitepy_random::{Random, chosen_seeds};

use super::*;

const PATHS: [&str; 3] = ["a", "b", "c"];

/// Each content is a number that is used once, or 0 for a new database.
type Contents = BTreeMap<String, u64>;

#[derive(Clone, Debug, Default)]
struct Database {
    path: Option<String>,
    content: u64,
    is_used: bool,
    /// The host and the content of its source.
    source: Option<(usize, u64)>,
}

#[derive(Clone, Debug)]
enum Local {
    Placeholder { path: String, database: usize },
    Sqlite(u64),
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    Write(&'static str, u64),
    Remove(&'static str),
    Rename(&'static str, &'static str, bool),
    MoveIn(&'static str, u64),
    /// The file is rejected.
    MoveInPart(&'static str),
}

#[derive(Debug, PartialEq)]
enum End {
    Answer(Result<(), Reason>),
    Failed,
    Crashed,
}

#[derive(Default)]
struct World {
    random: Random,
    has_faults: bool,
    databases: Vec<Database>,
    hosts: [BTreeMap<String, Local>; 3],
    plain: Contents,
}

fn apply_plain(plain: &mut Contents, operation: Operation) -> Result<(), Reason> {
    let (path, content) = match operation {
        Operation::Write(path, content) | Operation::MoveIn(path, content) => (path, content),
        Operation::Remove(path) => return plain.remove(path).map(drop).ok_or(Reason::Missing),
        Operation::MoveInPart(_) => return Err(Reason::Rejected),
        Operation::Rename(from, to, false) if plain.contains_key(from) && plain.contains_key(to) => {
            return Err(Reason::Exists);
        }
        Operation::Rename(from, to, _) => (to, plain.remove(from).ok_or(Reason::Missing)?),
    };
    plain.insert(path.to_owned(), content);
    Ok(())
}

impl World {
    fn below(&mut self, limit: usize) -> usize {
        self.random.index(limit)
    }

    fn has_fault(&mut self) -> bool {
        self.has_faults && self.below(10) == 0
    }

    fn find(&self, path: &str) -> Option<usize> {
        self.databases.iter().position(|it| it.path.as_deref() == Some(path))
    }

    fn named(&mut self, name: &str) -> &mut Database {
        &mut self.databases[name.parse::<usize>().unwrap()]
    }

    fn observe(&self, host: usize, path: &str) -> Place {
        let live = self.find(path);
        let file = match self.hosts[host].get(path) {
            None => File::Missing,
            Some(Local::Placeholder { path: own, .. }) if own != path => File::Stray,
            Some(Local::Placeholder { database, .. }) if Some(*database) == live => File::Placeholder,
            Some(Local::Placeholder { .. }) => File::Outdated,
            Some(Local::Sqlite(content)) => {
                match self.databases.iter().position(|it| it.source == Some((host, *content))) {
                    None => File::Sqlite,
                    found if found == live => File::Source,
                    Some(former) => File::FormerSource {
                        name: former.to_string(),
                        is_installed: false,
                    },
                }
            }
        };
        let entry = live.map(|at| {
            let Database { is_used, source, .. } = self.databases[at];
            let follows_file = !is_used && source.is_some_and(|source| source.0 == host);
            Entry {
                name: at.to_string(),
                is_used,
                follows_file,
                is_installed: false,
            }
        });
        Place {
            path: path.to_owned(),
            entry,
            file,
            has_parent: true,
            is_busy: false,
        }
    }

    fn edit(&mut self, edit: &Edit, host: usize, content: u64) {
        match edit.clone() {
            Edit::Create(path) => self.databases.push(Database {
                path: Some(path),
                is_used: true,
                ..Database::default()
            }),
            Edit::Publish { path, is_used, .. } => {
                self.databases.push(Database {
                    path: Some(path),
                    content,
                    is_used,
                    source: Some((host, content)),
                });
            }
            Edit::Delete(name) => self.named(&name).path = None,
            Edit::Move { name, to } => self.named(&name).path = Some(to),
            Edit::Use(name) => self.named(&name).is_used = true,
        }
    }

    /// `file` is the content of a complete SQLite file outside the folder.
    fn perform(&mut self, host: usize, request: Request, paths: [Option<&str>; 2], file: Option<u64>) -> End {
        let mut upload = Upload::Wanted;
        'rounds: for _ in 0..30 {
            let [place, target] = paths.map(|path| path.map(|path| self.observe(host, path)));
            let state = State { place, target, upload };
            let (plan, mut before) = (decide(request, &state), None);
            for (at, step) in plan.steps.iter().enumerate() {
                if self.has_fault() {
                    return End::Crashed;
                }
                if self.has_fault() {
                    self.databases = before.unwrap_or_else(|| self.databases.clone());
                    return End::Failed;
                }
                match step {
                    Step::Commit(edits) => {
                        assert_eq!(at, 0, "{plan:?}");
                        if self.has_fault() {
                            self.operate((host + 1) % 3, false);
                            self.has_faults = true;
                        }
                        if state
                            .place
                            .iter()
                            .chain(&state.target)
                            .any(|it| self.observe(host, &it.path).entry != it.entry)
                        {
                            continue 'rounds;
                        }
                        before = Some(self.databases.clone());
                        edits
                            .iter()
                            .for_each(|edit| self.edit(edit, host, file.unwrap_or_default()));
                    }
                    Step::Place(path) => {
                        let database = self.find(path).unwrap();
                        self.hosts[host].insert(
                            path.clone(),
                            Local::Placeholder {
                                path: path.clone(),
                                database,
                            },
                        );
                    }
                    Step::Unlink(path) => drop(self.hosts[host].remove(path)),
                    Step::Forget(name) => self.named(name).source = None,
                    Step::Keep(_) | Step::SetAside(_) => {}
                    Step::Call => {
                        let moved = paths[0].map_or(file.map(Local::Sqlite), |path| self.hosts[host].remove(path));
                        self.hosts[host].extend(paths[1].map(str::to_owned).zip(moved));
                    }
                }
            }
            match plan.outcome {
                Outcome::Again => {}
                Outcome::Upload => {
                    upload = if file.is_some() {
                        Upload::Ready
                    } else {
                        Upload::Rejected
                    }
                }
                Outcome::Refuse(reason) => return End::Answer(Err(reason)),
                _ => return End::Answer(Ok(())),
            }
        }
        panic!("{request:?} of {paths:?} does not end");
    }

    /// Returns what a program reads in the file at this path.
    fn read(&mut self, host: usize, path: &str) -> Option<u64> {
        self.perform(host, Request::Look, [Some(path), None], None);
        self.hosts[host].get(path).map(|local| match local {
            Local::Placeholder { database, .. } => self.databases[*database].content,
            Local::Sqlite(content) => *content,
        })
    }

    fn operate(&mut self, host: usize, has_faults: bool) {
        let first = self.below(3);
        let (path, other) = (PATHS[first], PATHS[(first + 1 + self.below(2)) % 3]);
        let content = self.random.unique();
        let is_used = self.find(path).is_some_and(|at| self.databases[at].is_used);
        let operation = match self.below(8) {
            0 => Operation::Write(path, content),
            1 | 2 => Operation::Remove(path),
            3 | 4 => Operation::Rename(path, other, self.below(3) > 0),
            5 if is_used && !has_faults => Operation::MoveInPart(path),
            6 if is_used => {
                // A process without the library copies over the database.
                self.hosts[host].insert(path.to_owned(), Local::Sqlite(content));
                self.has_faults = false;
                return assert_eq!(self.read(host, path), self.plain.get(path).copied());
            }
            _ => Operation::MoveIn(path, content),
        };
        let rename = |replaces, content| Request::Rename { replaces, content };
        let (request, paths, file) = match operation {
            Operation::Write(path, _) => (Request::Open { creates: true }, [Some(path), None], None),
            Operation::Remove(path) => (Request::Remove, [Some(path), None], None),
            Operation::Rename(from, to, replaces) => {
                (rename(replaces, Content::Placeholder), [Some(from), Some(to)], None)
            }
            Operation::MoveIn(to, content) => (rename(true, Content::Sqlite), [None, Some(to)], Some(content)),
            Operation::MoveInPart(to) => (rename(true, Content::Sqlite), [None, Some(to)], None),
        };
        self.has_faults = has_faults;
        let end = self.perform(host, request, paths, file);
        self.has_faults = false;
        if let (End::Answer(Ok(())), Operation::Write(..), Some(at)) = (&end, operation, self.find(path)) {
            self.databases[at].content = content;
        }
        self.compare(operation, &end);
        for path in paths.into_iter().flatten() {
            assert_eq!(self.read(host, path), self.plain.get(path).copied(), "{operation:?}");
        }
    }

    fn compare(&mut self, operation: Operation, end: &End) {
        let live: Vec<_> = self
            .databases
            .iter()
            .filter_map(|it| Some((it.path.clone()?, it.content)))
            .collect();
        let found: Contents = live.iter().cloned().collect();
        match (end, operation) {
            (End::Answer(answer), _) => assert_eq!(*answer, apply_plain(&mut self.plain, operation), "{operation:?}"),
            (End::Crashed, Operation::Write(path, _)) if found != self.plain => {
                assert_eq!(self.plain.insert(path.to_owned(), 0), None);
            }
            (End::Crashed, _) if found != self.plain => apply_plain(&mut self.plain, operation).unwrap(),
            _ => {}
        }
        assert_eq!(
            (&found, live.len()),
            (&self.plain, self.plain.len()),
            "{operation:?}: {end:?}"
        );
    }
}

#[test]
fn three_hosts_behave_like_one_folder() {
    for seed in chosen_seeds(0..300) {
        println!("seed {seed}");
        let mut world = World {
            random: Random::new(seed),
            ..World::default()
        };
        for _ in 0..100 {
            let (host, has_faults) = (world.below(3), world.below(2) == 0);
            world.operate(host, has_faults);
            let (host, path) = (world.below(3), PATHS[world.below(3)]);
            assert_eq!(
                world.read(host, path),
                world.plain.get(path).copied(),
                "{path} on host {host}"
            );
        }
    }
}
