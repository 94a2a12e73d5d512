//! Decides whether a signal that the holder has received must be forwarded to the job.
//!
//! A service manager signals every process of a service, so the job has then received the signal
//! already, and many programs abandon their cleanup on a second one. The supervisor recognizes this
//! case because it receives the signal too, at about the same time as the holder.

use std::{collections::VecDeque, time::Duration};

use rustix::process::Signal;

use super::signals::is_stop_request;

/// The signals that have reached only the holder or only the supervisor so far, oldest first. Each
/// has the time at which the supervisor learned of it.
#[derive(Default)]
pub(super) struct Relay {
    at_holder: VecDeque<(Signal, Duration)>,
    at_supervisor: VecDeque<(Signal, Duration)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Decision {
    /// Only the holder has received the signal.
    Forward(Signal),
    /// The signal was sent to all processes.
    Broadcast(Signal),
}

impl Relay {
    pub(super) fn holder_received(&mut self, signal: Signal, now: Duration) {
        self.at_holder.push_back((signal, now));
    }

    pub(super) fn supervisor_received(&mut self, signal: Signal, now: Duration) {
        self.at_supervisor.push_back((signal, now));
    }

    /// Returns the decision on the holder's oldest signal, once it can be made.
    pub(super) fn decide(&mut self, now: Duration) -> Option<Decision> {
        // A signal that was sent to the supervisor alone must not match a later one to the holder.
        self.at_supervisor.retain(|&(_, at)| now.saturating_sub(at) < HOLDER_DELAY_MAX);
        let &(signal, at) = self.at_holder.front()?;
        let decision = match self.at_supervisor.iter().position(|&(own, _)| own == signal) {
            Some(index) => {
                self.at_supervisor.remove(index);
                Decision::Broadcast(signal)
            }
            None if now.saturating_sub(at) >= BROADCAST_TIME => Decision::Forward(signal),
            None => return None,
        };
        self.at_holder.pop_front();
        Some(decision)
    }

    /// Returns whether either process has received a request to stop that has not been decided or
    /// forgotten yet.
    pub(super) fn is_stop_pending(&self) -> bool {
        self.at_holder.iter().chain(&self.at_supervisor).any(|&(signal, _)| is_stop_request(signal))
    }
}

/// The time that a service manager may take to signal all processes. A signal that only the holder
/// has received reaches the job this much later.
pub(super) const BROADCAST_TIME: Duration = Duration::from_millis(200);
/// The time that the holder may take to report a signal, on a busy machine.
const HOLDER_DELAY_MAX: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_signal_that_both_receive_in_time_is_a_broadcast() {
        let ms = Duration::from_millis;
        let mut relay = Relay::default();
        // The supervisor gets the signal within `BROADCAST_TIME` of the holder.
        relay.holder_received(Signal::TERM, ms(0));
        assert_eq!(relay.decide(ms(100)), None);
        relay.supervisor_received(Signal::TERM, ms(100));
        assert_eq!(relay.decide(ms(100)), Some(Decision::Broadcast(Signal::TERM)));

        // Only the holder gets SIGTERM, which is forwarded after 200 ms. Both get SIGHUP, whose
        // decision waits behind that of SIGTERM.
        relay.supervisor_received(Signal::HUP, ms(200));
        relay.holder_received(Signal::TERM, ms(300));
        relay.holder_received(Signal::HUP, ms(300));
        assert!(relay.is_stop_pending());
        assert_eq!(relay.decide(ms(500)), Some(Decision::Forward(Signal::TERM)));
        assert_eq!(relay.decide(ms(500)), Some(Decision::Broadcast(Signal::HUP)));

        // The two are more than `HOLDER_DELAY_MAX` apart, so they are separate signals.
        relay.supervisor_received(Signal::INT, ms(1_000));
        relay.holder_received(Signal::INT, ms(3_000));
        assert_eq!(relay.decide(ms(3_200)), Some(Decision::Forward(Signal::INT)));
        assert!(!relay.is_stop_pending());
    }
}
