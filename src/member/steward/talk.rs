//! What instances tell each other: who asks whom and when, and what is learned of the answers.

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use super::{
    super::{
        directory::Place,
        introduction::{Introduction, Stage},
        search::Heard,
    },
    Errand, Steward,
};
use crate::{id::NodeId, node::Status, tcp::Unanswered};

impl Steward {
    /// Answers who asks.
    pub(crate) fn answer(&mut self, from: IpAddr, question: &[u8], now: Duration) -> Vec<u8> {
        if let Some(mut said) = Introduction::decode(question) {
            if said.nonce != self.setup.nonce {
                if let Some((_, place)) = &mut said.own {
                    complete(&mut place.address, &from.to_string());
                }
                self.learn(&said, now);
                // Who calls is as good as who answers.
                if let Some((_, place)) = said.own.clone().filter(|_| said.stage == Stage::Belongs)
                {
                    self.search.heard.insert(place.address, Heard { at: now, said: Ok(said) });
                }
            }
        }
        self.introduction(from.to_string()).encode()
    }

    /// Hears what became of a question.
    pub(crate) fn hear(
        &mut self,
        address: &str,
        answer: Result<Vec<u8>, Unanswered>,
        now: Duration,
    ) {
        let unread = || Unanswered { why: "it speaks otherwise".into(), member: None };
        let said = answer.and_then(|it| Introduction::decode(&it).ok_or_else(unread));
        let pause = match &said {
            Ok(said) if said.nonce == self.setup.nonce => {
                if self.setup.founders.contains(address) {
                    self.founder = Some(address.to_owned());
                }
                SETTLED_PAUSE
            }
            Ok(said) => {
                self.seen = Some(said.seen.clone()).filter(|it| !it.is_empty());
                self.learn(said, now);
                SETTLED_PAUSE
            }
            Err(Unanswered { member, .. }) => {
                if let Some(id) = member {
                    let address = address.to_owned();
                    self.directory.note(*id, Place { address, opening: 0, leaves: false });
                }
                MISSED_PAUSE
            }
        };
        let pause = if self.stage() == Stage::Belongs { pause } else { SEARCH_PAUSE };
        self.ask_at.insert(address.to_owned(), now + pause);
        self.search.heard.insert(address.to_owned(), Heard { at: now, said });
    }

    fn learn(&mut self, said: &Introduction, now: Duration) {
        if !said.synced.is_empty() {
            // The leader need not know itself from others.
            let leader = said.own.iter().map(|own| own.0);
            self.report = Some((now, said.synced.iter().copied().chain(leader).collect()));
        }
        for (id, place, _) in &said.places {
            if self.own.is_none_or(|own| own.0 != *id) {
                self.directory.note(*id, place.clone());
            }
        }
        let is_succeeded = |it: &Status| said.succeeded.contains(&it.lineage.to_string());
        self.has_successor |= self.status.as_ref().is_some_and(is_succeeded);
        if let Some((id, place)) = &said.own {
            self.directory.hear(*id, place.clone());
            if said.stage == Stage::Joins {
                self.joining.insert(*id, now);
            }
        }
    }

    /// Where others reach this instance: empty as long as it may yet find itself among the
    /// founders, and without a host as long as nobody has told of it.
    pub(super) fn address(&self) -> String {
        if let Some(known) = self.setup.advertise.as_ref().or(self.founder.as_ref()) {
            return known.clone();
        }
        if !self.setup.founders.iter().all(|it| self.search.heard.contains_key(it)) {
            return String::new();
        }
        let mut address = format!(":{}", self.setup.port);
        complete(&mut address, self.seen.as_deref().unwrap_or_default());
        address
    }

    fn introduction(&self, seen: String) -> Introduction {
        let place = |opening| Place { address: self.address(), opening, leaves: self.leaves };
        let members = self.status.as_ref().map(|it| &it.members);
        let is_member = |id: NodeId| members.is_some_and(|it| it.contains_key(&id));
        let known = self.directory.iter().filter(|it| self.is_known(it.0));
        Introduction {
            nonce: self.setup.nonce,
            stage: self.stage(),
            own: self.own.map(|(id, opening)| (id, place(opening))),
            founders: self.setup.founders.clone(),
            seen,
            synced: self.status.as_ref().map(|it| self.keeping_up(it)).unwrap_or_default(),
            last: self.status.as_ref().map(|it| (it.last_term, it.last_index)).unwrap_or_default(),
            succeeded: self.succeeded.clone(),
            places: known.map(|(id, it)| (id, it.clone(), is_member(id))).collect(),
        }
    }

    /// Asks those whose turn it is.
    pub(super) fn questions(&mut self, now: Duration) -> Vec<Errand> {
        let own = self.address();
        if self.spread != Some(self.directory.version) {
            // Everybody is to hear of it.
            self.spread = Some(self.directory.version);
            self.ask_at.clear();
        }
        let members = self.directory.iter().filter(|it| it.1.opening > 0).map(|it| &it.1.address);
        let known = self.setup.founders.iter().chain(&self.setup.seeds).chain(members);
        let addresses: BTreeSet<&String> = known.collect();
        let knows_itself = self.setup.advertise.is_some() || self.founder.is_some();
        let due = |it: &&&String| {
            let is_due = self.ask_at.get(**it).is_none_or(|at| *at <= now);
            is_due && !(knows_itself && own == ***it && self.own.is_some())
        };
        let due: Vec<String> = addresses.iter().filter(due).map(|it| (*it).clone()).collect();
        let question = self.introduction(String::new()).encode();
        for address in &due {
            self.ask_at.insert(address.clone(), now + QUESTION_MAX);
        }
        due.into_iter().map(|address| Errand::Ask(address, question.clone())).collect()
    }
}

/// Puts the host before an address that has only a port.
fn complete(address: &mut String, host: &str) {
    if address.starts_with(':') && !host.is_empty() {
        let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
        address.insert_str(0, &host);
    }
}

/// From one question to the next, while the instance looks for its cluster,
const SEARCH_PAUSE: Duration = Duration::from_millis(500);
/// while a member does not answer, so that it hears it in time if it is about to found a cluster
/// alone,
const MISSED_PAUSE: Duration = Duration::from_millis(1_500);
/// and while all is well.
const SETTLED_PAUSE: Duration = Duration::from_secs(10);
/// A question that has no answer by then is asked again.
const QUESTION_MAX: Duration = Duration::from_secs(10);
