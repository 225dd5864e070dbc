//! Writes the JSON of an answer.
//!
//! The whole answer is buffered: its baton comes first and describes the state after the last statement, and a lost transaction
//! can only be repeated while its client has seen nothing.

use std::io::{self, Write};

use base64::display::Base64Display;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use bytes::Bytes;
use dqlitepy::{Changes, Column, ValueRef};
use dqlitepy_hrana_requests::Route;
use serde::Serialize;

use crate::baton::Baton;
use crate::budget::Reservation;
use crate::fault::{Fault, Result};
use crate::limits::{ERROR_BYTES, MESSAGE_BYTES};

/// The outcome of a batch's step, or None if it was skipped.
pub(crate) type Outcome = Option<Result<()>>;

pub(crate) struct Answer {
    route: Route,
    json: Vec<u8>,
    room: Reservation,
    error_bytes: usize,
    has_limits: bool,
}

impl Answer {
    pub(crate) fn new(route: Route, room: Reservation) -> Self {
        let json = Vec::with_capacity(1024);
        Self {
            route,
            json,
            room,
            error_bytes: 0,
            has_limits: true,
        }
    }

    pub(crate) fn position(&self) -> usize {
        self.json.len()
    }

    pub(crate) fn rewind(&mut self, position: usize) {
        self.json.truncate(position);
        self.json.shrink_to(2 * position);
        self.room.set(position);
    }

    /// Writes the response of a request, to which `run` may add fields. Fails if `run` does.
    pub(crate) fn response(&mut self, kind: &str, run: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        if self.route == Route::Cursor {
            return run(self);
        }
        self.element(r#"{"type":"ok","response":{"type":"#).value(kind);
        run(self)?;
        self.raw("}}");
        Ok(())
    }

    /// Writes the results of a committed transaction, which must not fail for lack of room. The caller bounds their size.
    pub(crate) fn without_limits<T>(&mut self, write: impl FnOnce(&mut Self) -> T) -> T {
        self.has_limits = false;
        let written = write(self);
        self.has_limits = true;
        self.room.set(self.json.len());
        written
    }

    /// Errors are never refused for lack of room. So after many messages, only their codes remain.
    pub(crate) fn limit_message(&mut self, fault: &Fault) -> Fault {
        let mut limited = fault.clone();
        self.error_bytes += fault.message.len();
        if self.error_bytes > ERROR_BYTES {
            limited.message = "too many errors".to_owned();
        }
        limited
    }

    pub(crate) fn error(&mut self, fault: &Fault) {
        let fault = &self.limit_message(fault);
        self.element(r#"{"type":"error","error":"#).value(fault).raw("}");
        self.either("", "\n");
    }

    pub(crate) fn autocommit(&mut self, is_autocommit: bool) {
        self.raw(r#","is_autocommit":"#).value(&is_autocommit);
    }

    /// Begins the field for a statement's result, a batch or a description.
    pub(crate) fn result(&mut self) -> &mut Self {
        self.either(r#","result":"#, "")
    }

    pub(crate) fn begin_batch(&mut self) {
        self.either(r#"{"step_results":["#, "");
    }

    pub(crate) fn step_without_result(&mut self, step: usize, fault: Option<&Fault>) {
        if self.route == Route::Pipeline {
            self.element("null");
        } else if let Some(fault) = fault {
            self.raw(r#"{"type":"step_error","step":"#).value(&step);
            self.raw(r#","error":"#).value(fault).raw("}\n");
        }
    }

    pub(crate) fn end_batch(&mut self, outcomes: &[Outcome]) {
        if self.route == Route::Cursor {
            // libSQL ends a cursor with this entry, and Python's client waits for it.
            self.raw("{\"type\":\"replication_index\",\"replication_index\":null}\n");
            return;
        }
        self.raw(r#"],"step_errors":["#);
        for outcome in outcomes {
            self.element("")
                .value(&outcome.as_ref().and_then(|it| it.as_ref().err()));
        }
        self.raw("]}");
    }

    pub(crate) fn begin_rows(&mut self, step: usize, columns: &[Column]) -> Result<()> {
        match self.route {
            Route::Pipeline => self.element("{"),
            Route::Cursor => self.raw(r#"{"type":"step_begin","step":"#).value(&step).raw(","),
        };
        self.columns(columns)?;
        self.either(r#","rows":["#, "}\n");
        Ok(())
    }

    pub(crate) fn row(&mut self, values: &[ValueRef<'_>]) -> Result<()> {
        self.element("").either("[", r#"{"type":"row","row":["#);
        for value in values {
            self.element(r#"{"type":"#).cell(*value)?;
            self.raw("}");
        }
        self.either("]", "]}\n").make_room(0)
    }

    pub(crate) fn end_rows(&mut self, changes: Changes) {
        // Some clients require libSQL's statistics.
        self.either(
            r#"],"rows_read":0,"rows_written":0,"query_duration_ms":0"#,
            r#"{"type":"step_end""#,
        );
        self.raw(r#","affected_row_count":"#).value(&changes.rows);
        self.raw(r#","last_insert_rowid":"#)
            .value(&changes.last_insert_rowid.map(|it| it.to_string()));
        self.either("}", "}\n");
    }

    pub(crate) fn without_rows(&mut self, step: usize, changes: Changes) -> Result<()> {
        self.begin_rows(step, &[]).map(|()| self.end_rows(changes))
    }

    pub(crate) fn description(
        &mut self,
        parameters: &[Option<String>],
        columns: &[Column],
        is_explain: bool,
        is_read_only: bool,
    ) -> Result<()> {
        self.raw(r#"{"params":["#);
        for name in parameters {
            self.element(r#"{"name":"#).text(name.as_deref())?.raw("}");
        }
        self.raw("],").columns(columns)?;
        self.raw(r#","is_explain":"#).value(&is_explain);
        self.raw(r#","is_readonly":"#).value(&is_read_only).raw("}");
        Ok(())
    }

    pub(crate) fn finish(mut self, baton: Option<&Baton>) -> Bytes {
        let end = self.either("]}\n", "").position();
        self.raw(r#"{"baton":"#).value(&baton.map(Baton::text));
        self.raw(r#","base_url":null"#).either(r#","results":["#, "}\n");
        self.json.rotate_left(end);
        self.room.attach(self.json)
    }

    fn columns(&mut self, columns: &[Column]) -> Result<()> {
        self.raw(r#""cols":["#);
        for column in columns {
            self.element(r#"{"name":"#).text(Some(&column.name))?;
            self.raw(r#","decltype":"#)
                .text(column.declared_type.as_deref())?
                .raw("}");
        }
        self.raw("]");
        Ok(())
    }

    fn cell(&mut self, value: ValueRef<'_>) -> Result<&mut Self> {
        Ok(match value {
            ValueRef::Null => self.raw(r#""null""#),
            ValueRef::Integer(number) => self.raw(r#""integer","value":""#).value(&number).raw("\""),
            // JSON has no infinity. Most parsers read this number as one, as SQLite does.
            ValueRef::Real(f64::INFINITY) => self.raw(r#""float","value":9e999"#),
            ValueRef::Real(f64::NEG_INFINITY) => self.raw(r#""float","value":-9e999"#),
            ValueRef::Real(number) => self.raw(r#""float","value":"#).value(&number),
            ValueRef::Text(bytes) => match str::from_utf8(bytes) {
                Ok(text) => self.raw(r#""text","value":"#).text(Some(text))?,
                Err(_) => self.cell(ValueRef::Blob(bytes))?,
            },
            ValueRef::Blob(bytes) => {
                self.make_room(bytes.len() / 3 * 4)?;
                let base64 = Base64Display::new(bytes, &BASE64_STANDARD_NO_PAD);
                self.raw(r#""blob","base64":"#).value(&format_args!("{base64}"))
            }
        })
    }

    /// Writes a text of any length. Escapes can make it six times as long, so it is measured first.
    fn text(&mut self, text: Option<&str>) -> Result<&mut Self> {
        let mut length = Length(0);
        let _ = serde_json::to_writer(&mut length, &text);
        self.make_room(length.0)?;
        Ok(self.value(&text))
    }

    /// Only columns and rows are refused, so that a full answer still reports the outcome of each later step.
    pub(crate) fn make_room(&mut self, more: usize) -> Result<()> {
        if !self.has_limits {
            return Ok(());
        }
        if self.json.len() + more > MESSAGE_BYTES {
            let message = format!(
                "the answer would exceed {} MiB; read fewer rows at once",
                MESSAGE_BYTES >> 20
            );
            return Err(Fault::new("RESPONSE_TOO_LARGE", message));
        }
        self.room.grow_to((self.json.len() + more).next_multiple_of(1024))
    }

    /// Begins a value, with a comma if it follows another one in an array.
    fn element(&mut self, start: &str) -> &mut Self {
        if !matches!(self.json.last(), None | Some(b'[' | b':' | b'\n')) {
            self.json.push(b',');
        }
        self.raw(start)
    }

    fn either(&mut self, in_pipeline: &str, in_cursor: &str) -> &mut Self {
        self.raw(if self.route == Route::Pipeline {
            in_pipeline
        } else {
            in_cursor
        })
    }

    fn raw(&mut self, json: &str) -> &mut Self {
        self.json.extend_from_slice(json.as_bytes());
        self
    }

    fn value(&mut self, value: &(impl Serialize + ?Sized)) -> &mut Self {
        // Writing plain data to a vector cannot fail.
        let _ = serde_json::to_writer(&mut self.json, value);
        self
    }
}

struct Length(usize);

impl Write for Length {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
