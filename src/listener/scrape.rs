//! Answers METRICS on another thread, because collecting metrics waits for the engine and the disk.

use std::sync::Arc;

use super::Closed;
use super::context::Context;
use super::inbound::PARSE;
use crate::{sys, wire};

const MOST_THREADS: usize = 32;

/// Has the answer sent as the final message of connection `id`. Returns false if no thread is available.
pub(super) fn begin(id: u64, format: u64, cx: &Context) -> bool {
    // Each thread holds one reference.
    if Arc::strong_count(&cx.metrics) > MOST_THREADS {
        return false;
    }
    let (metrics, shared) = (Arc::clone(&cx.metrics), Arc::clone(&cx.shared));
    let answer = move || {
        let mut last_words = Vec::new();
        match metrics(format) {
            Ok(text) => wire::encode_metrics(&text, &mut last_words),
            Err(error) => wire::encode_failure(PARSE, error.message(), &mut last_words),
        }
        shared.left.lock().push(Closed {
            id,
            last_words,
            lacked_room: false,
        });
        shared.wake.signal();
    };
    sys::spawn("dqlite-scrape", answer).is_ok()
}
