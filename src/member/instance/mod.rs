//! The [`Instance`], which carries out the controller's decisions on the data directory and the
//! node.
//!
//! The caller provides the threads and the sockets: `runtime.rs` in production, and the simulator
//! in tests. Each turn collects the results of earlier calls to the node, runs the controller, and
//! returns the work for the transport. `stores.rs` opens and replaces the store. For an instance
//! with an anchor, `anchored.rs` has the files, `start.rs` defers the first calls, and `surveys.rs`
//! reads the positions of the schedules.

mod anchored;
#[cfg(feature = "metrics")]
mod meter;
mod start;
mod stores;
mod surveys;
#[cfg(test)]
mod tests;

use std::{fmt, sync::Arc, time::Duration};

use parking_lot::Mutex;
use slog::{Logger, info, warn};

use self::{stores::Stores, surveys::Surveys};
use super::{
    MemberError,
    anchor::{AnchorCall, AnchorRequest},
    controller::{Action, Controller, Links, STARTING, TransportAction, TurnReport},
    data_dir::{DataDir, JOINS, MEMBERS, SURVIVOR},
    discovery,
    reconcile::{ClusterChange, STAND_IN_SILENCE_MAX},
    rescue_file::RescueFile,
    succession::Succession,
};
use crate::{
    base::{
        config::{Config, ConfigBuilder},
        op::{Identities, Stat},
        path::Path,
    },
    client::{self, Client, Completion, local::LocalCall},
    core::{
        node::{Ended, FinalState, Node, OwnerReport, PermitRequest, Restored, Status},
        request::Consistency,
    },
    driver::{Host, HostError, Log, PlaceholderEndpoint},
    storage::wal::WalError,
};

/// Customizes the configuration of each node.
pub(crate) type Configure = Box<dyn Fn(ConfigBuilder) -> ConfigBuilder + Send>;
/// Creates the host for a node.
pub(crate) type MakeHost = Box<dyn FnMut(Config, Log, Restored) -> Result<Host, HostError> + Send>;

/// The owner of a process's data directory, which starts one node after another on it.
pub(crate) struct Instance {
    /// Shared with the threads that answer probes, receive the anchor's replies and check the
    /// health, so it should not stay locked during I/O.
    pub(crate) controller: Arc<Mutex<Controller>>,
    /// The reason that handles report while there is no node.
    waiting: Arc<Mutex<String>>,
    pub(super) logger: Logger,
    /// A client with the rights of a superuser, for calls to the current node.
    pub(super) client: Client,
    pub(super) dir: DataDir,
    configure: Configure,
    make_host: MakeHost,
    stores: Stores,
    has_anchor: bool,
    /// Whether the file `SURVIVOR` (the data of a former cluster) or `FOUNDING` (the intent to
    /// found one) exists, and must be deleted once the instance is a member.
    has_anchor_files: bool,
    /// With an anchor, the application's calls are deferred until the instance is a member.
    /// Meanwhile, this is the time by which that should have happened.
    start_ends_at: Option<Duration>,
    /// The size of the snapshot in the file `SURVIVOR`, for which a new store needs space.
    kept_bytes: u64,
    /// The state of the node when the controller stopped it, until the end of that node is handled.
    state_at_stop: Option<FinalState>,
    #[cfg(feature = "metrics")]
    meter: meter::AnchorMeter,
    calls: Calls,
    /// Reads and extends the list of the clusters that this one has replaced in a rescue.
    succession: Succession,
    /// Takes the requests of `quorate rescue` from the data directory.
    rescue_file: RescueFile,
    /// The report of the previous turn, whose contents have been logged.
    last_report: TurnReport,
    /// The report that the current node has, or that is on its way there.
    sent_report: OwnerReport,
    /// The time at which the transient warning of the report is logged, if it has lasted.
    log_transient_at: Option<Duration>,
    /// The version of the members' addresses that the file `MEMBERS` has.
    saved_addresses_version: u64,
    /// After an error on an auxiliary file, the time of the next attempt.
    retry_files_at: Duration,
}

/// The calls to the node that are in flight.
#[derive(Debug, Default)]
struct Calls {
    /// The node's status, which is requested again as soon as it has arrived.
    status: Option<Completion<Status>>,
    /// For [`Action::Change`].
    change: Option<Completion<()>>,
    /// For [`Action::ReplaceVoterList`].
    voter_list: Option<Completion<()>>,
    /// For [`Action::ConfirmQuorum`].
    read: Option<Completion<Option<Stat>>>,
    /// For [`Action::MeasureLeases`].
    longest_ttl: Option<Completion<Duration>>,
    /// For [`Action::RequestPermit`]. The result is `None` if the node does not lead.
    permit: Option<Completion<Option<PermitRequest>>>,
    /// For [`Action::StopNode`].
    stop: Option<Completion<FinalState>>,
    /// For [`Action::Suspend`]. The result is `None` until the node is the only voter, and has
    /// applied its log.
    suspension: Option<Completion<Option<FinalState>>>,
    /// The calls that read the positions of the schedules.
    surveys: Surveys,
}

/// The work that a turn leaves to the caller.
#[derive(Debug, Default)]
pub(crate) struct InstanceOutput {
    pub(crate) transport: Vec<TransportAction>,
    /// A node to run from now on.
    pub(crate) host: Option<Host>,
}

impl Instance {
    pub(crate) fn new(
        controller: Controller,
        client: Client,
        dir: DataDir,
        configure: Configure,
        make_host: MakeHost,
        logger: Logger,
    ) -> Self {
        Self {
            has_anchor: controller.settings().anchor.is_some(),
            has_anchor_files: false,
            start_ends_at: None,
            kept_bytes: 0,
            state_at_stop: None,
            #[cfg(feature = "metrics")]
            meter: meter::AnchorMeter::new(&controller.settings().cluster),
            controller: Arc::new(Mutex::new(controller)),
            waiting: Arc::default(),
            logger,
            succession: Succession::new(&client),
            client: client.with_identities(Identities::superuser()),
            dir,
            configure,
            make_host,
            stores: Stores::default(),
            calls: Calls::default(),
            rescue_file: RescueFile::default(),
            last_report: TurnReport::default(),
            sent_report: OwnerReport::default(),
            log_transient_at: None,
            saved_addresses_version: 0,
            retry_files_at: Duration::ZERO,
        }
    }

    /// Creates the endpoint that responds while there is no node.
    pub(crate) fn placeholder(&self, joining: Config) -> Result<PlaceholderEndpoint, HostError> {
        let placeholder = PlaceholderEndpoint::new(joining, Arc::clone(&self.waiting))?;
        // With an anchor, the instance has no node for the whole of a recovery, and may be the only
        // one that a remote client can ask for the reason.
        Ok(if self.has_anchor { placeholder.answering_remote_clients() } else { placeholder })
    }

    /// Reads the data directory. Returns the node to run, if it starts at once.
    pub(crate) fn start(&mut self, now: Duration) -> Result<Option<Host>, MemberError> {
        self.dir.prepare()?;
        match self.dir.read_text(MEMBERS) {
            Ok(text) => self.controller.lock().directory().load(&text.unwrap_or_default()),
            Err(error) => warn!(self.logger, "ignored the saved addresses"; "why" => %error),
        }

        if self.has_anchor {
            self.prepare_for_anchor()?;
            self.begin_start(now);
        }
        let host = self.resume(now)?;
        // A request for a rescue that predates this start is refused, because it may no longer
        // apply.
        if let Err(error) = RescueFile::discard_stale(&self.dir, &self.logger) {
            warn!(self.logger, "cannot process an earlier rescue request"; "why" => %error);
        }
        Ok(host)
    }

    /// Does the work that is due. `ended` is the reason why the node has stopped since the last
    /// call, if it has. After an error, the instance has stopped.
    pub(crate) fn turn(
        &mut self,
        ended: Option<Ended>,
        links: Links,
        now: Duration,
    ) -> Result<InstanceOutput, MemberError> {
        // This comes first, because the turn could approve a rescue whose command has ended.
        self.rescue_file.withdraw_ended(&self.controller, &self.logger);
        let output = self.try_turn(ended, links, now);
        if let Err(error) = &output {
            // The node was removed, or its cluster was replaced (`Succeeded`). Either is returned
            // as an error only while the instance is leaving, and means that it has left.
            let is_removed =
                matches!(error, MemberError::Ended(Ended::Removed { .. } | Ended::Succeeded));
            self.controller.lock().stopped(error.to_string(), is_removed);
        }

        // The node does not depend on these files, so an error does not stop the instance.
        if now >= self.retry_files_at {
            if let Err(error) = self.update_files(now) {
                warn!(self.logger, "cannot update a file in the data directory"; "why" => %error);
                self.retry_files_at = now + FILE_RETRY_DELAY;
            }
        }
        output
    }

    /// Discards the pending request for the node's status. The caller does this after it has slept
    /// because the controller was idle. A status from before that sleep would be outdated.
    pub(super) fn discard_status(&mut self) {
        self.calls.status = None;
    }

    fn try_turn(
        &mut self,
        ended: Option<Ended>,
        links: Links,
        now: Duration,
    ) -> Result<InstanceOutput, MemberError> {
        let mut output = InstanceOutput::default();
        // The final state of a stopped node is taken first. `node_ended` below needs it, and the
        // pending calls are discarded before that.
        if let Some(Ok(state)) = finished(&mut self.calls.stop) {
            self.state_at_stop = Some(state);
        }
        if let Some(ended) = ended {
            self.calls = Calls::default();
            output.host = self.node_ended(ended, now)?;
            self.state_at_stop = None;
        }
        self.check_stores(now)?;
        self.remove_anchor_files_once_member()?;

        // These pass the positions of the schedules, and the confirmation of a suspension, to the
        // anchor's protocol before it decides.
        self.poll_survey();
        self.poll_suspension();
        let status = self.poll_calls(now);
        let mut controller = self.controller.lock();
        if self.has_anchor && controller.anchor().may_found_soon() {
            // Checking and freeing disk space can be slow. The controller is unlocked meanwhile,
            // because the answers to probes need it.
            drop(controller);
            let shortage = self.make_room_to_found();
            controller = self.controller.lock();
            controller.anchor().set_space_shortage(shortage);
        }
        // Peers learn from this instance's probes that their cluster has been replaced by a rescue.
        controller.set_succeeded(self.succession.lineages());
        if self.has_anchor {
            // The record tells the next cluster when this one could last run its schedules.
            let shared = self.client.shared();
            let activity = controller.anchor().activity();
            activity.set_wall(shared.clock.wall(), shared.services.shutdown_began_at());
            activity.set_schedules(&shared.services.schedules.lock());
        }
        let actions = controller.turn(status, links, now);
        let report = controller.report().clone();
        drop(controller);
        self.publish(report, now);
        self.advance_start(now);

        for action in actions {
            self.execute(action, &mut output, now)?;
        }
        // A new node gets its connections now, and not a turn later.
        if output.host.is_some() {
            output.transport.extend(self.controller.lock().update_dials(now));
        }
        Ok(output)
    }

    /// Carries out an action of the controller, or adds it to the `output` for the caller.
    fn execute(
        &mut self,
        action: Action,
        output: &mut InstanceOutput,
        now: Duration,
    ) -> Result<(), MemberError> {
        match action {
            Action::Transport(action) => {
                if let TransportAction::CallAnchor(AnchorCall {
                    request: AnchorRequest::Read,
                    ..
                }) = &action
                {
                    // A write may follow the read, and needs recent positions of the schedules.
                    self.begin_survey();
                }
                output.transport.push(action);
            }
            Action::Bootstrap(id, approval) => {
                output.host = Some(self.bootstrap(id, &approval, now)?)
            }
            // The empty file `JOINS` records that a cluster exists, so that this instance only
            // joins, and does not bootstrap a second cluster after a restart.
            Action::RememberCluster => self.dir.write(JOINS, b"")?,
            Action::Resume => output.host = self.resume_verified(now),
            Action::RejectCopy(address) => return Err(self.reject_copy(address)),
            Action::Join(cluster) => output.host = Some(self.join(&cluster, now)?),
            Action::ReplaceStore => self.replace_damaged_store(now)?,
            Action::RetireStore => self.retire_store(now)?,
            Action::DiscardData => self.remove_anchor_file(SURVIVOR)?,
            Action::SaveIntent(lineage) => self.save_intent(lineage)?,
            Action::Found(record) => output.host = Some(self.found(&record, now)?),
            Action::Change(change) => self.request_change(change),
            Action::ReplaceVoterList(list) => {
                if self.calls.voter_list.is_none() {
                    info!(self.logger, "updating the list of voters";
                        "voters" => discovery::list(&list.addresses), "change" => ?list.change);
                    self.calls.voter_list = Some(self.client.replace_voter_list(list));
                }
            }
            Action::StopNode(id) => {
                // The controller repeats this action in every turn, but one request is enough.
                if self.calls.stop.is_none() && self.state_at_stop.is_none() {
                    self.calls.stop = Some(self.client.on_node(move |node| {
                        node.end_as_replaced(id);
                        node.final_state()
                    }));
                }
            }
            Action::ConfirmQuorum => {
                // The path is arbitrary: any linearizable read needs a leader with a quorum.
                let read = self.client.exists(&Path::root(), Consistency::Linearizable);
                self.calls.read = Some(read);
            }
            Action::RequestPermit(needs) => {
                if self.calls.permit.is_none() {
                    let request = self.client.on_node(move |node| node.request_permit(needs));
                    self.calls.permit = Some(request);
                }
            }
            Action::GrantPermit(request) => {
                let own_wait = self.controller.lock().settings().recover_after();
                self.tell_node(move |node| node.grant_permit(&request, own_wait));
            }
            Action::BreakTie { offer, boot_nonce } => {
                self.tell_node(move |node| node.win_offer(offer, boot_nonce));
                #[cfg(feature = "metrics")]
                self.meter.count_tie_break();
            }
            Action::Suspend => {
                if self.calls.suspension.is_none() {
                    self.calls.suspension = Some(self.client.on_node(Node::suspend));
                }
            }
            Action::ServeUntil(until) => self.tell_node(move |node| node.serve_until(until)),
            // The suspended node may promote its successor to be the second voter.
            Action::AllowPartner => self.tell_node(Node::allow_partner),
            Action::Unsuspend => {
                // The node serves again, so the state in the answer to an earlier `Suspend` would
                // be outdated.
                self.calls.suspension = None;
                self.tell_node(Node::unsuspend);
            }
            Action::MeasureLeases => {
                if self.calls.longest_ttl.is_none() {
                    self.calls.longest_ttl = Some(self.client.on_node(|node| node.longest_ttl()));
                }
            }
        }
        Ok(())
    }

    /// Runs `command` on the current node in the host's next turn, without waiting for it. A
    /// full mailbox does not refuse it.
    fn tell_node(&self, command: impl FnOnce(&mut Node) + Send + 'static) {
        self.client.call(client::call::Call::Local(LocalCall::Command(Box::new(command))));
    }

    /// Passes finished calls to the controller. Returns a new status, if one has arrived.
    fn poll_calls(&mut self, now: Duration) -> Option<Status> {
        let mut controller = self.controller.lock();
        let mut status = finished(&mut self.calls.status).and_then(Result::ok);
        if let Some(result) = finished(&mut self.calls.change) {
            if let Err(error) = &result {
                info!(self.logger, "a membership change was postponed";
                    "address" => controller.member_being_changed().map(|id| controller.name(id)),
                    "why" => %error);
            }
            controller.change_finished(result.is_ok(), now);
            // A status that was requested earlier may not include the change.
            self.calls.status = None;
            status = None;
        }
        // The next status shows whether the list was replaced, or the step must be repeated.
        if finished(&mut self.calls.voter_list).is_some() {
            self.calls.status = None;
            status = None;
        }
        if let Some(result) = finished(&mut self.calls.read) {
            controller.read_finished(result.is_ok(), now);
        }
        if let Some(Ok(ttl)) = finished(&mut self.calls.longest_ttl) {
            controller.set_longest_ttl(ttl);
        }
        if let Some(Ok(Some(request))) = finished(&mut self.calls.permit) {
            controller.anchor().set_permit_request(request);
        }
        drop(controller);

        if self.calls.status.is_none() {
            self.calls.status = Some(self.client.status());
        }
        status
    }

    /// Asks the node for a membership change.
    fn request_change(&mut self, change: ClusterChange) {
        let address = self.controller.lock().name(change.member());
        info!(self.logger, "changing the membership"; "change" => ?change, "address" => address);
        // The node refuses promotions and demotions that were not announced, because the
        // controller would undo those of an application.
        if let ClusterChange::Promote(id) | ClusterChange::Demote(id) = change {
            self.tell_node(move |node| node.announce_role_change(id));
        }
        self.calls.change = Some(match change {
            ClusterChange::Add(id) => self.client.add_learner(id),
            ClusterChange::Promote(id) => self.client.promote(id),
            ClusterChange::Demote(id) => self.client.demote(id),
            ClusterChange::Remove(id) => self.client.remove(id),
            ClusterChange::HandOver(id) => self.client.transfer_leader(id),
        });
    }

    /// Logs the changes in the report, and passes it on to the handles and the node.
    fn publish(&mut self, report: TurnReport, now: Duration) {
        if report.waiting != self.last_report.waiting {
            // `STARTING` is not logged, because it only fills the gaps between two other reasons,
            // and those gaps also occur in a shutdown.
            if let Some(reason) = report.waiting.as_ref().filter(|reason| *reason != STARTING) {
                info!(self.logger, "{}", reason);
            }
            *self.waiting.lock() = report.waiting.clone().unwrap_or_default();
        }
        self.log_warnings(&report, now);

        if report.for_node != self.sent_report {
            self.sent_report = report.for_node.clone();
            let sent = report.for_node.clone();
            self.tell_node(move |node| node.apply_owner_report(sent));
        }
        if self.last_report.waits_for_anchor && !report.waits_for_anchor {
            info!(self.logger, "no longer waiting for the anchor");
        }
        let has_outage_ended =
            self.last_report.outage_remaining.is_some() && report.outage_remaining.is_none();
        if has_outage_ended {
            info!(self.logger, "no longer serving without the anchor");
        }
        #[cfg(feature = "metrics")]
        if self.has_anchor {
            self.meter.publish(report.waits_for_anchor, report.outage_remaining);
        }
        self.last_report = report;
    }

    /// Logs each new warning once. The report's *transient* warning is logged only if it lasts,
    /// because an ordinary update of the instances causes it too. An example is the warning that
    /// the voters differ from the founders.
    fn log_warnings(&mut self, report: &TurnReport, now: Duration) {
        if let Some(transient) = &report.transient_warning {
            debug_assert!(report.for_node.warnings.contains(transient));
        }
        if report.transient_warning != self.last_report.transient_warning {
            // The delay, 30 s, is the silence after which a voter without a founder address is
            // replaced. That is the slowest change that needs no operator, so a warning that
            // outlasts it needs attention.
            self.log_transient_at = Some(now.saturating_add(STAND_IN_SILENCE_MAX));
        }
        let has_lasted = self.log_transient_at.take_if(|time| *time <= now).is_some();

        for warning in &report.for_node.warnings {
            let is_due = if report.transient_warning.as_ref() == Some(warning) {
                has_lasted
            } else {
                !self.last_report.for_node.warnings.contains(warning)
            };
            if is_due {
                warn!(self.logger, "{}", warning);
            }
        }
    }

    /// Maintains the *auxiliary* files, which the node does not depend on: those of `quorate
    /// rescue`, and `MEMBERS`.
    fn update_files(&mut self, now: Duration) -> Result<(), WalError> {
        // An error here is returned last, so that it does not keep `MEMBERS` from being written.
        let rescue_result = self.rescue_file.poll(&self.dir, &self.controller, &self.logger, now);
        let mut controller = self.controller.lock();
        let version = controller.directory().version();
        if version != self.saved_addresses_version {
            let text = controller.directory().to_text();
            drop(controller);
            self.dir.write(MEMBERS, text.as_bytes())?;
            self.saved_addresses_version = version;
        }
        rescue_result
    }
}

/// Takes the result of a call that has finished.
fn finished<T>(call: &mut Option<Completion<T>>) -> Option<Result<T, client::Error>> {
    let result = call.as_mut()?.try_take()?;
    *call = None;
    Some(result)
}

impl fmt::Debug for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Instance").field("dir", &self.dir).finish_non_exhaustive()
    }
}

/// The pause after an error on an auxiliary file, which keeps a full disk from causing a warning in
/// each turn.
const FILE_RETRY_DELAY: Duration = Duration::from_secs(5);
