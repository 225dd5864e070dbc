//! Opens spare sessions, which answer reads while their session is busy.

use std::sync::Arc;
use std::sync::atomic::Ordering;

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

    fn template(&self) -> Arc<Template> {
        Arc::clone(&self.template.lock())
    }

    #[inline]
    pub(super) fn update_template(&self, core: &Session) {
        let mut template = self.template.lock();
        if !template.describes(core) {
            *template = Arc::new(Template::of(core));
        }
    }
}
