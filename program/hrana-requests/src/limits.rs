//! The limits of one request, which docs/reference/limits.md lists.

/// The JSON objects and arrays of a request. Each needs more memory when it is decoded than as text.
pub(crate) const OBJECTS: usize = 400_000;
/// The requests of a pipeline, plus the steps of its batches.
pub const STEPS: usize = 20_000;
pub(crate) const CONDITION_DEPTH: usize = 32;
