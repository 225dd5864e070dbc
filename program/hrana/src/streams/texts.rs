//! The SQL texts that a client has stored in its stream.

use std::collections::HashMap;

use dqlitepy_hrana_requests::Sql;

use crate::budget::Reservation;
use crate::fault::{Fault, Result};
use crate::limits::{MESSAGE_BYTES, TEXTS};

pub(crate) struct Texts {
    by_id: HashMap<i32, String>,
    pub(super) bytes: usize,
    room: Reservation,
}

impl Texts {
    pub(super) fn new(room: Reservation) -> Self {
        let by_id = HashMap::new();
        Self { by_id, bytes: 0, room }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(super) fn store(&mut self, id: i32, text: String, in_transaction: bool) -> Result<()> {
        // Even if the new text is refused, the id must not run the former one.
        self.remove(id);
        let bytes = self.bytes + text.len();
        if self.by_id.len() >= TEXTS || bytes > MESSAGE_BYTES {
            let message = format!(
                "a stream stores at most {TEXTS} SQL texts, of {} MiB together",
                MESSAGE_BYTES >> 20
            );
            return Err(Fault::new("LIMIT_EXCEEDED", message));
        }
        self.room.in_transaction = in_transaction;
        self.room.grow_to(bytes)?;
        self.bytes = bytes;
        self.by_id.insert(id, text);
        Ok(())
    }

    pub(super) fn remove(&mut self, id: i32) {
        self.bytes -= self.by_id.remove(&id).map_or(0, |text| text.len());
        self.room.set(self.bytes);
    }

    pub(super) fn get<'a>(&'a self, sql: &'a Sql) -> Option<&'a str> {
        match sql {
            Sql::Text(text) => Some(text),
            Sql::Stored(id) => self.by_id.get(id).map(String::as_str),
        }
    }
}
