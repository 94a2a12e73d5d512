//! The writes of a session's record.

use std::{mem, process, sync::Arc, time::Duration};

use super::job::BRIEF;
use crate::{
    client::{Completion, Session, Written},
    id::SessionId,
    op::{CreateMode, Op, OpError},
    service::{
        inner::Inner,
        name,
        operating::SessionRecord,
        writes::{Origin, Plan},
    },
};

#[derive(Default)]
pub(super) struct Publisher {
    session: Option<SessionId>,
    /// The record that was last written, with times in place of ages.
    stored: Option<SessionRecord>,
    in_flight: Option<(Completion<Written>, SessionRecord)>,
    next_write: Duration,
    /// Whether the cluster has refused the record of this session for good.
    is_refused: bool,
    has_logged_refusal: bool,
}

impl Publisher {
    /// Writes `record` if it has news, at most once a second.
    pub(super) fn publish(
        &mut self,
        service: &Arc<Inner>,
        session: &Session,
        record: SessionRecord,
    ) {
        if self.session != Some(session.id()) {
            let has_logged_refusal = self.has_logged_refusal;
            *self = Self { session: Some(session.id()), has_logged_refusal, ..Self::default() };
        }
        self.take_result(service);
        let client = &service.client;
        let now = client.now();
        if self.in_flight.is_some() || self.is_refused || now < self.next_write {
            return;
        }
        let record = SessionRecord { name: name::of(client), ..record };
        if self.stored.as_ref().is_some_and(|stored| !has_news(&record, stored)) {
            return;
        }
        let mut shown = SessionRecord {
            host: name::host(client),
            pid: if client.signal().is_simulated() { 0 } else { process::id() },
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ..record.clone()
        };
        let jobs = [&mut shown.held, &mut shown.running, &mut shown.stalled];
        let times = jobs.into_iter().flat_map(|times| times.values_mut());
        for time in times.chain(shown.failures.iter_mut().map(|failure| &mut failure.age)) {
            *time = now.saturating_sub(*time);
        }
        let path = SessionRecord::path(session.id());
        let data = shown.encode();
        let plan = if self.stored.is_some() {
            Plan::Txn(Op::Set { path, data, version: None }.into())
        } else {
            Plan::create(path, data, CreateMode::Ephemeral)
        };
        let write = service.submit(Origin::Session(Arc::clone(session.cell())), plan);
        self.in_flight = Some((write, record));
        self.next_write = now.saturating_add(BRIEF);
    }

    fn take_result(&mut self, service: &Inner) {
        let Some(result) = self.in_flight.as_mut().and_then(|(write, _)| write.try_take()) else {
            return;
        };
        let written = self.in_flight.take().map(|(_, record)| record);
        match result {
            Ok(_) => self.stored = written,
            // An operator has deleted it.
            Err(error) if error.is_no_node() => self.stored = None,
            // An earlier attempt had an unknown outcome. The next write sets the data.
            Err(error) if matches!(error.op_cause(), Some(OpError::NodeExists { .. })) => {
                self.stored = Some(SessionRecord::default())
            }
            Err(error) if error.op().is_some() && !error.is_session_lost() => {
                self.is_refused = true;
                if !mem::replace(&mut self.has_logged_refusal, true) {
                    slog::info!(service.client.shared().logger(), "`quorate jobs` cannot name this \
                        instance, because it may not write below /quorate/sessions";
                        "why" => %error);
                }
            }
            Err(_) => {}
        }
    }
}

/// The entry of a claim that has ended misleads nobody, so its end costs no write.
fn has_news(record: &SessionRecord, stored: &SessionRecord) -> bool {
    record.held.keys().any(|claim| !stored.held.contains_key(claim))
        || (record.is_truncated && !stored.is_truncated)
        || record.failures.iter().any(|failure| !stored.failures.contains(failure))
        || (&record.name, &record.running, &record.stalled)
            != (&stored.name, &stored.running, &stored.stalled)
}
