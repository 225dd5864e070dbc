//! Measures JSON while it arrives, without keeping it.

use crate::condition::Condition;
use crate::limits::{CONDITION_DEPTH, OBJECTS};
use crate::refusal::Refusal;

/// Six levels enclose a condition, and each `and` adds two.
const DEEPEST: usize = 6 + 2 * CONDITION_DEPTH;
/// The depth of a pipeline's requests.
const REQUEST_DEPTH: usize = 3;
/// An estimate of the memory for a decoded object, and for its part of the answer.
const OBJECT_BYTES: usize = 128;

#[derive(Default)]
pub struct Shape {
    pub bytes: usize,
    /// The number of results that the client of a pipeline expects.
    pub requests: usize,
    objects: usize,
    depth: usize,
    deepest: usize,
    in_string: bool,
    is_escaped: bool,
}

impl Shape {
    pub fn add(&mut self, part: &[u8]) {
        self.bytes += part.len();
        for byte in part {
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'"' => self.in_string = !self.in_string,
                _ if self.in_string => self.is_escaped = *byte == b'\\',
                b'{' | b'[' => {
                    self.objects += 1;
                    self.depth += 1;
                    self.deepest = self.deepest.max(self.depth);
                    self.requests += usize::from(self.depth == REQUEST_DEPTH);
                }
                b'}' | b']' => self.depth = self.depth.saturating_sub(1),
                _ => {}
            }
        }
    }

    /// Returns the memory that the decoded request needs beside its texts and blobs.
    pub fn overhead(&self) -> Result<usize, Refusal> {
        if self.deepest > DEEPEST {
            return Err(Condition::too_deep());
        }
        if self.objects > OBJECTS {
            return Err(Refusal::BeyondLimit(format!(
                "more than {OBJECTS} JSON objects and arrays"
            )));
        }
        Ok(self.objects * OBJECT_BYTES)
    }
}
