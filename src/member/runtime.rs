//! The thread of an instance, which does what its steward decides.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use slog::{error, warn};

use super::{
    MemberError,
    instance::{Instance, Todo},
    steward::Errand,
};
use crate::{
    driver::{Hosts, SystemClock},
    tcp::{TcpHandle, TcpRefusal},
};

/// Why the thread looks at everything now.
#[derive(Debug)]
pub(super) enum News {
    /// Somebody has asked or answered, or something has changed.
    Heard,
    Stop,
}

#[derive(Debug)]
pub(super) struct Runtime {
    pub(super) instance: Instance,
    pub(super) hosts: Hosts,
    pub(super) transport: TcpHandle,
    pub(super) clock: SystemClock,
}

impl Runtime {
    /// Goes on until the instance is stopped. Returns why it has ended, if it has before.
    pub(super) fn run(
        mut self,
        news: &Receiver<News>,
        wake: Sender<News>,
    ) -> Result<(), MemberError> {
        let resting = self.post_lookout(wake);
        let mut awake_until = Duration::ZERO;
        loop {
            let now = self.clock.now().mono;
            let rests = now >= awake_until && self.instance.steward.lock().may_rest(now);
            resting.store(rests, Ordering::Relaxed);
            match news.recv_timeout(if rests { REST } else { TURN }) {
                Ok(News::Heard) | Err(RecvTimeoutError::Timeout) => {}
                Ok(News::Stop) | Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
            if rests {
                self.instance.forget_status();
                // One turn asks for a status, and the next one has it.
                awake_until = self.clock.now().mono + TURN;
            }
            if let Err(why) = self.turn() {
                error!(self.instance.logger, "the instance ends"; "why" => %why);
                self.instance.steward.lock().end(why.to_string());
                self.hosts.close(why.to_string());
                return Err(why);
            }
        }
    }

    /// While the flag is set, the member's loop looks whether the steward is needed: that thread
    /// wakes for heartbeats anyway.
    fn post_lookout(&self, wake: Sender<News>) -> Arc<AtomicBool> {
        let resting = Arc::new(AtomicBool::new(false));
        let (rests, steward) = (Arc::clone(&resting), Arc::clone(&self.instance.steward));
        let (clock, mut look_at) = (self.clock.handle(), Duration::ZERO);
        self.hosts.show_to(move |node| {
            let now = clock.now();
            if node.is_some() && (now < look_at || !rests.load(Ordering::Relaxed)) {
                return;
            }
            look_at = now + TURN;
            let both = node.zip(steward.try_lock());
            if !both.is_some_and(|(node, it)| it.may_rest(now) && it.knows(&node.status())) {
                // If there is no room, it is woken anyway.
                let _ = wake.try_send(News::Heard);
            }
        });
        resting
    }

    fn turn(&mut self) -> Result<(), MemberError> {
        let refused = self.transport.status().inbound.refused;
        if refused.contains_key(&TcpRefusal::OtherReceiver) {
            self.instance.steward.lock().set_missed();
        }
        let now = self.clock.now().mono;
        let Todo { errands, host } = self.instance.turn(now, self.hosts.take_ended())?;
        if let Some(host) = host {
            self.hosts.put(host).map_err(MemberError::Thread)?;
        }
        for errand in errands {
            match errand {
                Errand::Ask(address, question) => self.transport.ask(address, question),
                Errand::Dial(id, address) => {
                    if let Err(why) = self.transport.relocate(id, &address) {
                        let logger = &self.instance.logger;
                        warn!(logger, "a member is not dialed"; "peer" => %id, "why" => %why);
                    }
                }
                Errand::HangUp(id) => self.transport.disconnect(id),
                Errand::Found(..) | Errand::Join(_) | Errand::Change(_) => {}
            }
        }
        Ok(())
    }
}

/// How often it is looked what is to be done, though there is no news.
const TURN: Duration = Duration::from_millis(100);
/// The same while all is well.
const REST: Duration = Duration::from_secs(2);
