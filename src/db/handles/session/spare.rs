//! Opens spare sessions, which answer reads while their session is busy.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use parking_lot::MutexGuard;

use super::{BUSY_IS_SET, SharedSession};
use crate::db::session::Session;
use crate::db::session::template::Template;
use crate::error::Result;

impl SharedSession {
    /// Returns an unconnected session with this one's settings, or None if this one has temporary state. Waits for no call.
    pub(crate) fn open_spare(&self) -> Result<Option<Self>> {
        self.check_open()?;
        let template = self.template();
        if template.has_objects {
            return Ok(None);
        }
        let (connector, wake) = (Arc::clone(&self.connector), self.wake.child()?);
        let mut spare = Self::unconnected(&self.database, connector, wake, self.timeout.clone())?;
        if template.apply(spare.core.get_mut()) {
            *spare.busy_ms.get_mut() = BUSY_IS_SET;
        }
        // Even bounded reads then see the commits of this session, and never go back in time.
        spare.core.get_mut().reads = Arc::clone(&self.reads);
        spare.reads = Arc::clone(&self.reads);
        *spare.template.get_mut() = template;
        *spare.max_result.get_mut() = self.max_result();
        *spare.defers_prepare.get_mut() = self.defers_prepare.load(Ordering::Relaxed);
        Ok(Some(spare.of_node(Arc::clone(&self.node_calls))))
    }

    /// Returns true if `spare` comes from `open_spare`, and neither session has changed its settings since.
    pub(crate) fn matches(&self, spare: &Self) -> bool {
        !std::ptr::eq(self, spare)
            && Arc::ptr_eq(&self.template(), &spare.template())
            && self.timeout.own_ms() == spare.timeout.own_ms()
            && self.max_result() == spare.max_result()
    }

    /// Gives one of this session's spares the last rowid, and the connections if both sessions are idle. Waits for no call.
    pub(crate) fn equip(self: &Arc<Self>, spare: &Arc<Self>) {
        spare.lender.get_or_init(|| Arc::downgrade(self));
        let rowid = *self.rowid.lock();
        *spare.rowid.lock() = rowid;
        if let Some(mut core) = self.idle_core()
            && self.hold.try_lock().is_some_and(|hold| hold.is_none())
        {
            self.take_back(&mut core, Some(spare));
            *spare.rowid.lock() = core.rowid_for_spare();
            if let Some(mut its_core) = spare.idle_core()
                && self.matches(spare)
                && core.lend(&mut its_core)
            {
                *self.borrower.lock() = Some(Arc::downgrade(spare));
            }
        }
    }

    /// Runs before each call: a spare gets its lender's rowid, and a lender takes its connections back. A spare that is in
    /// use keeps the connections, and the lender then opens new ones.
    #[inline]
    pub(super) fn prepare_for_spares(&self, core: &mut Session) {
        match self.lender.get() {
            Some(lender) => {
                core.give_rowid(*self.rowid.lock());
                core.settings.lacks_counters = !lender.upgrade().is_some_and(|it| it.has_lent_to(self));
            }
            None => self.take_back(core, None),
        }
    }

    fn has_lent_to(&self, spare: &Self) -> bool {
        let borrower = self.borrower.lock();
        borrower.as_ref().is_some_and(|it| std::ptr::eq(it.as_ptr(), spare))
    }

    /// Ends the loan of the connections, unless `keeper` has them.
    #[inline]
    fn take_back(&self, core: &mut Session, keeper: Option<&Arc<Self>>) {
        let stays = |borrower: &Weak<Self>| keeper.is_some_and(|it| std::ptr::eq(Arc::as_ptr(it), borrower.as_ptr()));
        let borrower = self.borrower.lock().take_if(|it| !stays(it));
        if let Some(spare) = borrower.and_then(|it| it.upgrade())
            && let Some(mut its_core) = spare.idle_core()
            && self.template().describes(&its_core)
        {
            core.take_back(&mut its_core);
        }
    }

    /// Returns this spare's borrowed connections to the lender, so that they outlast the spare.
    pub(super) fn give_back(&self) {
        if let Some(lender) = self.lender.get().and_then(Weak::upgrade)
            && let Some(mut core) = lender.idle_core()
            && lender.has_lent_to(self)
        {
            lender.take_back(&mut core, None);
        }
    }

    fn idle_core(&self) -> Option<MutexGuard<'_, Session>> {
        self.core
            .try_lock()
            .filter(|_| !self.is_streaming() && !self.is_closed())
    }

    fn template(&self) -> Arc<Template> {
        Arc::clone(&self.template.lock())
    }

    #[inline]
    pub(super) fn update_template(&self, core: &Session) {
        if core.given_rowid.is_none() {
            *self.rowid.lock() = core.rowid_for_spare();
        }
        let mut template = self.template.lock();
        if !template.describes(core) {
            *template = Arc::new(Template::of(core));
        }
    }
}
