//! The listener's handling of four-letter words and `reconfig` results.
//!
//! Most words need the member's status, so they wait for a query. A scrape shares that query.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;

use super::{FIRST_CONNECTION, Server};
use crate::{
    core::{namespace::View, node::Status},
    zookeeper::{
        report::{self, NOT_SERVING, ServerReport},
        status_query::QueryResult,
        traffic::Traffic,
        words::Word,
    },
};

impl Server {
    /// Answers the four-letter words whose status query has completed.
    pub(super) fn answer_words(&mut self, now: Duration) {
        if self.scrapes.take_requests() {
            self.status_queries.submit(SCRAPE, Word::Mntr);
        }
        let Some(QueryResult { words, status, view }) = self.status_queries.poll() else {
            return;
        };
        let status = status.ok();
        // The listener is established, and serves requests, once `/zookeeper/config` exists.
        let is_established = self.scrapes.is_established();
        let not_serving_reason =
            status.as_ref().and_then(|status| report::not_serving_reason(status, is_established));
        // Render each word only once.
        let mut texts: BTreeMap<Word, Bytes> = BTreeMap::new();
        for (id, word) in words {
            if id == SCRAPE {
                // Unlike a client's `mntr`, a scrape gets the metrics even without a leader. Its
                // report has no view of the tree (`None`), which only the word `dump` needs.
                let text = status.as_ref().map(|status| self.report(status, None, now).text(word));
                self.scrapes.answer(text.as_deref());
                continue;
            }
            // `None` from here on means that the word is answered with "not serving".
            let status =
                status.as_ref().filter(|status| report::can_answer(word, status, is_established));
            if matches!(word, Word::Crst | Word::Srst) && status.is_some() {
                // The texts that were rendered so far have the statistics from before the reset.
                texts.clear();
                self.reset_stats(word);
            }
            let text =
                texts.entry(word).or_insert_with(|| match (status, word, &not_serving_reason) {
                    (Some(status), ..) => self.report(status, view.as_ref(), now).text(word).into(),
                    // This is what ZooKeeper answers while it does not serve.
                    (None, Word::Isro, _) => Bytes::from_static(b"null"),
                    (None, Word::Srvr, Some(why)) => format!("{NOT_SERVING}Waits: {why}\n").into(),
                    (None, Word::Mntr, Some(why)) => {
                        format!("{NOT_SERVING}zk_waits\t{why}\n").into()
                    }
                    (None, ..) => Bytes::from_static(NOT_SERVING.as_bytes()),
                });
            let text = text.clone();
            self.answer_word(id, text);
        }
    }

    fn report<'a>(
        &'a self,
        status: &'a Status,
        view: Option<&'a View>,
        now: Duration,
    ) -> ServerReport<'a> {
        ServerReport {
            status,
            view,
            options: &self.options,
            config: self.system_znodes.config(),
            plain_port: self.plain_port,
            secure_port: self.secure_port,
            client_sockets: &self.client_sockets,
            watches: &self.watches,
            traffic: &self.traffic,
            rejected: self.rejected,
            uptime: now.saturating_sub(self.started_at),
            wall_ms: self.clock.now().wall_ms,
        }
    }

    /// Resets the server's statistics for `srst`, and those of all connections for `crst`.
    fn reset_stats(&mut self, word: Word) {
        match word {
            Word::Srst => self.traffic = Traffic::default(),
            _ => {
                for client_socket in self.client_sockets.values_mut() {
                    client_socket.traffic = Traffic::default();
                }
            }
        }
    }

    /// Queues the response to a word, or closes the connection if too many responses are unsent.
    fn answer_word(&mut self, id: u64, text: Bytes) {
        let Self { client_sockets, word_connections, .. } = self;
        word_connections.retain(|id| client_sockets.contains_key(id));
        let held_bytes = |id: &u64| {
            client_sockets.get(id).map_or(0, |client_socket| client_socket.connection.held_bytes())
        };
        let unsent_bytes: usize = word_connections.iter().map(held_bytes).sum();
        let Some(client_socket) = client_sockets.get_mut(&id) else {
            return;
        };
        // Words are unauthenticated, so all their unsent responses share one memory limit.
        if unsent_bytes + text.len() > WORDS_BYTES_MAX {
            client_socket.connection.abort();
        } else {
            client_socket.connection.answer_word(text);
            word_connections.insert(id);
        }
        // `touch` makes the listener serve the socket, which sends the response or closes it.
        client_socket.touch(id, &mut self.touched);
    }

    /// Handles the word that a connection has sent. An unknown one closes the connection.
    pub(super) fn take_word(&mut self, id: u64, letters: [u8; 4]) {
        // `overflow` has the connections that were accepted beyond a limit in case they are health
        // checks. A word shows that this connection is one.
        self.overflow.word_received(id);
        let known = std::str::from_utf8(&letters).ok().and_then(Word::from_letters);
        let Some(word) = known else {
            if let Some(client_socket) = self.client_sockets.get_mut(&id) {
                client_socket.connection.abort();
            }
            return;
        };
        if !self.options.words.contains(&word) {
            let why = "is not executed because it is not in the whitelist.";
            return self.answer_word(id, format!("{} {why}\n", word.letters()).into());
        }
        // Some words, such as `ruok`, need no status from the member.
        if word.is_local() {
            self.answer_word(id, report::local_text(word).into());
        } else {
            self.status_queries.submit(id, word);
        }
    }

    /// Sends the results of completed `reconfig` requests.
    pub(super) fn answer_reconfigs(&mut self, now: Duration) {
        for (id, result) in self.reconfigs.poll() {
            if let Some(client_socket) = self.client_sockets.get_mut(&id) {
                client_socket.connection.reconfigured(result, &mut self.watches, now);
                client_socket.touch(id, &mut self.touched);
            }
        }
    }
}

/// The id that stands for a scrape among the connection ids of a query. No connection has it.
const SCRAPE: u64 = FIRST_CONNECTION - 1;
/// The limit on unsent responses to four-letter words, in bytes, for all clients together.
const WORDS_BYTES_MAX: usize = 64 << 20;
