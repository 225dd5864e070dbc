//! Decides which triggers are suspended during an undo or a script, and whether that would leave a search index stale.
//!
//! What triggers wrote to ordinary tables is part of the difference. The triggers that maintain a virtual table stay active,
//! unless a script copies its inner tables.

use std::collections::BTreeSet;

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_rows::{Kind, Object, Schema, Table, Trigger};

/// A table whose rows are changed, and the keywords of the statements that it needs.
pub(super) type Edited<'a> = (&'a Table, BTreeSet<&'static str>);

pub(super) fn contains(names: &[String], name: &str) -> bool {
    names.iter().any(|other| other.eq_ignore_ascii_case(name))
}

/// Returns the triggers that may run on `event` of `table`, also through other triggers. `event` is a keyword such as DELETE.
pub(super) fn fired_on(schema: &Schema, table: &str, event: &str) -> Vec<Trigger> {
    let all = schema.objects.iter().filter_map(|it| Some((&it.table, it.trigger()?)));
    let (mut fired, mut idle): (Vec<_>, Vec<_>) =
        all.partition(|(on, trigger)| on.eq_ignore_ascii_case(table) && trigger.event == event);
    let is_reached = |fired: &[(&String, Trigger)], on: &str| fired.iter().any(|it| contains(&it.1.written_tables, on));
    while let Some(at) = idle.iter().position(|(on, _)| is_reached(&fired, on)) {
        fired.push(idle.swap_remove(at));
    }
    fired.into_iter().map(|(_, trigger)| trigger).collect()
}

/// Returns the tables, virtual tables and views to which those triggers write in any of the schemas.
pub(super) fn written_on(schemas: &[&Schema], table: &str, event: &str) -> Vec<String> {
    let fired = schemas.iter().flat_map(|schema| fired_on(schema, table, event));
    fired.flat_map(|trigger| trigger.written_tables).collect()
}

pub(super) struct Triggers<'a> {
    schema: &'a Schema,
    edited: &'a [Edited<'a>],
    all: Vec<(&'a Object, Trigger)>,
    /// The virtual tables to which active triggers may write.
    maintained: Vec<String>,
}

impl<'a> Triggers<'a> {
    pub(super) fn new(schema: &'a Schema, edited: &'a [Edited<'a>]) -> Self {
        let all = schema
            .objects
            .iter()
            .filter_map(|object| Some((object, object.trigger()?)))
            .collect();
        let maintained = schema.all(Kind::VirtualTable).map(|index| index.name.clone()).collect();
        Self {
            schema,
            edited,
            all,
            maintained,
        }
    }

    /// Suspends the triggers of all other virtual tables.
    pub(super) fn maintaining(self, indexes: &[&Object]) -> Self {
        let maintained = indexes.iter().map(|index| index.name.clone()).collect();
        Self { maintained, ..self }
    }

    fn is_edited(&self, name: &str) -> bool {
        self.edited
            .iter()
            .any(|(table, _)| table.name.eq_ignore_ascii_case(name))
    }

    /// Returns a name together with the tables and views that it may read, if it is a view.
    fn with_sources(&self, name: &str) -> Vec<String> {
        let (mut names, mut next) = (vec![name.to_owned()], 0);
        while let Some(name) = names.get(next) {
            if let Some(view) = self.schema.object(Kind::View, name) {
                let sources = self
                    .schema
                    .objects
                    .iter()
                    .filter(|other| !contains(&names, &other.name) && view.mentions(&other.name));
                let sources: Vec<String> = sources.map(|source| source.name.clone()).collect();
                names.extend(sources);
            }
            next += 1;
        }
        names
    }

    /// A trigger that reads an edited table would see it half reverted.
    fn stays_active(&self, trigger: &Trigger) -> bool {
        !trigger.written_tables.is_empty()
            && trigger
                .written_tables
                .iter()
                .all(|name| contains(&self.maintained, name))
            && !trigger
                .read_names
                .iter()
                .flat_map(|name| self.with_sources(name))
                .any(|name| self.is_edited(&name))
    }

    /// Returns the triggers of the edited tables in the order of their creation, and whether each stays active.
    pub(super) fn affected(&self) -> Vec<(Object, bool)> {
        let affected = self.all.iter().filter(|(object, _)| self.is_edited(&object.table));
        affected
            .map(|(object, trigger)| ((*object).clone(), self.stays_active(trigger)))
            .collect()
    }

    /// `changed` names what else has changed in the period, and `accepted` the indexes that may become stale.
    pub(super) fn refuse_stale_indexes(&self, changed: &[String], accepted: &[String]) -> Result<()> {
        if let Some(name) = accepted
            .iter()
            .find(|name| self.schema.object(Kind::VirtualTable, name).is_none())
        {
            return Err(Failure::new(format!("the database has no virtual table {name}")));
        }
        for index in self.schema.all(Kind::VirtualTable) {
            let name = &index.name;
            if let Some((table, _)) = self
                .edited
                .iter()
                .find(|(table, _)| index.owns(&table.name) != Some(false))
            {
                return Err(Failure::new(format!(
                    "{} may be an inner table of the virtual table {name}. What to do: choose other tables with --table",
                    table.name
                )));
            }
            let has_changed = changed.iter().any(|other| other == name || index.owns(other).is_none());
            if let Some(reason) = self.why_stale(index, has_changed).filter(|_| !contains(accepted, name)) {
                return Err(Failure::new(format!(
                    "the virtual table {name} would be stale: {reason}. What to do: name it with --stale-index, and rebuild it afterwards"
                )));
            }
        }
        Ok(())
    }

    /// Whether this is a virtual table that active triggers keep in step with an edited table.
    pub(super) fn follows(&self, name: &str) -> bool {
        self.schema.object(Kind::VirtualTable, name).is_some_and(|index| {
            self.sources(index).iter().any(|source| self.is_edited(source)) && self.why_stale(index, true).is_none()
        })
    }

    pub(super) fn writers(&self, index: &Object) -> impl Iterator<Item = &(&'a Object, Trigger)> {
        self.all
            .iter()
            .filter(|(_, trigger)| contains(&trigger.written_tables, &index.name))
    }

    /// Returns the tables and views from which a virtual table gets its content.
    pub(super) fn sources(&self, index: &Object) -> Vec<String> {
        let content = index.content().filter(|content| !content.is_empty());
        let sources = content
            .iter()
            .chain(self.writers(index).map(|(object, _)| &object.table));
        sources.flat_map(|name| self.with_sources(name)).collect()
    }

    pub(super) fn why_stale(&self, index: &Object, has_changed: bool) -> Option<String> {
        let (writers, sources): (Vec<_>, _) = (self.writers(index).collect(), self.sources(index));
        if sources.is_empty() && has_changed {
            return Some("it has changed in that period, and no trigger maintains it".to_owned());
        }
        for (table, keywords) in self.edited.iter().filter(|(table, _)| contains(&sources, &table.name)) {
            for keyword in keywords {
                let fires = |(object, trigger): &&&(&Object, Trigger)| {
                    object.table.eq_ignore_ascii_case(&table.name) && trigger.event == *keyword
                };
                let fired: Vec<_> = writers.iter().filter(fires).collect();
                if fired.is_empty() {
                    return Some(format!("no trigger maintains it on {keyword} of {}", table.name));
                }
                if let Some((object, trigger)) = fired.iter().find(|(_, trigger)| !self.stays_active(trigger)) {
                    let is_copied = |name: &&String| {
                        !contains(&self.maintained, name) && self.schema.object(Kind::VirtualTable, name).is_some()
                    };
                    let others = trigger
                        .written_tables
                        .iter()
                        .find(is_copied)
                        .map_or("ordinary tables", |name| name);
                    return Some(format!("its trigger {} also uses {others}", object.name));
                }
            }
        }
        None
    }
}
