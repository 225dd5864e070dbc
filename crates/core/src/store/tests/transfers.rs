//! Copies one member's databases to another member. It sends a whole snapshot, sends only the pages that differ, or replaces the
//! databases as a repair does.

use super::member::{Member, bytes_of, joined};
use super::model::{Log, below, chance, note};
use crate::store::image::STAGED;
use crate::store::offers::question;
use crate::store::{Fault, Image, Listing, Peer, Result, Store};

pub(super) struct Link<'a> {
    source: &'a Store,
    answer: Vec<u8>,
    /// The number of requests after which the connection breaks.
    pub(super) lasts: usize,
    pages_sent: usize,
}

impl<'a> Link<'a> {
    pub(super) fn to(source: &'a Member) -> Self {
        Self {
            source: &source.store,
            answer: Vec::new(),
            lasts: usize::MAX,
            pages_sent: 0,
        }
    }

    pub(super) fn copy(&mut self, store: &Store, image: &mut Image) -> Result<u64> {
        let listing = Listing::of(self, None)?;
        let copied = store.copy_offer(image, &listing, self, &mut |_| Ok(()));
        self.lasts = usize::MAX;
        listing.close(self);
        copied.map(|()| listing.index)
    }
}

impl Peer for Link<'_> {
    fn ask(&mut self, question: &[u8]) -> Result<&[u8]> {
        self.lasts = self.lasts.checked_sub(1).ok_or(Fault::Peer("broken".into()))?;
        self.answer = bytes_of(self.source, &self.source.answer(question)?)?;
        if question.starts_with(&question::PAGES.to_le_bytes()) {
            self.pages_sent += question.len() / 8 - 3;
        }
        Ok(&self.answer)
    }
}

/// Counts the non-zero pages at log index `to` that differ from those at log index `from`.
fn differing(log: &Log, from: u64, to: u64) -> usize {
    let pairs = log.at(from).after.iter().zip(&log.at(to).after);
    let pages = pairs.flat_map(|(old, new)| new.iter().enumerate().map(|(at, stamp)| (old.get(at), stamp)));
    pages.filter(|(old, new)| *old != Some(*new) && **new != 0).count()
}

impl Member {
    /// Catches this member up by copying the databases of `source`, a member that is ahead, instead of applying the log.
    pub(super) fn catch_up(&mut self, source: &mut Self, log: &Log) {
        if chance(25) {
            note("whole snapshot");
            let offer = source.store.offer().unwrap();
            let snapshot = joined(&source.store.export_offer(&offer).unwrap());
            source.store.withdraw(offer.id);
            let image = self.store.receive(&mut &snapshot[..], source.applied).unwrap();
            return self.install(image, source.applied, log);
        }
        let (mut image, mut sent, mut has_moved) = (self.store.image(), 0, false);
        loop {
            let mut link = Link::to(source);
            link.lasts = if chance(50) { 1 + below(6) } else { usize::MAX };
            let copied = link.copy(&self.store, &mut image);
            sent += link.pages_sent;
            match copied {
                Ok(index) => break assert_eq!(index, source.applied),
                Err(fault) => assert_eq!(fault, Fault::Peer("broken".into())),
            }
            note("resumed");
            self.continue_snapshot().unwrap();
            self.release_space();
            if chance(50) && source.applied < log.last() {
                source.apply_up_to(log, source.applied + 1);
                has_moved = true;
            }
        }
        if !has_moved && !image.keys().any(|name| name.ends_with(STAGED)) {
            note("only differing pages");
            assert_eq!(sent, differing(log, self.index(), source.applied));
        }
        self.install(image, source.applied, log);
    }

    /// Replaces this member's databases with a copy of those of `source`, which may have applied more or fewer log entries.
    /// Returns false, and replaces nothing, if the copy is older than the last change to this member's databases.
    pub(super) fn replace_from(&mut self, source: &Self) -> bool {
        let mut image = self.store.readable_image();
        let last_change = self.store.hold(true);
        let index = Link::to(source).copy(&self.store, &mut image).unwrap();
        let is_replaced = self.store.replace(image, index);
        assert_eq!(is_replaced, index >= last_change);
        note(match is_replaced {
            true if index >= self.applied => "replaced by a later state",
            true => "replaced by an earlier state",
            false => "not replaced",
        });
        if is_replaced {
            self.replaced = index;
        }
        is_replaced
    }
}
