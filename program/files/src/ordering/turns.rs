//! Decides when the mount may change the folder, and when a cut may look at it. It has no I/O, lock or clock.

/// From this many changed bytes on, a cut is due and writers wait for it.
pub(crate) const BACKLOG: usize = 1 << 20;

/// How the cluster takes the cuts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Flow {
    /// Files are not ordered.
    #[default]
    Off,
    Storing,
    /// The cluster has not answered for a long time.
    Stuck,
    /// The last cut has failed, and the next one compares whole files. The program must be able to make room.
    Refused,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Go,
    Wait,
    Fail,
}

#[derive(Default)]
pub(crate) struct Turns {
    pub(crate) flow: Flow,
    /// A cut looks at the folder, or waits to.
    pub(crate) is_paused: bool,
    running: isize,
    backlog: usize,
}

impl Turns {
    /// Begins a change, if the answer is `Go`. One that `adds` nothing to the cluster waits only for the pause.
    pub(crate) fn begin(&mut self, adds: bool) -> Admission {
        let must_wait = self.is_paused || (adds && self.is_due());
        match self.flow {
            Flow::Stuck if must_wait => Admission::Fail,
            _ if must_wait => Admission::Wait,
            _ => {
                self.running += 1;
                Admission::Go
            }
        }
    }

    /// Ends or suspends a change, which has added so many bytes to the next cut.
    pub(crate) fn end(&mut self, bytes: usize) {
        self.running -= 1;
        self.backlog = self.backlog.saturating_add(bytes);
    }

    /// Counts a suspended change as running again although it got no turn, so that its caller can end it. It must change nothing.
    pub(crate) fn resume_to_end(&mut self) {
        self.running += 1;
    }

    pub(crate) fn is_due(&self) -> bool {
        matches!(self.flow, Flow::Storing | Flow::Stuck) && self.backlog >= BACKLOG
    }

    /// Holds new changes back. Returns true once the running ones have ended, so that the folder rests.
    pub(crate) fn pause(&mut self) -> bool {
        self.is_paused = true;
        if self.running <= 0 {
            self.backlog = 0;
        }
        self.running <= 0
    }

    pub(crate) fn refuse(&mut self) {
        if self.flow != Flow::Off {
            self.flow = Flow::Refused;
        }
    }

    pub(crate) fn set_stuck(&mut self, is_stuck: bool) {
        if matches!(self.flow, Flow::Storing | Flow::Stuck) {
            self.flow = if is_stuck { Flow::Stuck } else { Flow::Storing };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_any_order_of_events_a_cut_sees_a_resting_folder_and_has_a_bounded_size() {
        for trace in 0..5_u32.pow(8) {
            let mut turns = Turns {
                flow: Flow::Storing,
                ..Turns::default()
            };
            let (mut running, mut ended, mut is_cutting) = (0, 0, false);
            for step in 0..8 {
                match trace / 5_u32.pow(step) % 5 {
                    0 => match turns.begin(true) {
                        Admission::Go => {
                            assert!(!is_cutting && ended < 2, "{trace}");
                            running += 1;
                        }
                        held => {
                            assert!(turns.is_paused || ended >= 2, "{trace}");
                            assert_eq!(held == Admission::Fail, turns.flow == Flow::Stuck, "{trace}");
                        }
                    },
                    1 if running > 0 => {
                        turns.end(BACKLOG / 2);
                        (running, ended) = (running - 1, ended + 1);
                    }
                    2 => {
                        is_cutting = turns.pause();
                        assert_eq!(is_cutting, running == 0, "{trace}");
                        ended *= i32::from(!is_cutting);
                    }
                    3 => (turns.is_paused, is_cutting) = (false, false),
                    _ => turns.set_stuck(turns.flow == Flow::Storing),
                }
            }
        }
    }
}
