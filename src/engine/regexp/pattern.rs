//! Compiles regular expressions and matches them in linear time. A match can be interrupted.
//!
//! The search functions of `regex_automata` cannot be interrupted, so this module runs its automata byte by byte.

use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson::{self, NFA, State, WhichCaptures};
use regex_automata::util::primitives::StateID;
use regex_automata::util::{start, syntax};

/// The longest pattern, in bytes.
const LONGEST: usize = 10_000;
/// The maximum size of a compiled pattern, in bytes. For scale, `\w{1,255}` compiles to half of this size.
pub(super) const LARGEST: usize = 10 << 20;
/// The maximum nesting depth of a pattern. Compilation is recursive, so this bounds its stack use.
const DEEPEST: u32 = 50;
/// The amount of work between two checks for an interrupt, measured as text bytes times NFA states. That much work takes a few
/// milliseconds at most.
const WORK_BETWEEN_LOOKS: usize = 1 << 20;

pub(super) struct Pattern {
    dfa: DFA,
    cache: Cache,
}

/// The error of a search that the caller has interrupted.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Stopped;

impl Pattern {
    /// Compiles a pattern. Returns an error message if it is invalid or too large.
    pub(super) fn new(pattern: &[u8]) -> Result<Self, String> {
        if pattern.len() > LONGEST {
            return Err(format!("the pattern has more than {LONGEST} bytes"));
        }
        let pattern = str::from_utf8(pattern).map_err(|_| "the pattern is not UTF-8")?;
        let config = thompson::Config::new()
            .which_captures(WhichCaptures::None)
            .nfa_size_limit(Some(LARGEST));
        let nfa = NFA::compiler()
            .syntax(syntax::Config::new().nest_limit(DEEPEST))
            .configure(config)
            .build(pattern)
            .map_err(|error| reason(&error))?;
        let config = DFA::config()
            .unicode_word_boundary(true)
            .skip_cache_capacity_check(true);
        let dfa = DFA::builder().configure(config).build_from_nfa(nfa);
        let dfa = dfa.map_err(|error| error.to_string())?;
        let cache = dfa.create_cache();
        Ok(Self { dfa, cache })
    }

    /// Returns the pattern's memory use in bytes.
    pub(super) fn size(&self) -> usize {
        self.dfa.get_nfa().memory_usage() + self.cache.memory_usage()
    }

    /// Returns true if the pattern matches anywhere in the text. Polls `stop` periodically, and aborts if it returns true.
    pub(super) fn is_match(&mut self, text: &[u8], stop: &mut dyn FnMut() -> bool) -> Result<bool, Stopped> {
        let stride = (WORK_BETWEEN_LOOKS / self.dfa.get_nfa().states().len().max(1)).max(1);
        match self.run_dfa(text, stride, stop)? {
            Some(found) => Ok(found),
            None => run_nfa(self.dfa.get_nfa(), text, stride, stop),
        }
    }

    /// Matches with the DFA. Returns None if the DFA cannot decide, because the pattern has word boundaries and the text is not
    /// ASCII.
    fn run_dfa(&mut self, text: &[u8], stride: usize, stop: &mut dyn FnMut() -> bool) -> Result<Option<bool>, Stopped> {
        let Ok(mut state) = self.dfa.start_state(&mut self.cache, &start::Config::new()) else {
            return Ok(None);
        };
        for piece in text.chunks(stride) {
            for &byte in piece {
                state = match self.dfa.next_state(&mut self.cache, state, byte) {
                    Ok(next) if next.is_match() || next.is_dead() => return Ok(Some(next.is_match())),
                    Ok(next) if !next.is_quit() => next,
                    _ => return Ok(None),
                };
            }
            if stop() {
                return Err(Stopped);
            }
        }
        let end = self.dfa.next_eoi_state(&mut self.cache, state);
        Ok(end.ok().map(|state| state.is_match()))
    }
}

/// Matches by simulating the NFA, following all paths at once.
fn run_nfa(nfa: &NFA, text: &[u8], stride: usize, stop: &mut dyn FnMut() -> bool) -> Result<bool, Stopped> {
    let mut reached_at = vec![usize::MAX; nfa.states().len()];
    let (mut current, mut next): (Vec<StateID>, _) = (vec![nfa.start_unanchored()], Vec::new());
    for at in 0..=text.len() {
        while let Some(id) = current.pop() {
            if std::mem::replace(&mut reached_at[id.as_usize()], at) == at {
                continue;
            }
            match nfa.state(id) {
                State::Match { .. } => return Ok(true),
                State::ByteRange { trans } => next.extend(trans.matches(text, at).then_some(trans.next)),
                State::Sparse(transitions) => next.extend(transitions.matches(text, at)),
                State::Dense(transitions) => next.extend(transitions.matches(text, at)),
                State::Look { look, next } => {
                    current.extend(nfa.look_matcher().matches(*look, text, at).then_some(next));
                }
                State::Union { alternates } => current.extend(alternates),
                State::BinaryUnion { alt1, alt2 } => current.extend([alt1, alt2]),
                State::Capture { next, .. } => current.push(*next),
                State::Fail => {}
            }
        }
        std::mem::swap(&mut current, &mut next);
        if at % stride == 0 && stop() {
            return Err(Stopped);
        }
    }
    Ok(false)
}

/// Returns a short message for a compile error. For a syntax error it is the last line, because the other lines repeat the
/// pattern.
fn reason(error: &thompson::BuildError) -> String {
    if error.size_limit().is_some() {
        return format!(
            "the compiled pattern needs more than {} MiB; repeat less",
            LARGEST >> 20
        );
    }
    let text = std::error::Error::source(error).unwrap_or(error).to_string();
    let last = text.lines().last().unwrap_or_default();
    last.trim_start_matches("error: ").to_owned()
}
