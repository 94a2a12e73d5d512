//! Writes the report of a session to its znode, and restores the znode if it is deleted
//! (docs/design/operating.md, "The report of a session").
//!
//! The publisher has no task of its own. Each periodic check of the `Reporter` calls it, and the
//! publisher then looks at the results of its earlier requests.
//!
//! Another client may be able to delete a report, or to hide it with an ACL. The command line then
//! merely cannot show the instance's name.

use std::{sync::Arc, time::Duration};

use super::{draft::Draft, job::AGE_PRECISION};
use crate::{
    base::{
        id::SessionId,
        op::{CreateMode, Op, OpError, Outcome, Stat},
    },
    client::{Completion, Error, Session, Written},
    core::request::Consistency,
    service::{
        creation::create_with_parents, inner::Inner, name, operating::SessionRecord,
        writes::WriteOrigin,
    },
};

/// The state of the report's znode, and the requests for it that are in flight.
#[derive(Default)]
pub(super) struct Publisher {
    /// The session to which the other fields refer.
    session: Option<SessionId>,
    /// The content that the znode is known to have, or `None` if the znode has to be created.
    stored: Option<Draft>,
    /// The write whose result has not been handled, with its content.
    in_flight: Option<(Completion<Written>, Draft)>,
    /// The earliest time of the next write.
    next_write_at: Duration,
    /// The read that finds out whether the report still exists.
    lookup: Option<Completion<Option<Stat>>>,
    next_lookup_at: Duration,
    has_logged_refusal: bool,
}

impl Publisher {
    /// Writes `draft` if it differs from the stored one or its znode is missing, at most once a
    /// second.
    pub(super) fn publish(&mut self, service: &Arc<Inner>, session: &Session, draft: Draft) {
        // Each session has its own znode, but the warning is logged once for the whole service.
        if self.session != Some(session.id()) {
            let has_logged_refusal = self.has_logged_refusal;
            *self = Self { session: Some(session.id()), has_logged_refusal, ..Self::default() };
        }

        self.take_result(service, session);
        let client = &service.client;
        let now = client.now();
        if self.in_flight.is_some() || now < self.next_write_at {
            return;
        }

        self.check_existence(service, session);
        let draft = Draft { name: name::of(client), ..draft };
        if self.stored.as_ref().is_some_and(|stored| !draft.is_worth_writing(stored)) {
            return;
        }

        let path = SessionRecord::path(session.id());
        let data = draft.to_report(client, now).encode();
        let origin = WriteOrigin::Session(Arc::clone(session.cell()));
        let write = if self.stored.is_some() {
            service.txn(origin, Op::Set { path, data, version: None }.into())
        } else {
            // A write that waits in an outage must not keep a dropped service alive.
            let service = Arc::downgrade(service);
            let submit = move |txn| match service.upgrade() {
                Some(service) => service.txn(origin.clone(), txn),
                None => Completion::ready(Err(Error::ServiceClosed)),
            };
            let modes = (CreateMode::Ephemeral, CreateMode::Persistent);
            client.run_cancellable_write(create_with_parents(path, data, modes, submit))
        };
        self.in_flight = Some((write, draft));
        // Ages are shown in whole seconds, so more frequent writes would tell nothing new.
        self.next_write_at = now.saturating_add(AGE_PRECISION);
        // The write makes the result of an earlier lookup obsolete.
        self.lookup = None;
        self.next_lookup_at = now.saturating_add(REPAIR_INTERVAL);
    }

    /// Returns whether the service has ever tried to write a report.
    pub(super) fn has_tried_to_write(&self) -> bool {
        self.session.is_some()
    }

    /// Forgets the stored report if another client has deleted or replaced it. This polls with
    /// `exists`, because a watch reports nothing if an ACL forbids the instance to read its report.
    fn check_existence(&mut self, service: &Inner, session: &Session) {
        if let Some(result) = self.lookup.as_mut().and_then(Completion::try_take) {
            self.lookup = None;
            // The owner of a session's ephemeral znodes is the session's own lease.
            let own = Some(session.id().lease());
            if result.is_ok_and(|stat| stat.is_none_or(|stat| stat.owner != own)) {
                self.stored = None;
            }
        }

        let now = service.client.now();
        if self.stored.is_some() && self.lookup.is_none() && now >= self.next_lookup_at {
            let path = SessionRecord::path(session.id());
            self.lookup = Some(service.client.exists(&path, Consistency::Local));
            self.next_lookup_at = now.saturating_add(REPAIR_INTERVAL);
        }
    }

    /// Handles the result of the write in flight, if it has arrived.
    fn take_result(&mut self, service: &Inner, session: &Session) {
        let Some(result) = self.in_flight.as_mut().and_then(|(write, _)| write.try_take()) else {
            return;
        };
        let written = self.in_flight.take().map(|(_, draft)| draft);
        match result {
            // Readers ignore a report that another session owns.
            Ok(Written { outcome: Outcome::Set { stat }, .. })
                if stat.owner != Some(session.id().lease()) =>
            {
                self.stored = None;
                self.back_off(service, "another client has created a znode in its place");
            }
            Ok(_) => self.stored = written,
            // An operator has deleted it.
            Err(error) if error.is_no_node() => self.stored = None,
            // The znode exists, probably from an earlier attempt with an unknown outcome. The next
            // write sets its data.
            Err(error) if matches!(error.op_cause(), Some(OpError::NodeExists { .. })) => {
                // An empty draft differs from every real one.
                self.stored = Some(Draft::default())
            }
            Err(error) if is_refusal(&error) => self.back_off(service, &error.to_string()),
            // The error is transient or the session is over. A later check writes again.
            Err(_) => {}
        }
    }

    /// Delays the next attempt after a refusal, and warns of the first one.
    fn back_off(&mut self, service: &Inner, why: &str) {
        self.next_write_at = service.client.now().saturating_add(REPAIR_INTERVAL);
        if !self.has_logged_refusal {
            self.has_logged_refusal = true;
            slog::warn!(service.client.shared().logger(), "`quorate jobs` cannot name this \
                instance until it may write its record: it needs the permissions to create and \
                write on /quorate/sessions"; "why" => why);
        }
    }
}

/// Returns whether the cluster has refused the write itself, for example because of an ACL.
fn is_refusal(error: &Error) -> bool {
    error.op().is_some() && !error.is_session_lost()
}

/// The interval at which a report that was refused is written again, and at which one that was
/// stored is looked up.
const REPAIR_INTERVAL: Duration = Duration::from_secs(5);
