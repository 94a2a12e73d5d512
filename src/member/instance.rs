//! What an instance does with its store and its node: opens the one, and starts the other, as its
//! steward decides. Whoever owns it has the threads and the sockets.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use slog::{Logger, info, warn};

use super::{
    MemberError,
    heritage::Succession,
    steward::{Errand, Steward},
    store::{Opened, Store},
    upkeep::Change,
};
use crate::{
    client::{Client, Completion},
    config::{Config, ConfigBuilder},
    driver::{Host, HostError, Log},
    id::NodeId,
    node::{Ended, Restored, Status},
};

pub(crate) struct Instance {
    pub(crate) steward: Arc<Mutex<Steward>>,
    client: Client,
    pub(super) store: Store,
    /// Changes the configuration of the node from its defaults.
    pub(super) configure: Box<dyn Fn(ConfigBuilder) -> ConfigBuilder + Send>,
    /// Makes a host of a configuration, and of what the store holds.
    make_host: Box<dyn FnMut(Config, Log, Restored) -> Result<Host, HostError> + Send>,
    pub(super) logger: Logger,
    /// What handles are told while there is no node.
    pub(crate) waiting: Arc<Mutex<String>>,
    /// The store, as long as it holds nothing and no node has it.
    blank: Option<Opened>,
    /// The node began with an empty store: nothing is lost with it.
    is_young: bool,
    status: Option<Completion<Status>>,
    change: Option<Completion<()>>,
    pub(super) succession: Succession,
    /// The node was told to end.
    dismissal: Option<Completion<()>>,
    /// What was written down of where members are.
    kept: u64,
}

/// What the owner of an instance is to do.
#[derive(Debug, Default)]
pub(crate) struct Todo {
    /// Questions, and where members are.
    pub(crate) errands: Vec<Errand>,
    /// The node of the instance from now on.
    pub(crate) host: Option<Host>,
}

impl Instance {
    pub(crate) fn new(
        steward: Steward,
        client: Client,
        store: Store,
        configure: impl Fn(ConfigBuilder) -> ConfigBuilder + Send + 'static,
        make_host: impl FnMut(Config, Log, Restored) -> Result<Host, HostError> + Send + 'static,
        logger: Logger,
    ) -> Self {
        Self {
            steward: Arc::new(Mutex::new(steward)),
            succession: Succession::new(client.clone()),
            dismissal: None,
            client,
            store,
            configure: Box::new(configure),
            make_host: Box::new(make_host),
            logger,
            waiting: Arc::default(),
            blank: None,
            is_young: true,
            status: None,
            change: None,
            kept: 0,
        }
    }

    /// Takes up what the directory holds: a member goes on at once.
    pub(crate) fn begin(&mut self, now: Duration) -> Result<Option<Host>, MemberError> {
        let opened = self.store.open()?;
        self.steward.lock().remember(&self.store.memory());
        if self.store.only_joins() {
            self.steward.lock().join_only();
        }
        if let Some(heritage) = self.store.heritage() {
            return self.inherit(heritage, opened, now).map(Some);
        }
        match opened {
            Some(opened) if opened.restored.has_state() => {
                let config = self.going_on(&opened);
                self.open(opened, config, now).map(Some)
            }
            blank => {
                self.blank = blank;
                Ok(None)
            }
        }
    }

    /// Does what is due; `ended` says why the node has ended, if it has since the last call.
    pub(crate) fn turn(
        &mut self,
        now: Duration,
        ended: Option<Ended>,
    ) -> Result<Todo, MemberError> {
        let mut todo = Todo::default();
        if let Some(ended) = ended {
            todo.host = self.begin_anew(ended, now)?;
        }
        self.settle_succession(now);
        let mut status = self.status.as_mut().and_then(Completion::try_take);
        if status.is_some() || self.status.is_none() {
            self.status = Some(self.client.status());
        }
        if let Some(done) = self.change.as_mut().and_then(Completion::try_take) {
            self.change = None;
            if let Err(why) = &done {
                info!(self.logger, "a change of the members has to wait"; "why" => %why);
            }
            self.steward.lock().changed(done.is_ok(), now);
            // What was asked before may be from before the change.
            (self.status, status) = (Some(self.client.status()), None);
        }
        let (errands, waiting, memory) = {
            let mut steward = self.steward.lock();
            let errands = steward.turn(now, status.and_then(Result::ok));
            (errands, steward.waiting().map(str::to_owned), steward.memory())
        };
        self.say(waiting.unwrap_or_default());
        for errand in errands {
            match errand {
                Errand::Found(id, all) => todo.host = Some(self.found(id, &all, now)?),
                Errand::Join(members) => todo.host = Some(self.join(&members, now)?),
                Errand::Change(change) => self.change(change),
                other => todo.errands.push(other),
            }
        }
        if self.kept != memory.0 && self.store.keep_memory(&memory.1).is_ok() {
            self.kept = memory.0;
        }
        Ok(todo)
    }

    /// Turns were left out: nothing is to be decided on a status from before.
    pub(super) fn forget_status(&mut self) {
        self.status = None;
    }

    /// Does what an operator asks for when a majority is lost for good, and ends a node whose
    /// cluster has a successor.
    fn settle_succession(&mut self, now: Duration) {
        self.tell_succession();
        let mut steward = self.steward.lock();
        if let Some(lost) = steward.is_leaderless().then(|| self.store.take_lost()).flatten() {
            steward.ask_rescue(lost, now);
        }
        if let Some(id) = steward.is_succeeded(now) {
            self.dismissal.get_or_insert_with(|| self.client.succeed(id));
        }
    }

    /// Tells it once.
    fn say(&self, waiting: String) {
        let mut said = self.waiting.lock();
        if *said != waiting && !waiting.is_empty() {
            info!(self.logger, "{}", waiting);
        }
        *said = waiting;
    }

    fn change(&mut self, change: Change) {
        info!(self.logger, "the members change"; "change" => ?change);
        self.change = Some(match change {
            Change::Add(id) => self.client.add_learner(id),
            Change::Promote(id) => self.client.promote(id),
            Change::Remove(id) => self.client.remove(id),
            Change::HandOver(id) => self.client.transfer_leader(id),
        });
    }

    fn found(
        &mut self,
        id: NodeId,
        all: &BTreeMap<NodeId, String>,
        now: Duration,
    ) -> Result<Host, MemberError> {
        let blank = self.blank.take().filter(|it| it.id == id && it.is_for(true));
        let opened = match blank {
            Some(blank) => blank,
            None => self.make(id)?,
        };
        let founding = Config::founding(self.store.cluster, id, all.keys().copied());
        self.open(opened, founding.found_at_once(true), now)
    }

    fn join(&mut self, members: &BTreeSet<NodeId>, now: Duration) -> Result<Host, MemberError> {
        // The others may have founded the cluster with it, and it has not heard of that.
        let is_usable = |it: &Opened| members.contains(&it.id) || it.is_for(false);
        let opened = match self.blank.take().filter(is_usable) {
            Some(blank) => blank,
            None => {
                let id = self.store.draw_id()?;
                self.make(id)?
            }
        };
        let config = self.going_on(&opened);
        self.open(opened, config, now)
    }

    /// The configuration for a store as it is.
    pub(super) fn going_on(&self, opened: &Opened) -> ConfigBuilder {
        let (cluster, id) = (self.store.cluster, opened.id);
        if opened.restored.is_founders() != Some(true) {
            return Config::joining(cluster, id);
        }
        let mut ids = self.steward.lock().founder_ids();
        ids.insert(id);
        Config::founding(cluster, id, ids)
    }

    /// A new store in place of what is there, which holds nothing.
    pub(super) fn make(&mut self, id: NodeId) -> Result<Opened, MemberError> {
        if self.store.open()?.is_some() {
            self.store.set_aside()?;
        }
        Ok(self.store.make(id)?)
    }

    pub(super) fn open(
        &mut self,
        opened: Opened,
        config: ConfigBuilder,
        now: Duration,
    ) -> Result<Host, MemberError> {
        let Opened { id, log, restored } = opened;
        let (opening, has_state) = (restored.boot.counter, restored.has_state());
        self.is_young = !has_state;
        // Founders are configured by address, so their ids say nothing about the membership.
        let config = config.configured_members([]);
        let host = (self.make_host)((self.configure)(config).build()?, log, restored)?;
        self.steward.lock().set_node(id, opening, has_state, now);
        Ok(host)
    }

    /// A node that has no place in the cluster any more makes room for another one. What it held is
    /// kept, and is of no use to the cluster.
    fn begin_anew(&mut self, ended: Ended, now: Duration) -> Result<Option<Host>, MemberError> {
        (self.status, self.dismissal) = (None, None);
        if ended == Ended::Succeeded && self.steward.lock().is_heir() {
            return self.rescue(now);
        }
        let is_lost = match &ended {
            Ended::Removed { .. } | Ended::Succeeded => true,
            Ended::Wiped { .. } => self.is_young,
            _ => false,
        };
        let mut steward = self.steward.lock();
        if !is_lost || steward.is_leaving() {
            steward.set_removed(is_lost);
            return Err(MemberError::Ended(ended));
        }
        self.store.join_only()?;
        steward.join_only();
        let aside = self.store.set_aside()?;
        warn!(self.logger, "the instance joins its cluster anew, with an empty store";
            "why" => %ended, "old store" => %aside.display());
        steward.lose_node(now);
        Ok(None)
    }
}

impl fmt::Debug for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Instance").field("store", &self.store).finish_non_exhaustive()
    }
}
