//! A state of the catalog of `dqlitepy run` that waits in memory.
//!
//! The catalog must reach the store after the databases that it names. Otherwise a host that is lost in between leaves
//! a path whose database is missing or half filled.

use dqlitepy::Version;
use dqlitepy_base::failure::Result;

use super::job::Job;
use crate::cluster::databases::Listed;
use crate::cluster::source::{Hold, Reading, Survey, Take};
use crate::format::names::PAGE;
use crate::format::notes::Note;
use crate::format::paths::{CATALOG, Paths};
use crate::moment::Moment;

pub struct Snapshot {
    file: Vec<u8>,
    pub paths: Paths,
    pub reading: Reading,
    /// The databases that have got their path since the previous snapshot, and whether each one had tables.
    pub awaited: Vec<(String, bool)>,
}

impl Snapshot {
    /// Reads the catalog, and notes in the store which of its new databases are empty.
    pub fn take(job: &Job, survey: &Survey, hold: Option<&Hold>, previous: Option<&Self>) -> Result<Self> {
        let mut file = Vec::new();
        let mut take = |_, page: &[u8]| {
            file.extend_from_slice(page);
            Ok(())
        };
        let read = job.source.read(
            survey.cluster,
            CATALOG,
            None,
            hold.map(|it| it.index),
            &mut take,
            &mut |_, _| true,
        );
        let reading = match hold {
            Some(hold) => hold.date(read)?,
            None => read?,
        };
        let (paths, mut awaited) = (Paths::parse(file.clone()).unwrap_or_default(), Vec::new());
        for (path, name) in &paths.live {
            if previous.is_none_or(|previous| previous.paths.live.get(path) != Some(name)) {
                let has_tables = survey.find(name).is_some_and(Listed::has_tables);
                if !has_tables {
                    Note::Empty.write(&*job.target.store, name)?;
                }
                awaited.push((name.clone(), has_tables));
            }
        }
        Ok(Self {
            file,
            paths,
            reading,
            awaited,
        })
    }

    /// Passes all pages. The state gets the present time, so that a restore to any later time finds its databases too.
    pub fn replay(&self, since: Option<Version>, take: Take<'_>) -> Result<Reading> {
        (self.file.chunks(PAGE).zip(1..)).try_for_each(|(page, number)| take(number, page))?;
        Ok(Reading {
            is_complete: since.is_none(),
            answered: Moment::now(),
            ..self.reading
        })
    }
}
