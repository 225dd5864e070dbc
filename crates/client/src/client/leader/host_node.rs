//! Describes the node that another process runs on this host, and avoids it for a while after it has failed to answer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::tls::Tls;

const SHORTEST_PAUSE: Duration = Duration::from_secs(5);
/// A host may be unable to reach its own public address. Its reads must not wait for that often.
const LONGEST_PAUSE: Duration = Duration::from_secs(300);

/// The address of the host's node and the certificate for it, as its data directory gives them.
pub struct Attachment {
    pub(super) node: HostNode,
    pub(super) tls: Option<Arc<Tls>>,
}

impl Attachment {
    pub fn new(address: String, tls: Option<Arc<Tls>>) -> Self {
        let node = HostNode::new(address);
        Self { node, tls }
    }

    pub fn address(&self) -> &str {
        &self.node.address
    }
}

pub struct HostNode {
    pub(super) address: String,
    /// When the node last failed to answer, and how long it is avoided from then on.
    silence: Mutex<Option<(Instant, Duration)>>,
}

impl HostNode {
    pub(super) fn new(address: String) -> Self {
        let silence = Mutex::default();
        Self { address, silence }
    }

    pub(super) fn is_avoided(&self) -> bool {
        self.silence
            .lock()
            .is_some_and(|(since, pause)| since.elapsed() < pause)
    }

    pub(super) fn note_answer(&self) {
        *self.silence.lock() = None;
    }

    pub fn note_silence(&self) {
        if !self.is_avoided() {
            let mut silence = self.silence.lock();
            let pause = silence.map_or(SHORTEST_PAUSE, |(_, last)| LONGEST_PAUSE.min(2 * last));
            *silence = Some((Instant::now(), pause));
        }
    }
}
