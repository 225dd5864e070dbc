//! Lets one thread interrupt a blocking call that another thread is making.

use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::error::{Error, Kind, Result};
use crate::net::Waker;

/// Wakes a thread that is blocked in a call.
pub trait Wake: Send {
    fn wake(&self);
    /// Returns true while a thread may still be waiting. `WakeSlot` discards wakers that return false.
    fn is_alive(&self) -> bool;
}

impl Wake for Waker {
    fn wake(&self) {
        Self::wake(self);
    }

    fn is_alive(&self) -> bool {
        Self::is_alive(self)
    }
}

/// A handle through which another thread interrupts a blocking call. The call registers a waker (`Wake`) for each wait, and an
/// interrupt invokes all wakers. Concurrent calls each need their own `WakeSlot`, created with `child`.
#[derive(Default)]
pub struct WakeSlot {
    state: Mutex<State>,
    /// Notified when this `WakeSlot` is interrupted or closed, to wake the calls that sleep in `pause`.
    ended: Condvar,
}

#[derive(Default)]
struct State {
    /// The error that all calls return once the `WakeSlot` has been closed. None while it is open.
    closed: Option<Error>,
    /// Whether the current call has been interrupted. Later calls are not affected.
    interrupted: bool,
    under_way: bool,
    /// The token that can cancel the current call.
    cancel: Option<Arc<Cancel>>,
    wakers: Vec<Box<dyn Wake>>,
    /// The interrupt handles that are closed when this one is closed.
    children: Vec<Weak<WakeSlot>>,
    /// How many times `interrupt_children` has been called.
    interrupts: u64,
}

/// A token that cancels one particular call, even before the call has begun.
#[derive(Default)]
pub struct Cancel {
    cancelled: AtomicBool,
}

thread_local! {
    /// The token that can cancel this thread's current call.
    static COVER: RefCell<Option<Arc<Cancel>>> = const { RefCell::new(None) };
}

/// A guard that clears the thread-local cancellation token (`COVER`) on drop, even after a panic.
struct Uncover;

impl Drop for Uncover {
    fn drop(&mut self) {
        let _ = COVER.try_with(RefCell::take);
    }
}

impl Cancel {
    /// Runs `body` with this cancellation token installed in a thread-local, where the calls inside `body` find it.
    pub fn cover<T>(self: &Arc<Self>, body: impl FnOnce() -> T) -> T {
        COVER.set(Some(Arc::clone(self)));
        let _uncover = Uncover;
        body()
    }

    /// Marks the token as cancelled. If the call that uses this token has not begun yet, it fails as soon as it begins.
    pub fn set(&self) {
        self.cancelled.store(true, Ordering::Release);
    }

    /// Returns the cancellation token of this thread's current call, if any. Fails if the token is already cancelled.
    pub fn of_this_thread() -> Result<Option<Arc<Self>>> {
        // A thread whose variables are gone calls as it ends, and no call of a queue's is made there.
        let cancel = COVER.try_with(|cover| cover.borrow().clone()).ok().flatten();
        match &cancel {
            Some(cancel) if cancel.cancelled.load(Ordering::Acquire) => Err(cancelled()),
            _ => Ok(cancel),
        }
    }
}

/// Returns the error for an interrupted call.
pub fn interrupted() -> Error {
    Error::new(Kind::Interrupted, "the call was interrupted")
}

/// Returns the error for a call that was cancelled before it began.
pub fn cancelled() -> Error {
    Error::new(Kind::Interrupted, "the call was cancelled; nothing was changed")
}

impl WakeSlot {
    /// Makes all current and later blocking calls that use this interrupt handle, or one of its children, fail with `why`.
    pub fn close(&self, why: Error) {
        let children = {
            let mut state = self.state.lock();
            state.closed.get_or_insert(why.clone());
            state.wake_all();
            self.ended.notify_all();
            std::mem::take(&mut state.children)
        };
        for child in children.iter().filter_map(Weak::upgrade) {
            child.close(why.clone());
        }
    }

    /// Registers the interrupt handle `child`, so that it is closed when `self` is closed.
    pub fn adopt(&self, child: &Arc<Self>) -> Result<()> {
        let mut state = self.state.lock();
        state.check()?;
        state.children.retain(|child| child.strong_count() > 0);
        state.children.push(Arc::downgrade(child));
        Ok(())
    }

    /// Creates a new `WakeSlot` (an interrupt handle for blocking calls) that is closed when `self` is closed.
    pub fn child(&self) -> Result<Arc<Self>> {
        let child = Arc::default();
        self.adopt(&child)?;
        Ok(child)
    }

    /// Runs `body` with a new child `WakeSlot`, so that `interrupt_children` can interrupt `body`. If `body` fails after an
    /// interrupt, the error becomes `Kind::Interrupted`. `Kind::Unknown` stays unchanged, because it means that the operation may
    /// have taken effect.
    pub fn call<T>(&self, body: impl FnOnce(&Arc<Self>) -> Result<T>) -> Result<T> {
        let slot = self.child()?;
        slot.enter()?;
        let done = body(&slot);
        match (slot.leave(), done) {
            (true, Err(error)) if error.kind() != Kind::Unknown => Err(interrupted()),
            (_, done) => done,
        }
    }

    /// Interrupts the current call of each child `WakeSlot` (see `child` and `adopt`).
    pub fn interrupt_children(&self) {
        let children = {
            let mut state = self.state.lock();
            state.interrupts += 1;
            state.children.clone()
        };
        for child in children.iter().filter_map(Weak::upgrade) {
            child.interrupt();
        }
    }

    /// Returns how many times `interrupt_children` has been called. A caller compares the count before and after waiting for a
    /// lock, to detect an interrupt during the wait.
    #[inline]
    pub fn interrupts(&self) -> u64 {
        self.state.lock().interrupts
    }

    /// Marks the start of a call that `interrupt` can end. Fails if this thread's `Cancel` token is already cancelled.
    pub fn enter(&self) -> Result<()> {
        let mut state = self.state.lock();
        state.cancel = Cancel::of_this_thread()?;
        state.under_way = true;
        state.interrupted = false;
        Ok(())
    }

    /// Attaches this thread's cancellation token to the call in progress, which another thread may have started. Fails if the
    /// token is already cancelled.
    #[inline]
    pub fn go_on(&self) -> Result<()> {
        let mut state = self.state.lock();
        state.cancel = Cancel::of_this_thread()?;
        Ok(())
    }

    /// Marks the end of the current call. Returns true if an interrupt arrived during the call, even if the call succeeded.
    pub fn leave(&self) -> bool {
        let mut state = self.state.lock();
        state.under_way = false;
        std::mem::take(&mut state.interrupted)
    }

    /// Interrupts the current call, if there is one.
    pub fn interrupt(&self) {
        self.interrupt_if(|_| true);
    }

    /// Cancels the call that belongs to the token `cancel`, whether or not it has begun.
    pub fn cancel(&self, cancel: &Arc<Cancel>) {
        cancel.set();
        self.interrupt_if(|state| state.cancel.as_ref().is_some_and(|it| Arc::ptr_eq(it, cancel)));
    }

    fn interrupt_if(&self, meant: impl FnOnce(&State) -> bool) {
        let mut state = self.state.lock();
        if state.under_way && meant(&state) {
            state.interrupted = true;
            state.wake_all();
            self.ended.notify_all();
        }
    }

    pub fn is_under_way(&self) -> bool {
        self.state.lock().under_way
    }

    /// Sleeps for `time`. Returns early with an error if this `WakeSlot` is interrupted or closed.
    pub fn pause(&self, time: Duration) -> Result<()> {
        let until = Instant::now() + time;
        let mut state = self.state.lock();
        loop {
            state.check()?;
            if self.ended.wait_until(&mut state, until).timed_out() {
                return state.check();
            }
        }
    }

    #[inline]
    pub fn check(&self) -> Result<()> {
        self.state.lock().check()
    }

    /// Registers a waker to call when this interrupt handle is interrupted or closed. Fails if that has already happened.
    pub fn watch(&self, by: Box<dyn Wake>) -> Result<()> {
        let mut state = self.state.lock();
        state.check()?;
        state.wakers.retain(|waker| waker.is_alive());
        state.wakers.push(by);
        Ok(())
    }

    /// Swaps the watched connections of two slots, after their idle sessions have exchanged connections.
    pub fn exchange_watched(&self, other: &Self) {
        let own = std::mem::take(&mut self.state.lock().wakers);
        let others = std::mem::replace(&mut other.state.lock().wakers, own);
        self.state.lock().wakers.extend(others);
    }
}

impl State {
    #[inline]
    fn check(&self) -> Result<()> {
        match &self.closed {
            Some(why) => Err(why.clone()),
            None if self.interrupted => Err(interrupted()),
            None => Ok(()),
        }
    }

    fn wake_all(&mut self) {
        for waker in self.wakers.drain(..) {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn children_end_with_their_parent_and_alone() {
        let parent = WakeSlot::default();
        let (one, other) = (Arc::new(WakeSlot::default()), Arc::new(WakeSlot::default()));
        parent.adopt(&one).unwrap();
        parent.adopt(&other).unwrap();
        one.close(Error::new(Kind::Shutdown, "one"));
        assert_eq!(one.check().unwrap_err().message(), "one");
        assert!(other.check().is_ok() && parent.check().is_ok());
        parent.close(Error::new(Kind::Shutdown, "all"));
        assert_eq!(one.check().unwrap_err().message(), "one");
        assert_eq!(other.check().unwrap_err().message(), "all");
        assert!(parent.adopt(&one).is_err());
    }

    #[test]
    fn an_interrupt_ends_only_the_call_under_way() {
        let slot = Arc::new(WakeSlot::default());
        slot.interrupt();
        slot.enter().unwrap();
        assert!(slot.check().is_ok());
        let sleeping = Arc::clone(&slot);
        let sleeper = std::thread::spawn(move || sleeping.pause(Duration::from_secs(20)));
        let began = Instant::now();
        slot.interrupt();
        assert_eq!(sleeper.join().unwrap().unwrap_err().kind(), Kind::Interrupted);
        assert!(began.elapsed() < Duration::from_secs(10));
        assert!(slot.leave());
        slot.enter().unwrap();
        assert!(slot.check().is_ok());
        assert!(!slot.leave());
    }

    #[test]
    fn a_cancel_ends_the_call_that_it_covers_and_no_other() {
        let slot = WakeSlot::default();
        let (early, late) = (Arc::new(Cancel::default()), Arc::new(Cancel::default()));
        slot.cancel(&early);
        assert_eq!(early.cover(|| slot.enter()).unwrap_err().kind(), Kind::Interrupted);
        assert!(!slot.leave());
        late.cover(|| slot.enter()).unwrap();
        slot.cancel(&early);
        assert!(slot.check().is_ok());
        slot.cancel(&late);
        assert_eq!(slot.check().unwrap_err().kind(), Kind::Interrupted);
        assert!(slot.leave());
        // The thread itself is free again.
        slot.enter().unwrap();
        slot.cancel(&late);
        assert!(slot.check().is_ok() && !slot.leave());
    }
}
