//! Passes the member's responses and changes from the gateway, through the backlog, to the
//! connections.

use std::{collections::HashMap, mem, time::Duration};

use foldhash::fast::FixedState;

use super::{STAGE_TIME_MAX, Server};
use crate::{
    client::GatewayEvent,
    zookeeper::{
        Connection,
        backlog::{Connections, reads_view},
        client_socket::ClientSocket,
    },
};

/// The connections of a listener. Each one that is looked up is added to `touched`, the list of
/// sockets that are served later in the same turn.
struct Sockets<'a> {
    client_sockets: &'a mut HashMap<u64, ClientSocket, FixedState>,
    touched: &'a mut Vec<u64>,
}

impl Server {
    /// Dispatches gateway events to the connections, and works on the backlog. If responses that
    /// are built from a view of the tree have used up `STAGE_TIME_MAX`, the turn's time for
    /// responses, the remaining events wait for the next turn.
    pub(super) fn take_events(&mut self, now: Duration) {
        // New events are taken only when those that an earlier turn has left are dispatched.
        if self.gateway_events.is_empty() {
            // Converting the empty queue and back reuses its allocation.
            let mut buffer = Vec::from(mem::take(&mut self.gateway_events));
            self.gateway.take(&mut buffer);
            self.gateway_events = buffer.into();
        }
        let Self { client_sockets, touched, watches, backlog, client, .. } = self;
        let mut sockets = Sockets { client_sockets, touched };
        // `now` is the start of this turn.
        let has_time = || client.now().saturating_sub(now) <= STAGE_TIME_MAX;
        let mut has_gateway_ended = false;
        while let Some(event) = self.gateway_events.pop_front() {
            match event {
                // A response for the connection with this id.
                GatewayEvent::Guest(id, answer) => {
                    let is_slow = reads_view(&answer);
                    backlog.answer(id, answer, &mut sockets, watches, now);
                    if is_slow && !has_time() {
                        break;
                    }
                }
                GatewayEvent::Changes(changes) => {
                    // The listener keeps a copy of `/zookeeper/config`, which a change makes stale.
                    for event in &changes.events {
                        self.system_znodes.notice(&event.path);
                    }
                    backlog.notify(changes, &mut sockets, watches);
                }
                // The member has stopped, or changes were lost.
                GatewayEvent::Gone(_) => has_gateway_ended = true,
            }
        }
        backlog.catch_up(&mut sockets, watches, now, has_time);
        if has_gateway_ended {
            // Flush responses first, so that a client whose `reconfig` has removed this member from
            // the cluster gets its result.
            self.answer_reconfigs(now);
            for id in mem::take(&mut self.touched) {
                self.write(id, now);
            }
            // The sessions and watches of all connections depended on the gateway, so their clients
            // must reconnect.
            self.is_gateway_gone = true;
            self.close_all();
        }
    }
}

impl Connections for Sockets<'_> {
    fn open(&mut self, id: u64) -> Option<&mut Connection> {
        let client_socket = self.client_sockets.get_mut(&id)?;
        client_socket.touch(id, self.touched);
        Some(&mut client_socket.connection)
    }
}
