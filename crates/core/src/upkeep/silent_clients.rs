//! Decides when the host of a client with the write lock has vanished. A program that does not read is no such case, because its
//! host answers the kernel's probes. Times are in ms.

/// During a request, a host has vanished after `SILENT_MS` without an answer to `UNANSWERED` probes. The kernel sends a probe every
/// three seconds, and more often if data is waiting.
const SILENT_MS: u32 = 5000;
const UNANSWERED: u32 = 2;
/// Writers wait for 5 s as a rule, and the lock must be free before that. So between requests the host is probed every second, from
/// `QUIET_MS` on. The last probe gets `ANSWER_MS` and a round trip.
const IDLE_SILENT_MS: u32 = 2000;
const QUIET_MS: u32 = 500;
const ANSWER_MS: u64 = 100;

/// What the kernel and the gateway know about a client's connection.
#[repr(C)]
pub struct Contact {
    since_ack: u32,
    since_data: u32,
    /// Probes and retransmissions.
    unanswered: u32,
    round_trip: u32,
    has_request: bool,
}

/// The action to take after a check of a client's connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
pub enum ClientStep {
    #[default]
    Wait,
    ProbeAsUsual,
    ProbeOften,
    Disconnect,
}

impl Contact {
    /// `silent_since` keeps the time at which the host was first found silent, or 0 while it answers.
    pub fn judge(&self, silent_since: &mut u64, now: u64) -> ClientStep {
        let silence = self.since_ack.min(self.since_data);
        let is_silent_for = |ms| self.unanswered >= UNANSWERED && silence >= ms;
        if self.has_request {
            return if is_silent_for(SILENT_MS) {
                ClientStep::Disconnect
            } else {
                ClientStep::Wait
            };
        }
        if !is_silent_for(IDLE_SILENT_MS) {
            *silent_since = 0;
        } else if *silent_since == 0 {
            *silent_since = now;
        } else if now >= *silent_since + ANSWER_MS + u64::from(self.round_trip) {
            return ClientStep::Disconnect;
        }
        if silence >= QUIET_MS {
            ClientStep::ProbeOften
        } else {
            ClientStep::ProbeAsUsual
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ClientStep::{Disconnect, ProbeAsUsual, ProbeOften, Wait};
    use super::*;

    /// Each look has the time, the silence, the unanswered probes and the expected step.
    fn expect(has_request: bool, looks: &[(u64, u32, u32, ClientStep)]) {
        let mut silent_since = 0;
        for &(now, since_ack, unanswered, step) in looks {
            let contact = Contact {
                since_ack,
                since_data: u32::MAX,
                unanswered,
                round_trip: 200,
                has_request,
            };
            assert_eq!(contact.judge(&mut silent_since, now), step, "at {now}");
        }
    }

    #[test]
    fn the_last_probe_of_an_idle_client_gets_a_round_trip() {
        expect(
            false,
            &[
                (499, 499, 0, ProbeAsUsual),
                (500, 500, 0, ProbeOften),
                (2000, 2000, 2, ProbeOften),
                (2299, 2299, 2, ProbeOften),
                (2300, 2300, 2, Disconnect),
            ],
        );
    }

    #[test]
    fn an_answer_ends_the_suspicion() {
        expect(
            false,
            &[
                (2000, 2000, 2, ProbeOften),
                (2100, 10, 0, ProbeAsUsual),
                (4100, 2010, 2, ProbeOften),
            ],
        );
    }

    #[test]
    fn one_lost_probe_is_no_evidence() {
        expect(false, &[(8000, 8000, 1, ProbeOften), (9000, 9000, 1, ProbeOften)]);
        expect(true, &[(9000, 9000, 1, Wait)]);
    }

    #[test]
    fn a_client_with_a_request_gets_longer() {
        expect(true, &[(4999, 4999, 5, Wait), (5000, 5000, 5, Disconnect)]);
    }
}
