//! Leader election, and the lookup of the leader. An election is a lock whose holder is the leader,
//! and the data of a candidate's znode is the value that it publishes.

use bytes::Bytes;

use super::ClaimRequest;
use crate::{
    client::{Completion, Error, state::followed::Scope},
    core::recipes::layout::{ContenderRole, first_in_queue},
    service::{
        Candidate, Followed, JobOutput, Service, Term, WhileHeld,
        job::{JobCall, Kind},
        reporter,
        snapshots::Znodes,
        with_path,
    },
    sys::task::guarded_bytes,
};

/// # Leader election
impl Service {
    /// Runs `job` whenever this instance is the leader of the election at `path`.
    ///
    /// The returned future does nothing until it is awaited, spawned or
    /// [waited for](WhileHeld::wait). It waits for the leadership without a timeout, and checks the
    /// lease before each poll of the job. If the leadership is lost, it drops the job and campaigns
    /// again.
    ///
    /// If the job completes while it leads, this resigns and returns the job's value. Resigning
    /// waits for the service's earlier writes, and then for at most the request timeout. Dropping
    /// the future also resigns.
    ///
    /// A [shutdown](Self::close) ends the term at once, unless the job has looked at its
    /// [notice](Term::stopping) before. Such a job gets 5 s to return. A job that panics or
    /// [returns an `Err`](JobOutput) ends the call, unless the service has a
    /// [failure policy](Self::with_failure_policy).
    ///
    /// An instance that cannot write while the cluster can, because its disk is full, stops
    /// campaigning until it recovers. Its job gets [notice](Term::stopping) after 2 s, and loses
    /// the leadership 5 s later. On an instance that an operator has drained, the job gets its
    /// notice at once.
    ///
    /// Work that the job has handed off, such as a spawned task or a request to another system, is
    /// not stopped with it. Such work must check the [`Term`] or be fenced by its token. To ask in
    /// a request handler whether this instance leads, use [`join_election`](Self::join_election).
    ///
    /// # Errors
    ///
    /// Fails if `path` is invalid, the service is closed or the member has stopped, or if an ACL
    /// denies `CREATE` or `READ` on `path`. A full quota, or a reached limit on znodes or sessions,
    /// ends the call unless there is a [failure policy](Self::with_failure_policy). Transient
    /// errors are retried, with a warning in the log if they last for 10 s.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// # async fn poll_the_queue(term: quorate::Term) {}
    /// service.lead("/leader", |term| poll_the_queue(term)).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "election", alias = "campaign", alias = "LeaderLatch")]
    pub fn lead<F, J, O>(&self, path: impl AsRef<str>, job: F) -> WhileHeld<F, J, O::Value>
    where
        F: FnMut(Term) -> J,
        J: Future<Output = O>,
        O: JobOutput,
    {
        // The last argument starts the job for one term. It gets the job in an `Option`, because a
        // lock takes its job out, whereas an election keeps it for the next term.
        WhileHeld::new(
            self.candidacy(path.as_ref(), Bytes::new()),
            Kind::Leadership,
            job,
            |job, term| job.as_mut().map(|job| job(term)),
            Term::accept,
        )
    }

    /// Runs `job` on this thread whenever this instance is the leader. Waits as
    /// [`lead`](Self::lead) does.
    ///
    /// The job must check [`Term::is_held`] before each step, and return when that is false. Its
    /// output is then discarded, and this campaigns again. If the job returns while it leads, this
    /// resigns and returns its value.
    ///
    /// # Errors
    ///
    /// Fails as [`lead`](Self::lead) does.
    ///
    /// ```no_run
    /// # fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// # fn poll_the_queue() {}
    /// service.lead_blocking("/leader", |term| {
    ///     while term.is_held() {
    ///         poll_the_queue();
    ///     }
    /// })
    /// # }
    /// ```
    pub fn lead_blocking<O: JobOutput>(
        &self,
        path: impl AsRef<str>,
        job: impl FnMut(Term) -> O,
    ) -> Result<O::Value, Error> {
        self.lead_with_blocking(path, Bytes::new(), job)
    }

    /// Like [`lead`](Self::lead), and publishes `value` to [`follow_leader`](Self::follow_leader)
    /// while this instance leads.
    ///
    /// `job` is cloned for each term, so it can move what it captures into its future.
    ///
    /// # Errors
    ///
    /// Fails as [`lead`](Self::lead) does.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// let queue = String::from("orders");
    /// service
    ///     .lead_with("/leader", "10.0.0.1:8080", |term| async move {
    ///         println!("draining {queue} with token {}", term.token());
    ///     })
    ///     .await
    /// # }
    /// ```
    #[doc(alias = "proclaim")]
    pub fn lead_with<F, J, O>(
        &self,
        path: impl AsRef<str>,
        value: impl Into<Bytes>,
        job: F,
    ) -> WhileHeld<F, J, O::Value>
    where
        F: FnOnce(Term) -> J + Clone,
        J: Future<Output = O>,
        O: JobOutput,
    {
        WhileHeld::new(
            self.candidacy(path.as_ref(), value.into()),
            Kind::Leadership,
            job,
            |job, term| job.clone().map(|job| job(term)),
            Term::accept,
        )
    }

    /// Like [`lead_blocking`](Self::lead_blocking), and publishes `value` as
    /// [`lead_with`](Self::lead_with) does.
    ///
    /// # Errors
    ///
    /// Fails as [`lead`](Self::lead) does.
    pub fn lead_with_blocking<O: JobOutput>(
        &self,
        path: impl AsRef<str>,
        value: impl Into<Bytes>,
        mut job: impl FnMut(Term) -> O,
    ) -> Result<O::Value, Error> {
        let mut call = JobCall::new(self.candidacy(path.as_ref(), value.into()), Kind::Leadership);
        loop {
            // A term that was lost before the job returned has no output, so campaign again.
            if let Some(value) = call.run_blocking(|term| term.accept(job(term.clone())))? {
                return Ok(value);
            }
        }
    }

    /// Joins the election at `path`, and returns a handle that tells whether this instance leads.
    ///
    /// This is [`lead_with`](Self::lead_with) without a job, and both can compete at one path.
    /// [`follow_leader`](Self::follow_leader) shows `value` while this instance leads. The campaign
    /// runs in the background, so nothing has to be spawned or polled.
    ///
    /// The returned `Completion` resolves once this instance leads, has queued behind another, or
    /// is found to be drained or unable to write. It waits for a quorum without a timeout. Dropping
    /// it leaves the election.
    ///
    /// # Errors
    ///
    /// Fails as [`lead`](Self::lead) does. [`Candidate::elected`] reports an error that ends the
    /// campaign later.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// let candidate = service.join_election("/leader", "10.0.0.1:8080").await?; // or `.wait()?`
    /// println!("this instance leads: {}", candidate.is_leader());
    /// # Ok(()) }
    /// ```
    #[doc(alias = "is_leader", alias = "LeaderLatch", alias = "elect")]
    pub fn join_election(
        &self,
        path: impl AsRef<str>,
        value: impl Into<Bytes>,
    ) -> Completion<Candidate> {
        with_path(path, |path| Candidate::join(self.candidacy(path.as_str(), value.into()), path))
    }

    /// Follows the value that the leader of the election at `path` has published, or `None` while
    /// there is no candidate. The value is empty if the leader used [`lead`](Self::lead).
    ///
    /// Use it to route requests, not to decide who may act: a leader that has crashed is shown
    /// until its session expires. Waits as [`follow`](Self::follow) does.
    ///
    /// # Errors
    ///
    /// Fails as [`follow`](Self::follow) does.
    #[doc(alias = "getLeader", alias = "observe", alias = "current_leader")]
    pub fn follow_leader(&self, path: impl AsRef<str>) -> Completion<Followed<Option<Bytes>>> {
        with_path(path, |path| {
            // With `checked`, the host also finds the changes that an ACL hides from the watch.
            Followed::checked(self.client(), path, Scope::EphemeralChildren, leader_value)
        })
    }

    /// Returns the request to campaign at `path`, with `data` in the candidate's znode.
    pub(super) fn candidacy(&self, path: &str, data: Bytes) -> ClaimRequest {
        ClaimRequest {
            data: guarded_bytes(data),
            report_role: Some(reporter::ClaimRole::Leadership),
            ..self.contender_request(path, ContenderRole::Candidate)
        }
    }
}

/// Returns the data of the candidate with the lowest sequence number.
fn leader_value(znodes: &Znodes) -> Option<Bytes> {
    first_in_queue(znodes.iter().map(|(path, data)| (path.name(), data))).cloned()
}
