//! `dqlitepy diff --timeline`: replays a store's steps, and counts the rows that each one has changed.

use dqlitepy_backup::archive::catalog::Catalog;
use dqlitepy_backup::archive::history::{History, Position, State};
use dqlitepy_backup::archive::rebuild::{Chain, Output};
use dqlitepy_backup::clock::Time;
use dqlitepy_backup::format::names::{Format, Step};
use dqlitepy_backup::ownership::{owners::Owners, roster};
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::report;
use dqlitepy_base::terminal::{Bar, Unit, warn};
use dqlitepy_rows::schema_text::readable;
use serde_json::json;

use super::render;
use super::selection::{Counts, Selection, redefinition};
use super::states::file::{scratch, scratch_failed};
use super::states::mirror::Mirror;
use super::states::past::Past;

/// What one step has done to one table. Its times select exactly that step in `diff` and `undo`.
struct Entry {
    from: Time,
    to: Time,
    table: String,
    counts: Counts,
    schema: String,
}

struct Replay<'a> {
    selection: &'a Selection,
    /// The chosen tables that no state has had so far.
    unknown: Selection,
    mirror: Mirror,
    /// The state in the mirror's copy.
    last: Option<State>,
    /// For each remaining step of the history its state, or None if the step only leads to the first state of interest.
    states: std::vec::IntoIter<Option<State>>,
    entries: Vec<Entry>,
}

pub(super) fn list(
    past: &Past<'_>,
    from: Option<Time>,
    to: Option<Time>,
    selection: &Selection,
    json: bool,
) -> Result<()> {
    let (store, database) = (&*past.store, &past.choose(to)?.database);
    let succession = roster::choose(store, &Owners::load(store)?, past.options.from_cluster)?;
    let catalog = Catalog::load_all(store, std::slice::from_ref(database), &[succession])?.pop();
    let catalog = catalog.ok_or_else(|| Failure::new(format!("{database} has no backup")))?;
    for damage in catalog.histories.iter().filter_map(|history| history.damage.as_ref()) {
        warn(&format!("Warning: {damage}."));
    }
    let mirror = Mirror::new(
        scratch().map_err(scratch_failed)?,
        0,
        scratch().map_err(scratch_failed)?,
    );
    let mut replay = Replay {
        selection,
        unknown: selection.clone(),
        mirror,
        last: None,
        states: Default::default(),
        entries: Vec::new(),
    };
    let order = Order::of(&catalog);
    let found = from
        .and_then(|from| catalog.find(from))
        .filter(|found| found.is_intact());
    let mut next = found
        .map(|found| (found.history, found.number))
        .or_else(|| order.first(|(_, time)| Some(time) > from));
    if let (Some(_), None, Some((history, first))) = (from, found, next) {
        warn(&format!(
            "Warning: the backups of this database begin at {}.",
            history.states[first].time
        ));
    }
    let end = to
        .and_then(|to| catalog.find(to))
        .map(|it| order.rank(it.history, it.state()));
    let is_wanted = |history: &History, state: &State| {
        to.is_none_or(|to| state.time <= to) || Some(order.rank(history, state)) <= end
    };
    while let Some((history, first)) = next.filter(|(history, first)| is_wanted(history, &history.states[*first])) {
        let last = history
            .restorable()
            .iter()
            .rposition(|it| is_wanted(history, it))
            .unwrap_or(first);
        let states = (0..=last).map(|number| (number >= first).then_some(history.states[number]));
        replay.states = states.collect::<Vec<_>>().into_iter();
        let (steps, bar) = (history.steps(last), Bar::new("read the backup", Unit::Bytes));
        let chain = Chain {
            store,
            database,
            history: history.id,
            steps: &steps,
        };
        chain.replay(&past.identities, &mut replay, &mut |done, total| {
            bar.update(done, total)
        })?;
        let reached = history.states[first..=last]
            .iter()
            .map(|it| order.rank(history, it))
            .max();
        next = order.first(|rank| Some(rank) > reached);
    }
    replay.unknown.refuse()?;
    show(replay.entries, json)
}

/// Orders the states of all histories by the raft log, because a clock can be set back.
struct Order<'a> {
    histories: &'a [History],
    /// False if the two versions of the format have taken turns. Version 1 has only times.
    has_positions: bool,
}

type Rank = (Option<Position>, Time);

impl<'a> Order<'a> {
    fn of(catalog: &'a Catalog) -> Self {
        let histories = &catalog.histories;
        let has_positions = histories.is_sorted_by_key(|it| it.id.format() == Format::V2);
        Self {
            histories,
            has_positions,
        }
    }

    fn rank(&self, history: &History, state: &State) -> Rank {
        let has_position = self.has_positions && history.id.format() == Format::V2;
        (has_position.then(|| history.first_position(state)), state.time)
    }

    /// Returns the earliest state that `fits`, as a history and an index into its states.
    fn first(&self, fits: impl Fn(Rank) -> bool) -> Option<(&'a History, usize)> {
        let first = |history: &History| history.restorable().iter().position(|it| fits(self.rank(history, it)));
        let candidates = self.histories.iter().filter_map(|it| Some((it, first(it)?)));
        candidates.min_by_key(|(history, first)| self.rank(history, &history.states[*first]))
    }
}

fn show(entries: Vec<Entry>, json: bool) -> Result<()> {
    if json {
        let mut lines = entries.iter().map(|entry| {
            json!({
                "from": entry.from.to_string(), "to": entry.to.to_string(), "table": entry.table,
                "inserted": entry.counts.inserted, "updated": entry.counts.updated, "deleted": entry.counts.deleted,
                "schema": Some(&entry.schema).filter(|schema| !schema.is_empty()),
            })
        });
        return render::print(|out| lines.try_for_each(|line| out(&line.to_string())));
    }
    if entries.is_empty() {
        return report::line("No row has changed in that period.");
    }
    let rows = entries.into_iter().map(|entry| {
        let place = [entry.from.to_string(), entry.to.to_string(), entry.table];
        place
            .into_iter()
            .chain(entry.counts.texts())
            .chain([entry.schema])
            .collect()
    });
    report::table(
        &["from", "to", "table", "inserted", "updated", "deleted", "schema"],
        &rows.collect::<Vec<_>>(),
    )
}

impl Replay<'_> {
    fn advance(&mut self, state: State, pages: u32) -> Result<()> {
        self.mirror.compare(pages, |states| {
            self.unknown = self.unknown.unknown(states);
            let Some(last) = self.last.replace(state) else {
                return Ok(());
            };
            let from = if last.end() < state.time { last.end() } else { last.time };
            for pair in self.selection.pairs(states) {
                let counts = Counts::of(states, &pair)?;
                if counts.total() > 0 || pair.is_redefined() {
                    self.entries.push(Entry {
                        from,
                        to: state.time,
                        table: readable(&pair.table.name),
                        counts,
                        schema: redefinition(&pair),
                    });
                }
            }
            Ok(())
        })?;
        self.mirror.apply(pages).map_err(scratch_failed)
    }
}

impl Output for Replay<'_> {
    fn write(&mut self, first_page: u32, run: &[u8]) -> Result<()> {
        self.mirror.put(first_page, run).map_err(scratch_failed)
    }

    fn finish_step(&mut self, step: &Step) -> Result<()> {
        let state = self.states.next().flatten();
        state.map_or(Ok(()), |state| self.advance(state, step.pages))
    }
}
