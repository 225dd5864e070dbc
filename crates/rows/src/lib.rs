//! Finds the rows that differ between two states of a SQLite database.
