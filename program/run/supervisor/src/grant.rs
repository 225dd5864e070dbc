//! Holds one grant of a lease, and sends its deadlines to the reapers whose processes depend on it.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use dqlitepy_instance::{Deadlines, Order, Tenure};
use dqlitepy_serve::lock;
use rustix::net::{SendFlags, send};

use super::clock;
use super::descendants::GRACE;

/// A message to a reaper: both deadlines in microseconds.
pub(super) type Notice = [u8; 16];

pub(super) struct Grant {
    pub(super) token: String,
    state: Mutex<State>,
    departures: Condvar,
}

struct State {
    tenure: Tenure,
    successor: Option<String>,
    is_ending: bool,
    reapers: Vec<Arc<UnixStream>>,
}

pub(super) fn deadlines_in(notice: Notice) -> Deadlines {
    let both = u128::from_le_bytes(notice);
    let [terminate, kill] = [both >> 64, both].map(|micros| Duration::from_micros(micros as u64));
    Deadlines { terminate, kill }
}

impl State {
    fn notify(&self) {
        let Deadlines { terminate, kill } = self.tenure.deadlines();
        let terminate = if self.is_ending { 0 } else { terminate.as_micros() };
        let notice: Notice = (terminate << 64 | kill.as_micros()).to_le_bytes();
        for reaper in &self.reapers {
            // A reaper that does not read keeps its earlier deadlines.
            let _ = send(&**reaper, &notice, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
        }
    }
}

impl Grant {
    pub(super) fn new(token: String, tenure: Tenure) -> Arc<Self> {
        Arc::new(Self {
            token,
            state: Mutex::new(State {
                tenure,
                successor: None,
                is_ending: false,
                reapers: Vec::new(),
            }),
            departures: Condvar::new(),
        })
    }

    /// Takes the tenure that the library reports now.
    pub(super) fn update(&self, tenure: Tenure) {
        let (mut state, now) = (lock(&self.state), clock::now());
        // After the first deadline the reapers are ending the program, and a late renewal cannot undo that.
        if tenure.deadlines().order(now) == Order::Kill || state.tenure.deadlines().order(now) == Order::Run {
            state.tenure = tenure;
        }
        state.notify();
    }

    pub(super) fn set_successor(&self, successor: Option<String>) {
        lock(&self.state).successor = successor;
    }

    pub(super) fn is_valid(&self) -> bool {
        lock(&self.state).tenure.deadlines().order(clock::now()) == Order::Run
    }

    /// Returns whether the reapers have to kill their processes by now.
    pub(super) fn is_over(&self) -> bool {
        lock(&self.state).tenure.deadlines().order(clock::now()) == Order::Kill
    }

    /// Returns the host that waits for a planned switch.
    pub(super) fn successor(&self) -> Option<String> {
        lock(&self.state).successor.clone()
    }

    /// Keeps a reaper informed, and returns when it has closed its connection.
    pub(super) fn attend(&self, reaper: &Arc<UnixStream>) {
        let mut state = lock(&self.state);
        state.reapers.push(Arc::clone(reaper));
        state.notify();
        drop(state);
        let _ = io::copy(&mut &**reaper, &mut io::sink());
        lock(&self.state).reapers.retain(|other| !Arc::ptr_eq(other, reaper));
        self.departures.notify_all();
    }

    /// Ends the attached programs, and waits for them.
    pub(super) fn end_processes(&self) {
        let mut state = lock(&self.state);
        state.is_ending = true;
        state.notify();
        let patience = GRACE + Duration::from_secs(1);
        drop(
            self.departures
                .wait_timeout_while(state, patience, |state| !state.reapers.is_empty()),
        );
    }
}
