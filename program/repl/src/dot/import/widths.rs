//! Recognizes a line in which a value has a separator without quotes, so that the following values would get the wrong columns.

use super::dialect::Survey;
use super::header::Layout;
use super::records::Record;

/// What the file's first lines allow. No limit is below the number of columns.
pub(super) struct Widths {
    columns: usize,
    /// The header has no name beyond this field.
    named: usize,
    /// The fields of the narrowest line that fills the columns, and of most rows.
    least: usize,
    usual: usize,
}

impl Widths {
    pub(super) fn new(survey: &Survey, layout: &Layout) -> Self {
        let (columns, records) = (layout.columns.len(), &survey.sample.records);
        let header = records.iter().find(|record| record.end == layout.skip);
        let rows = records.iter().filter(|row| row.line > layout.skip && row.filled() > 0);
        let mut widths: Vec<usize> = rows.map(|row| row.fields.len()).collect();
        widths.sort_unstable();
        let most_frequent = widths.chunk_by(|a, b| a == b).rev().max_by_key(|run| run.len());
        let all = widths.iter().copied().chain(header.map(|header| header.fields.len()));
        Self {
            columns,
            named: header.map_or(usize::MAX, |header| header.filled().max(columns)),
            least: all.filter(|width| *width >= columns).min().unwrap_or(columns),
            usual: most_frequent.map_or(columns, |run| run[0].max(columns)),
        }
    }

    /// Returns the number of fields that the record should have, if it has more than the file's other lines.
    pub(super) fn exceeded_by(&self, record: &Record) -> Option<usize> {
        let (fields, filled) = (record.fields.len(), record.filled());
        if filled > self.named {
            Some(self.named)
        } else if filled > self.columns && fields > self.least {
            Some(self.least)
        } else {
            // An empty last value hides the shift. But many programs end each row with a separator, and a single value is in its place.
            (filled > 1 && fields > self.usual).then_some(self.usual)
        }
    }
}
