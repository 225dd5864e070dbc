//! Decides how much SQLite may spend on compiling one statement.
//!
//! SQLite limits the text as it is written. But it then inserts subqueries, views, aliases and generated columns where they are
//! used, so a short text can grow to any depth, and exponentially in size.

use std::ffi::CStr;
use std::time::{Duration, Instant};

/// The stack for the program of one statement or trigger, which holds an expression with about 3,000 levels. Some
/// recursions are not watched, and need up to a few times as much for the same expression. The threads have 8 MiB.
const PROGRAM_STACK: usize = 1536 << 10;
/// The stack for all programs together. The longest chain of triggers takes half of it.
const STACK: usize = 3 << 20;
/// The limit for the sum of all allocations, including freed ones. A long text gets more, because its syntax tree alone is that
/// much larger.
const BYTES: u64 = 256 << 20;
const BYTES_PER_CHARACTER: u64 = 512;

/// Beyond any of these three limits, a compilation has to leave the event loop.
const SHORT_STACK: usize = 1 << 20;
const SHORT_BYTES: u64 = 1 << 20;
const SHORT_TIME: Duration = Duration::from_millis(10);
/// Most statements are compiled in fewer steps, and so never read the clock.
const STEPS_BETWEEN_LOOKS: u32 = 256;

/// How many statements may run inside each other, as those of virtual tables do.
pub(crate) const MOST_NESTED: i32 = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    TooDeep,
    TooLarge,
    /// The statement was cancelled, or has to leave the event loop.
    Stopped,
}

impl Refusal {
    pub(crate) fn message(self) -> &'static CStr {
        match self {
            Self::TooDeep => {
                c"the statement is too complex: its subqueries, views, triggers or generated columns nest too deeply. \
                  Split it, or keep intermediate results with AS MATERIALIZED or STORED"
            }
            Self::TooLarge => {
                c"the statement is too complex: its subqueries, views, triggers or generated columns expand to more than \
                  256 MiB. Split it, or keep intermediate results with AS MATERIALIZED or STORED"
            }
            Self::Stopped => c"interrupted",
        }
    }
}

/// What the compiler needs for its next step, in bytes.
#[derive(Clone, Copy)]
pub(crate) struct Step {
    pub(crate) allocation: u64,
    pub(crate) stack: usize,
    /// The part of `stack` that the innermost statement or trigger uses.
    pub(crate) program_stack: usize,
}

/// What one compilation has spent.
#[derive(Clone, Copy)]
pub(crate) struct Effort {
    bytes: u64,
    steps: u32,
    first_look: Option<Instant>,
    text_length: Option<u64>,
    is_long: bool,
}

impl Effort {
    pub(crate) const NONE: Self = Self {
        bytes: 0,
        steps: 0,
        first_look: None,
        text_length: None,
        is_long: false,
    };

    /// Counts a step. Asks `must_stop` when the compilation becomes long, and from then on at intervals.
    #[inline]
    pub(crate) fn judge(
        &mut self,
        step: Step,
        text_length: impl FnOnce() -> u64,
        must_stop: impl FnOnce() -> bool,
    ) -> Option<Refusal> {
        self.bytes = self.bytes.saturating_add(step.allocation);
        self.steps = (self.steps + 1) % STEPS_BETWEEN_LOOKS;
        if step.stack > STACK || step.program_stack > PROGRAM_STACK {
            return Some(Refusal::TooDeep);
        }
        let (was_long, looks) = (self.is_long, self.steps == 0);
        self.is_long = was_long
            || self.bytes > SHORT_BYTES
            || step.stack > SHORT_STACK
            || (looks && self.first_look.get_or_insert_with(Instant::now).elapsed() > SHORT_TIME);
        if self.is_long && (looks || !was_long) && must_stop() {
            return Some(Refusal::Stopped);
        }
        let characters = self.bytes.checked_sub(BYTES)? / BYTES_PER_CHARACTER;
        (characters > *self.text_length.get_or_insert_with(text_length)).then_some(Refusal::TooLarge)
    }
}
