//! Hosts that follow each other on one loop, for the same handles and sockets.

use std::{fmt, io, sync::Arc};

use parking_lot::Mutex;

use super::{Crew, DISK_PATIENCE, Helpers, Hosted};
use crate::{
    client::Shared,
    driver::{Host, Vacancy, VacancyMeter},
    net::LoopHandle,
    node::{Ended, Node},
};

/// The hosts of a member, one after the other.
#[derive(Clone, Debug)]
pub(crate) struct Hosts {
    helpers: Helpers,
    next: Arc<Mutex<Next>>,
}

/// The loop's side of them.
pub(super) struct Succession {
    vacancy: Vacancy,
    next: Arc<Mutex<Next>>,
    shared: Arc<Shared>,
}

/// What is to follow, and what was.
#[derive(Debug, Default)]
struct Next {
    hosted: Option<Hosted>,
    ended: Option<Ended>,
    /// Why no other one follows.
    over: Option<String>,
    lookout: Option<Lookout>,
}

/// Is shown the node after each turn, and nothing when that has gone.
#[expect(clippy::type_complexity, reason = "this is its name")]
struct Lookout(Box<dyn FnMut(Option<&Node>) + Send>);

impl Hosts {
    /// Runs this one next.
    pub(crate) fn put(&self, host: Host) -> io::Result<()> {
        let hosted = self.helpers.take_on(host)?;
        self.next.lock().hosted = Some(hosted);
        self.helpers.mailbox.nudge();
        Ok(())
    }

    /// The loop shows its node after each turn, and nothing when that has gone: so nobody has to
    /// wake up to see that nothing has changed. `look` must not block.
    pub(crate) fn show_to(&self, look: impl FnMut(Option<&Node>) + Send + 'static) {
        self.next.lock().lookout = Some(Lookout(Box::new(look)));
    }

    /// On which the member's sockets are served.
    pub(crate) fn sockets(&self) -> &LoopHandle {
        &self.helpers.sockets
    }

    /// Why the last one has ended, once.
    pub(crate) fn take_ended(&self) -> Option<Ended> {
        self.next.lock().ended.take()
    }

    /// No other one follows: whoever asks for something is told why.
    pub(crate) fn close(&self, why: String) {
        self.next.lock().over = Some(why);
        self.helpers.mailbox.nudge();
    }
}

impl Crew {
    /// It runs each host that comes, until the member is stopped.
    pub(in crate::driver) fn take_on_each(
        &mut self,
        vacancy: Vacancy,
        shared: &Arc<Shared>,
    ) -> Hosts {
        let hosts = Hosts { helpers: self.helpers.clone(), next: Arc::default() };
        let (next, shared) = (Arc::clone(&hosts.next), Arc::clone(shared));
        self.succession = Some(Succession { vacancy, next, shared });
        hosts
    }

    pub(super) fn show_node(&self) {
        let Some(succession) = &self.succession else { return };
        if let Some(Lookout(look)) = &mut succession.next.lock().lookout {
            look(self.hosted.as_ref().map(|it| it.host.node()));
        }
    }

    /// Drops the host that is over, and serves until another one comes. Returns whether one has.
    pub(super) fn await_host(&mut self) -> bool {
        let log_closed = self.hosted.as_mut().and_then(|it| it.log_closed.take());
        let gauges = self.hosted.as_mut().map(|it| it.host.take_gauges());
        self.drop_host();
        let Some(Succession { vacancy, next, shared }) = &self.succession else { return false };
        if let Some(closed) = log_closed {
            // The next one may have the same directory.
            let _ = closed.recv_timeout(DISK_PATIENCE);
        }
        next.lock().ended.clone_from(&self.course.lock().ended);
        self.show_node();
        let mailbox = &self.helpers.mailbox;
        let mut meter = VacancyMeter::new(self.clock.now().mono, gauges);
        let why = loop {
            self.hosted = next.lock().hosted.take();
            if self.hosted.is_some() {
                meter.retire_previous();
                return true;
            }
            if mailbox.heed() {
                meter.retire_previous();
                break "the member was stopped".to_owned();
            }
            if let Some(why) = next.lock().over.take() {
                break why;
            }
            meter.publish(self.clock.now().mono);
            let next_at = vacancy.turn(shared, self.clock.now());
            let follows = || next.lock().hosted.is_some() || mailbox.has_news(true);
            let left = next_at.saturating_sub(self.clock.now().mono);
            self.sockets.serve_until(left, follows);
        };
        shared.end(&why);
        false
    }
}

impl fmt::Debug for Lookout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Lookout")
    }
}
