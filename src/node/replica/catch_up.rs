//! Catches up with the leader when the leader no longer has the log entries that this node needs. The node fetches the database
//! pages that differ between its own copy and the leader's.

use std::time::{Duration, Instant};

use super::peers::{PATIENT, Peers};
use crate::engine::store::Storage;
use crate::engine::{Owner, Progress, Stage};
use crate::store::{Fault, Image, Listing, Peer, Result};

const REPORT_EVERY: Duration = Duration::from_secs(5);
/// If an attempt to catch up with the leader fails, the node keeps the fetched pages for this long. The next attempt can reuse
/// them.
const KEPT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct CatchUp {
    /// The partly fetched databases of the last failed attempt, and the time of the failure.
    unfinished: Option<(Image, Instant)>,
}

impl CatchUp {
    pub(super) fn run(&mut self, peers: &Peers<'_>, storage: &Storage) {
        self.unfinished.take_if(|(_, since)| since.elapsed() >= KEPT);
        storage.store.forget_unapplied(KEPT);
        let Some((offer, leader)) = storage.take_offer() else {
            return;
        };
        let unfinished = self.unfinished.take();
        let mut image = unfinished.map_or_else(|| storage.store.image(), |(image, _)| image);
        let fetched = peers.link(&leader, PATIENT).and_then(|mut link| {
            let listing = Listing::of(&mut link, Some(offer))?;
            let is_wanted = || storage.wants_offer(offer);
            let fetched = fetch(peers, storage, &mut image, (&listing, &mut link), &is_wanted)?;
            listing.close(&mut link);
            Ok(fetched)
        });
        match fetched {
            Ok(progress) => {
                storage.store.forget_unapplied(Duration::ZERO);
                storage.finish_offer(offer, Ok(image));
                let (done, total) = (progress.done >> 10, progress.total >> 10);
                peers.tell(format_args!(
                    "catching up: it has fetched {done} KiB, in which its {total} KiB differed"
                ));
                let stage = Stage::Installed;
                peers.node.callbacks().progress(&Progress { stage, ..progress });
            }
            Err(fault) => {
                if storage.wants_offer(offer) {
                    peers.warn(format_args!(
                        "fetching pages from {leader} failed and will be repeated: {fault}"
                    ));
                }
                storage.finish_offer(offer, Err(fault));
                self.unfinished = Some((image, Instant::now()));
            }
        }
    }
}

/// Fetches pages from `peer` until `image` equals the peer's databases. `image` is the local copy of the databases, and `listing`
/// describes the peer's copy. Fails if the memory limit is exceeded or `is_wanted` returns false.
pub(super) fn fetch(
    peers: &Peers<'_>,
    storage: &Storage,
    image: &mut Image,
    (listing, peer): (&Listing, &mut dyn Peer),
    is_wanted: &dyn Fn() -> bool,
) -> Result<Progress> {
    let (own, total) = (storage.store.bytes(), listing.bytes());
    let mut progress = Progress {
        stage: Stage::Receiving,
        done: 0,
        total,
    };
    let mut reported: Option<Instant> = None;
    let mut count = |bytes| {
        let admitted = storage
            .budget
            .admit_fetched(total, (own + progress.done).saturating_sub(total));
        admitted.map_err(|refusal| Fault::Refused(refusal.to_string()))?;
        if reported.is_none_or(|at| at.elapsed() >= REPORT_EVERY) {
            reported = Some(Instant::now());
            peers.node.callbacks().progress(&progress);
        }
        progress.done = total.min(progress.done + bytes);
        match is_wanted() {
            true => Ok(()),
            false => Err(Fault::Peer("the pages are no longer needed".into())),
        }
    };
    count(0)?;
    let mut copied = storage.store.copy_offer(image, listing, peer, &mut count);
    if copied == Err(Fault::DamagedNode) {
        *image = storage.store.readable_image();
        copied = storage.store.copy_offer(image, listing, peer, &mut count);
    }
    copied?;
    peers.node.callbacks().progress(&progress);
    Ok(progress)
}
