//! Counts the statements of a script that were applied, for the message after an error.

use crate::sql::words;

/// The file and line of a statement; None for an argument.
pub(crate) type Place = Option<(String, usize)>;

#[derive(Default)]
pub struct Applied {
    committed: usize,
    /// Statements of the open transaction.
    open: usize,
    /// Where the open transaction began, unless that was before the script.
    began: Option<Place>,
    /// The savepoints of the open transaction, each with the value of `open` after it.
    savepoints: Vec<(String, usize)>,
    /// The innermost file in which the script failed.
    pub failed_in: Option<String>,
}

impl Applied {
    /// Notes that the next statement begins a transaction.
    pub fn begin(&mut self, place: Place) {
        self.began = Some(place);
    }

    /// Counts a successful statement. `inside` says whether a transaction is open after it.
    pub fn count(&mut self, sql: &str, inside: bool) {
        self.open += 1;
        let verb = words(sql).next().unwrap_or_default();
        let name = || words(sql).last().unwrap_or_default();
        let position = |savepoints: &[(String, usize)]| savepoints.iter().rposition(|(known, _)| *known == name());
        match verb.as_str() {
            "ROLLBACK" if !inside => self.end_transaction(),
            _ if !inside => self.commit(),
            "SAVEPOINT" => self.savepoints.push((name(), self.open)),
            "RELEASE" => self.savepoints.truncate(position(&self.savepoints).unwrap_or(0)),
            "ROLLBACK" => {
                self.savepoints
                    .truncate(position(&self.savepoints).map_or(0, |at| at + 1));
                self.open = self.savepoints.last().map_or(0, |(_, open)| *open);
            }
            _ => {}
        }
    }

    /// Counts successful statements that change rows inside a transaction.
    pub fn count_changes(&mut self, count: usize) {
        self.open += count;
    }

    /// Counts the open transaction as applied.
    pub fn commit(&mut self) {
        self.committed += self.open;
        self.end_transaction();
    }

    /// Forgets the open transaction.
    pub fn end_transaction(&mut self) {
        (self.open, self.began) = (0, None);
        self.savepoints.clear();
    }

    /// Where the script began the transaction that is still open.
    pub fn open_transaction(&self) -> Option<&Place> {
        self.began.as_ref()
    }

    /// The end of an error message. `unknown`: the failed statement may have been applied.
    pub fn summary(&self, unknown: bool) -> String {
        let committed = match self.committed {
            0 => String::new(),
            1 => "; the statement before it was applied".to_owned(),
            count => format!("; {count} statements before it were applied"),
        };
        let began = match &self.began {
            None => return committed,
            Some(None) => String::new(),
            Some(Some((file, line))) if self.failed_in.as_ref() == Some(file) => format!(" that began in line {line}"),
            Some(Some((file, line))) => format!(" that began in line {line} of {file}"),
        };
        let outcome = if unknown {
            "may have been committed"
        } else {
            "was rolled back"
        };
        format!("{committed}; the transaction{began} {outcome}")
    }
}
