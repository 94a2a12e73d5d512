//! A reusable barrier (docs/design/recipes.md, "Barrier").

use std::{future::pending, mem, sync::Arc};

use bytes::Bytes;

use super::{
    Adoption, ClaimAttempt, WAIT, WAITERS, check_range,
    definition::{Definition, foreign},
};
use crate::{
    base::{
        id::Zxid,
        mutant::Mutant,
        op::{
            Check, Children, CreateMode, EventKind, Field, Filter, Guard, List, Op, Outcome,
            Relation, Stat, Txn,
        },
        path::Path,
    },
    client::{Error, Watcher, state::session::SessionCell},
    core::request::{Consistency, Watch},
    service::operating::{BARRIER_MARKER, Part},
    service::{Operation, Service, inner::Inner, meter::Meter, parse_path, writes::WriteOrigin},
    sys::task::Until,
};

/// # Barriers
impl Service {
    /// Waits, without a timeout, until `participants` calls are waiting at `path`. All of them then
    /// return the number of the round, which grows by one each time, and the barrier can be used
    /// again.
    ///
    /// Dropping the result withdraws this participant. So does the end of its session, after which
    /// it arrives again by itself; if the round was completed meanwhile, it returns with the
    /// others.
    ///
    /// To restrict access, set an ACL on `path`. Each round creates the znodes below it anew.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Conflict`] if the barrier has another size or the path has another use.
    /// Fails if `participants` is not from 1 to 10,000, an ACL denies a step, the service is closed
    /// or the member has stopped. Transient errors are retried.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// service.barrier("/load-test/start", 12).await?;
    /// # Ok(()) }
    /// ```
    #[doc(alias = "DistributedDoubleBarrier", alias = "rendezvous")]
    pub fn barrier(&self, path: impl AsRef<str>, participants: u32) -> Operation<'static, u64> {
        self.barrier_at(path.as_ref(), participants)
    }

    /// Implements [`barrier`](Self::barrier). It is not generic, so that it is not compiled again
    /// in the application's crate.
    fn barrier_at(&self, path: &str, participants: u32) -> Operation<'static, u64> {
        let service = self.clone();
        let path = parse_path(path);
        Operation::new(self.client(), async move {
            let mut participant = Participant::new(service, path?, participants)?;
            participant.pass().await.map_err(|error| match error {
                // The others may have counted the arrival, so the error must say that the outcome
                // is unknown. `submitted` does that.
                Error::Closed { why, .. } if participant.arrival.is_some() => {
                    Error::Closed { why, submitted: true }
                }
                error => error,
            })
        })
    }
}

/// One call of [`Service::barrier`].
struct Participant {
    service: Service,
    definition: Definition,
    /// The parent of the participants' znodes.
    waiting: Path,
    /// The number of participants that complete a round.
    size: u32,
    /// This participant's latest arrival, if it may have been counted in a round that is still
    /// open.
    arrival: Option<Arrival>,
}

/// A participant's attempt to be counted in a round, which succeeds when its transaction is
/// applied.
struct Arrival {
    /// The participant's ephemeral znode.
    znode: Path,
    /// The session that owns `znode`.
    session: Arc<SessionCell>,
    round: Round,
    /// Reports the end of the round, once the arrival is known to be counted.
    watcher: Option<Watcher>,
}

/// The identity of one round of a barrier.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Round {
    /// The czxid of the barrier, which changes if that is deleted and created again.
    barrier_czxid: Zxid,
    /// The version of the barrier's znode, which is the number of the round.
    version: u64,
}

impl Participant {
    fn new(service: Service, path: Path, size: u32) -> Result<Self, Error> {
        check_range("number of participants", size, SIZE_MAX)?;
        let waiting = path.join(Part::Waiting.name())?;
        // The barrier's znode is persistent, because its version must outlast each round. Its data
        // is the marker and the size, by which a call detects another use of the path. Its only
        // fixed child (`parts`) is `waiting`, it has no optional ones (`companions`), and no other
        // client library shares it.
        let definition = Definition {
            companions: Vec::new(),
            path,
            marker: BARRIER_MARKER,
            size: Some(size),
            is_container: false,
            is_shared: false,
            parts: vec![(waiting.clone(), Bytes::new())],
        };
        Ok(Self { service, definition, waiting, size, arrival: None })
    }

    /// Waits until a round is complete, and returns its number.
    async fn pass(&mut self) -> Result<u64, Error> {
        let inner = Arc::clone(&self.service.inner);
        let meter = Meter::new("barrier", &self.definition.path);
        let _waiter = meter.count(&WAITERS);
        let started_at = inner.client.now();
        let mut is_first_attempt = true;
        loop {
            let attempt = self.attend(mem::take(&mut is_first_attempt));
            // A shutdown sets `terms_ended`. `until` then fails with the shutdown's error, which
            // `?` returns. The arms match the result of `attend` itself.
            match attempt.until(inner.terms_ended.wait()).await? {
                Ok(Some(round)) => {
                    meter.record(&WAIT, inner.client.now().saturating_sub(started_at));
                    return Ok(round);
                }
                // The arrival was not counted, or the participant's znode is gone, which the end of
                // the round or of the session causes. The next call of `attend` finds out which.
                Ok(None) => {}
                // `back_off` sleeps after a transient error, and returns any other error.
                Err(error) => inner.back_off(error).await?,
            }
        }
    }

    /// Takes one step towards passing the barrier. If the round of `self.arrival` has ended, or a
    /// new arrival completes a round, this returns the number of that round. Otherwise it returns
    /// `None` once the new arrival has failed a guard, or its znode is gone.
    async fn attend(&mut self, is_first_attempt: bool) -> Result<Option<u64>, Error> {
        let inner = Arc::clone(&self.service.inner);
        let read = async {
            inner.check_open()?;
            // A barrier usually exists. If only `waiting` is missing, the first arrival fails.
            if is_first_attempt {
                let found = inner.read(self.definition.path.clone()).await?;
                if let Some(found) = found.filter(|(data, _)| self.definition.accepts(data)) {
                    return Ok(found);
                }
            }
            // This creates the barrier's znodes if they are missing.
            self.definition.ensure(&inner).await?;
            // `PlaceLost` is transient, so a barrier that was just deleted is created again.
            inner.read(self.definition.path.clone()).await?.ok_or(Error::PlaceLost)
        };
        // The read needs a quorum, but the watch does not. The other participants may stop their
        // members as soon as they have passed, so the watch must be able to end this call. `until`
        // gives `Ok` if the watch reports first, and otherwise `Err` with the result of the read.
        let round = match round_ended(self.arrival.as_mut()).until(read).await {
            Ok(()) => return Ok(self.finish()),
            Err(read) => {
                let (_, stat) = read?;
                Round::of(&stat)
            }
        };
        if let Some(arrival) = &self.arrival {
            // The round has ended without a report from the watch, as after a lost session.
            if arrival.round.barrier_czxid == round.barrier_czxid
                && arrival.round.version < round.version
            {
                return Ok(self.finish());
            }
        }

        self.check_no_persistent_child().await?;
        self.arrive(&inner, round).await
    }

    /// Fails if a persistent znode is among the participants, where it would count as one.
    async fn check_no_persistent_child(&self) -> Result<(), Error> {
        let persistent = List::of(self.waiting.clone()).only(Children::Persistent).limit(1);
        let page = match self.service.inner.client.list(persistent, Consistency::Local).await {
            // The znodes were deleted after they were read. A guard of the arrival then fails, and
            // the next attempt creates them again.
            Err(error) if error.is_no_node() => return Ok(()),
            page => page?,
        };
        match page.children.first() {
            Some(child) => Err(foreign(&self.waiting.join(&child.name)?, &self.definition.data())),
            None => Ok(()),
        }
    }

    /// Submits an arrival. Returns the number of the round if this arrival completes it, and `None`
    /// if the barrier must be read again.
    async fn arrive(&mut self, inner: &Arc<Inner>, round: Round) -> Result<Option<u64>, Error> {
        // A `ClaimAttempt` makes writes in the current session. A participant's znode has no data.
        let attempt = ClaimAttempt::new(&self.service, Bytes::new()).await?;
        // A repeated arrival reuses the name, so that the znode of an earlier session cannot be
        // counted beside the new one.
        let znode = match &self.arrival {
            Some(arrival) => arrival.znode.clone(),
            None => self.waiting.join(&attempt.unique_name())?,
        };
        let txn = self.transaction(&attempt, &znode, round);
        let session = Arc::clone(attempt.session.cell());
        let arrival = Arrival { znode: znode.clone(), session, round, watcher: None };
        let earlier_arrival = self.arrival.replace(arrival);

        // `adoption` is the claim on the new znode. It reports the znode's deletion, and deletes
        // the znode when dropped.
        match inner.client.run(attempt.write_and_adopt(txn)).await {
            Ok((results, adoption)) => self.wait_as_counted(&results, adoption).await,
            // The round has ended without this arrival, or the earlier znode still exists.
            Err(error) if error.failed_guard().is_some() || error.is_no_node() => {
                self.arrival = earlier_arrival;
                // The znode of the earlier arrival may live on in a lost session, and would fail
                // each further arrival until that expires.
                if self.arrival.is_some() {
                    let delete = Op::Delete { path: znode, version: None };
                    match inner.txn(WriteOrigin::Service, delete.into()).await {
                        Err(error) if !error.is_no_node() => return Err(error),
                        Ok(_) | Err(_) => {}
                    }
                }
                Ok(None)
            }
            Err(error) => {
                // After an unknown outcome or a lost session, the new arrival may have been
                // counted, so it is kept. Any other error has had no effect.
                if !(error.outcome_unknown() || error.is_session_lost()) {
                    self.arrival = earlier_arrival;
                }
                Err(error)
            }
        }
    }

    /// Continues after an arrival whose transaction had these `results`. Returns the number of the
    /// round if that arrival was the last. Otherwise watches the barrier, and returns `None` when
    /// the participant's znode is gone.
    async fn wait_as_counted(
        &mut self,
        results: &[Outcome],
        adoption: Adoption,
    ) -> Result<Option<u64>, Error> {
        let arrival = self.arrival.as_mut().expect("it was just set");
        // Unless it was repeated, the arrival may have counted in a later round than the one that
        // was read. The transaction's first operation has returned the stat of the actual round.
        if let Some(Outcome::Exists(Some(stat))) = results.first() {
            arrival.round = Round::of(stat);
        }
        let Some(Outcome::Created { stat: created, .. }) = results.last() else {
            // This was the last arrival, whose transaction ends by starting the next round.
            return Ok(self.finish());
        };
        let claim = match adoption {
            // The last arrival may already have deleted the znode. The watch must still report
            // that, because the others may stop as soon as they have passed.
            Err(Error::PlaceLost) => None,
            adoption => adoption?,
        };

        // The next change of the barrier's data ends the round, so one event is enough.
        let credit = 1;
        let watch = Watch {
            kinds: vec![EventKind::DataChanged],
            once: true,
            from: Some(created.czxid),
            ..Watch::of(Filter::Node(self.definition.path.clone()), credit)
        };
        // A failure to register the watch is ignored, because the read in `attend` also reveals the
        // end of the round.
        let watcher = self.service.inner.client.watch_with(watch).await.ok();
        // A watcher's view would keep an old version of the whole tree in memory.
        arrival.watcher = watcher.map(Watcher::without_view);

        // The znode is deleted at the end of the round, or with its session.
        if let Some(claim) = claim {
            claim.ownership().states().lost().await;
        }
        Ok(None)
    }

    /// Returns the number of the round that has ended. Forgets the arrival, so that dropping the
    /// participant does not withdraw it.
    fn finish(&mut self) -> Option<u64> {
        self.arrival.take().map(|arrival| arrival.round.version)
    }

    /// Returns the transaction of an arrival. It creates `znode` if further participants are
    /// missing, and otherwise deletes the znodes of all participants and starts the next round.
    fn transaction(&self, attempt: &ClaimAttempt, znode: &Path, round: Round) -> Txn {
        let path = &self.definition.path;
        let mut checks = vec![
            Op::Exists { path: path.clone() },
            check(path, Check::Czxid(round.barrier_czxid)),
            check(&self.waiting, Check::Exists(true)),
            check(znode, Check::Exists(false)),
        ];
        // A repeated arrival must stay in the round that was read, because the end of that round
        // may already have counted the earlier one. Other arrivals may count in any round, or each
        // round would fail all arrivals in flight, and a burst of calls would take quadratic time.
        if self.arrival.is_some() {
            checks.push(check(path, Check::Version(round.version)));
        }

        let add_participant = attempt.create(znode.clone(), CreateMode::Ephemeral);
        let start_next_round = [
            Op::DeleteTree { path: self.waiting.clone() },
            attempt.create(self.waiting.clone(), CreateMode::Persistent),
            // This keeps the data, and raises the version, which is the number of the round.
            Op::Set { path: path.clone(), data: self.definition.data(), version: None },
        ];
        let mut others = u64::from(self.size - 1);
        if Mutant::BarrierOpensEarly.active() {
            others = others.saturating_sub(1);
        }
        let is_not_last = Check::Compare { field: Field::Children, is: Relation::Less, to: others };
        Txn::all(checks.clone().into_iter().chain([add_participant]))
            .guard(Guard { path: self.waiting.clone(), check: is_not_last })
            .or_else(checks.into_iter().chain(start_next_round))
    }
}

fn check(path: &Path, check: Check) -> Op {
    Op::Check(Guard { path: path.clone(), check })
}

/// Waits until the watch reports the end of the round of `arrival`. Never completes without an
/// arrival, or if the watch has ended.
async fn round_ended(arrival: Option<&mut Arrival>) {
    if let Some(Arrival { watcher: Some(watcher), round, .. }) = arrival {
        if let Some(Ok(changes)) = watcher.next().await {
            // An event with another czxid belongs to a later barrier at the same path.
            if changes.events.into_iter().any(|event| event.czxid == round.barrier_czxid) {
                return;
            }
        }
    }
    pending().await
}

impl Round {
    fn of(stat: &Stat) -> Self {
        Self { barrier_czxid: stat.czxid, version: stat.version }
    }
}

impl Drop for Participant {
    /// Withdraws through the write queue, which applies the deletion before any later arrival of
    /// this service. That arrival could otherwise be counted together with the cancelled one.
    fn drop(&mut self) {
        if let Some(Arrival { znode, session, .. }) = self.arrival.take() {
            let delete = Op::Delete { path: znode, version: None };
            // With this origin, the write is retried for as long as the session lasts. If an ACL
            // denies it, the arrival counts until the session ends, as it does after a crash.
            drop(self.service.inner.txn(WriteOrigin::Claim(session), delete.into()));
        }
    }
}

/// The most participants. The last arrival deletes all their znodes, and this is the default limit
/// on the znodes that one transaction deletes.
const SIZE_MAX: u32 = 10_000;
