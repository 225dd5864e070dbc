//! Recognizes a line in which a value has a separator without quotes, so that the following values would get the wrong columns.

use super::dialect::Survey;
use super::header::Layout;
use super::records::Record;

/// The numbers of fields that the file's first lines allow in a row. No limit is below the number of columns.
pub(super) struct Widths {
    columns: usize,
    /// The header has no name beyond this field.
    named: usize,
    /// The fields of the narrowest line that fills the columns.
    least: usize,
    /// The fields of a row, with the empty ones at its end. A majority proves nothing, because most rows may be shifted.
    padded: usize,
    /// All rows have more fields than the header, and are accepted.
    pub(super) exceeds_header: bool,
}

impl Widths {
    pub(super) fn new(survey: &Survey, layout: &Layout) -> Self {
        let (columns, records) = (layout.columns.len(), &survey.sample.records);
        let header = records.iter().find(|record| record.end == layout.skip);
        let rows = records.iter().filter(|row| row.line > layout.skip && row.filled() > 0);
        let widths: Vec<usize> = rows.map(|row| row.fields.len()).collect();
        let full = widths.iter().copied().filter(|width| *width >= columns).min();
        let of_header = header.map(|header| header.fields.len());
        // Some programs end each row with a separator, but not the header. Assume that only if at least two rows show it.
        let narrowest = widths
            .iter()
            .copied()
            .min()
            .filter(|_| header.is_none() || widths.len() > 1);
        let padded = narrowest.max(full.min(of_header)).unwrap_or(0).max(columns);
        let all = full.into_iter().chain(of_header);
        Self {
            columns,
            named: header.map_or(usize::MAX, |header| header.filled().max(columns)),
            least: all.filter(|width| *width >= columns).min().unwrap_or(columns),
            padded,
            exceeds_header: of_header.is_some_and(|width| padded > width.max(columns)),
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
            (filled > 1 && fields > self.padded).then_some(self.padded)
        }
    }
}
