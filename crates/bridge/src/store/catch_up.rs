//! Helps a lagging member catch up. Instead of a full snapshot, the leader can send an *offer*, which names a version of the
//! databases. The member then fetches that version's pages from the leader. This module passes the offer from the event loop to the
//! thread that fetches the pages, and passes the result back.

use std::slice;

use dqlitepy_core::store::{Fault, Image, Result};

use super::Storage;
use super::outcome::{Outcome, Reason, reported};
use super::requests::Text;
use crate::boundary::or_default;
use crate::pages::offer_in;

unsafe extern "C" {
    /// Only increments an atomic counter.
    safe fn glue_schema_replaced();
}

#[derive(Default)]
pub(super) struct CatchUp {
    /// The id of the leader's newest offer (a version of the databases whose pages this member may fetch), or 0 if there is none.
    offer: u64,
    leader: String,
    is_taken: bool,
    result: Option<Result<Image>>,
}

impl Storage {
    /// The leader can offer this lagging node a version of the databases to fetch instead of a snapshot. Returns the id of the
    /// newest such offer, and the leader's address. Returns None if there is no offer, or an earlier call has already returned it.
    pub fn take_offer(&self) -> Option<(u64, String)> {
        let mut catch_up = self.catch_up.lock();
        let waits = catch_up.offer != 0 && !std::mem::replace(&mut catch_up.is_taken, true);
        waits.then(|| (catch_up.offer, catch_up.leader.clone()))
    }

    /// Returns true if dqlite is running and `offer` is still the id of the leader's newest offer. An offer names a version of the
    /// databases that this lagging node can fetch instead of a snapshot.
    pub fn wants_offer(&self, offer: u64) -> bool {
        self.catch_up.lock().offer == offer && !self.is_closed()
    }

    /// Records the result of fetching a version of the databases from the leader. `offer` is the id under which the leader offered
    /// that version. The error `Fault::Refused` makes this node fail and stop. After any other error, the leader sends an offer
    /// again.
    pub fn finish_offer(&self, offer: u64, result: Result<Image>) {
        let mut catch_up = self.catch_up.lock();
        if catch_up.offer == offer {
            catch_up.result = Some(result);
        }
    }

    /// Replaces all databases with `image`, another member's copy as of log index `index`, bypassing the raft log. Returns false
    /// and replaces nothing if this node has already applied a write with a higher index.
    pub fn replace(&self, image: Image, index: u64) -> bool {
        let is_replaced = self.store.replace(image, index);
        glue_schema_replaced();
        self.count_data();
        is_replaced
    }

    pub(super) fn take_fetched(&self, offer: u64) -> Option<Image> {
        let catch_up = std::mem::take(&mut *self.catch_up.lock());
        catch_up.result.filter(|_| catch_up.offer == offer)?.ok()
    }
}

/// If the snapshot only names an offer, has its pages fetched. GLUE_WOULD_BLOCK until that has ended, and GLUE_DONE for a whole
/// snapshot.
// SAFETY: no other code defines the names that this file exports.
#[unsafe(no_mangle)]
extern "C" fn glue_store_catch_up(
    storage: &Storage,
    snapshot: *const u8,
    size: usize,
    leader: Text,
    reason: Reason,
) -> Outcome {
    reported(reason, || {
        // SAFETY: the glue passes so many bytes.
        let Some(offer) = offer_in(unsafe { slice::from_raw_parts(snapshot, size) }) else {
            return Ok(());
        };
        let mut catch_up = storage.catch_up.lock();
        if catch_up.offer != offer {
            *catch_up = CatchUp {
                offer,
                leader: String::from_utf8_lossy(leader.bytes()).into_owned(),
                ..CatchUp::default()
            };
            storage.store.wake();
        }
        match &catch_up.result {
            None => Err(Fault::WouldBlock),
            Some(result) => result.as_ref().map(drop).map_err(Fault::clone),
        }
    })
}

#[unsafe(no_mangle)]
extern "C" fn glue_store_cancel_catch_up(storage: &Storage) {
    reported(None, || {
        *storage.catch_up.lock() = CatchUp::default();
        Ok(())
    });
}

/// Before `glue_store_catch_up`, newest first: an entry that is not applied, whose pages need not be fetched. False: `most` bytes
/// are reached.
#[unsafe(no_mangle)]
extern "C" fn glue_store_keep_unapplied(storage: &Storage, entry: *const u8, size: usize, most: u64) -> bool {
    // SAFETY: the glue passes so many bytes.
    let entry = unsafe { slice::from_raw_parts(entry, size) };
    or_default(|| storage.store.keep_unapplied(entry, most))
}
