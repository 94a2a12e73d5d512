//! The application on each pod, which takes a lock, writes and draws ids, and the checks of what
//! all of them observe.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    future::{pending, poll_fn},
    rc::Rc,
    task::Poll,
    time::Duration,
};

use futures_lite::future::or;
use futures_util::future::LocalBoxFuture;

use super::stops::ledger::{self, Ledger};
use crate::{
    base::{
        id::Zxid,
        op::{Op, reserved},
        path::Path,
    },
    client::{Client, Error},
    core::request::Consistency,
    service::{Service, Term},
    sim::{
        check::{Claim, Holders},
        sleep,
    },
};

/// What the applications of one environment have observed, across all its clusters.
#[derive(Default)]
pub(super) struct Observed {
    /// The grants of the lock so far, whose tokens must grow.
    pub(super) holders: Holders,
    /// The ids that have been drawn, none of which may repeat.
    ids: BTreeSet<u64>,
    /// The writes that must survive.
    pub(super) acknowledged: Vec<Path>,
    /// The zxid at which the newest cluster that has answered a request was founded.
    newest_founding: Option<Zxid>,
    /// The time since which the record has allowed a recovery, if it does.
    pub(super) replaceable_since: Option<Duration>,
    pub(super) pauses: Pauses,
    /// A violation that an application has found, which the next step reports.
    pub(super) failure: Option<String>,
}

/// The times in which no write of [`keep_writing`] has succeeded.
#[derive(Default)]
pub(super) struct Pauses {
    /// The time since the last success.
    present: Duration,
    pub(super) longest: Duration,
}

impl Pauses {
    pub(super) fn advance(&mut self, time: Duration) {
        self.present += time;
        self.longest = self.longest.max(self.present);
    }
}

/// The state that a scenario shares with the application of one pod.
#[derive(Default)]
pub(super) struct Application {
    pub(super) pod: usize,
    pub(super) observed: Rc<RefCell<Observed>>,
    pub(super) ttl: Duration,
    /// Whether it keeps the lock for as long as its lease lasts.
    pub(super) keeps_lock: bool,
    pub(super) term: Option<Term>,
    /// The term of a second lock, which `side_work` may take and keep.
    pub(super) own_term: Rc<RefCell<Option<Term>>>,
    /// While this is set, the application does not begin to ask for the lock.
    pub(super) is_idle: bool,
    /// Further work, which runs beside the lock.
    pub(super) side_work: Option<SideWork>,
    /// Set if the application runs schedules, which go on during its shutdown. The ledger checks
    /// their outcomes.
    pub(super) ledger: Option<Rc<RefCell<Ledger>>>,
    /// Whether it has been told to stop.
    pub(super) is_stopping: bool,
    /// Whether it has closed its service since.
    pub(super) has_stopped: bool,
}

/// Starts further work in each process of a pod.
pub(super) type SideWork = Rc<dyn Fn(Client) -> LocalBoxFuture<'static, ()>>;

impl Application {
    /// Returns the claim on the lock, if the application believes that it holds it.
    pub(super) fn claim(&self) -> Option<Claim> {
        let term = self.term.as_ref().filter(|term| term.is_held())?;
        Some(Claim::new(format!("pod {}", self.pod), term.token()))
    }
}

/// Runs the application until it is told to stop, and then closes its service.
pub(super) async fn run(client: Client, application: Rc<RefCell<Application>>) {
    let service = Service::with_ttl(client.clone(), application.borrow().ttl);
    let stop =
        poll_fn(|_| if application.borrow().is_stopping { Poll::Ready(()) } else { Poll::Pending });
    let work = async {
        while application.borrow().is_idle {
            sleep(&client, PAUSE).await;
        }
        loop {
            // Faults explain any error. The scenarios check that the work resumes.
            let _ = work_under_lock(&service, &application).await;
            application.borrow_mut().term = None;
            sleep(&client, PAUSE).await;
        }
    };
    let side_work = application.borrow().side_work.clone();
    let side_work = async {
        if let Some(start) = side_work {
            start(client.clone()).await;
        }
        pending().await
    };
    let ledger = application.borrow().ledger.clone();
    let schedules = async {
        if let Some(ledger) = ledger {
            ledger::run(&service, ledger).await;
        }
        pending().await
    };
    let main = async {
        or(stop, or(work, side_work)).await;
        application.borrow_mut().term = None;
        // This fails without a quorum, and the session remains. The pod must stop all the same.
        let _ = service.close().await;
    };
    or(main, schedules).await;
    application.borrow_mut().has_stopped = true;
}

/// Takes the lock once. Under it, draws an id and makes a fenced write, which must then survive.
async fn work_under_lock(
    service: &Service,
    application: &RefCell<Application>,
) -> Result<(), Error> {
    let observed = Rc::clone(&application.borrow().observed);
    let lock = service.lock("/lock").acquire().await?;
    let term = lock.term();
    application.borrow_mut().term = Some(term.clone());
    // If the process was paused, the grant may have expired. `claim` then returns `None`.
    if let Some(claim) = application.borrow().claim() {
        let mut observed = observed.borrow_mut();
        // The list of rival holders is empty here. Only the scenario knows which pods run, so it
        // looks for rivals itself after each step.
        if let Err(why) = observed.holders.acquire(&claim, &[]) {
            observed.failure = Some(why);
        }
    }
    // The ids are reserved in blocks of 3.
    let id = service.ids("/ids", 3).next().await?;
    if !observed.borrow_mut().ids.insert(id) {
        observed.borrow_mut().failure = Some(format!("the id {id} was issued twice"));
    }
    let path = Path::new(&format!("/write-{id}")).expect("a valid path");
    term.put(path.as_str(), "").await?;
    observed.borrow_mut().acknowledged.push(path);
    sleep(service.client(), PAUSE).await;
    while application.borrow().keeps_lock && term.is_held() {
        sleep(service.client(), PAUSE).await;
    }
    lock.release().await
}

/// Keeps reading and writing, and checks that a cluster answers no request that was sent after it
/// was replaced, or could have been.
///
/// The znode `FOUNDED` is written at each founding, so its zxid tells which cluster has answered.
pub(super) async fn check_answers(client: Client, observed: Rc<RefCell<Observed>>) {
    let founded = Path::new(reserved::FOUNDED).expect("a valid path");
    let scratch = Path::new("/scratch").expect("a valid path");
    loop {
        // These are read before the requests are sent, because an answer may be older than a
        // replacement that happens while it is on its way.
        let newest = observed.borrow().newest_founding;
        let replaceable_since = observed.borrow().replaceable_since;
        let mut read = client.get(&founded, Consistency::Linearizable);
        let mut write = client.txn(Op::Put { path: scratch.clone(), data: "".into() }.into());
        // Only the requests that have succeeded after this time are checked.
        sleep(&client, 3 * PAUSE).await;

        let founding = read.try_take().and_then(Result::ok).map(|(_, stat)| stat.mzxid);
        let written = write.try_take().and_then(Result::ok).map(|written| written.zxid);
        let mut observed = observed.borrow_mut();
        // The record allowed a recovery when the requests were sent, and still does.
        let is_unrenewed =
            replaceable_since.is_some() && observed.replaceable_since == replaceable_since;
        // A zxid below the newest founding comes from a cluster that had been replaced.
        for (kind, zxid) in [("read", founding), ("write", written)] {
            if zxid.is_some() && (zxid < newest || is_unrenewed) {
                observed.failure = Some(format!("a cluster answers a {kind} after its wait"));
            }
        }
        observed.newest_founding = observed.newest_founding.max(founding);
    }
}

/// Writes several times a second, and notes each success.
pub(super) async fn keep_writing(client: Client, observed: Rc<RefCell<Observed>>) {
    let scratch = Path::new("/scratch").expect("a valid path");
    loop {
        if client.txn(Op::Put { path: scratch.clone(), data: "".into() }.into()).await.is_ok() {
            observed.borrow_mut().pauses.present = Duration::ZERO;
        }
        sleep(&client, PAUSE * 2 / 5).await;
    }
}

/// The time for which the lock is held, and between two attempts to take it.
const PAUSE: Duration = Duration::from_secs(1);
