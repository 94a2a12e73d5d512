//! A standalone state machine for benchmarks, without a log or a codec.

use crate::{
    base::{
        config::{Config, ConfigError},
        id::{ClusterId, NodeId, Origin, Secret, SessionId},
        op::{Identities, Txn},
        path::Path,
    },
    core::{
        command::{Command, KeepAlive},
        namespace::{
            Applied, Namespace, View,
            session::FIRST_EPOCH,
            znode::{DataWrite, Stamp},
        },
    },
};

/// The state machine on its own, for this crate's benchmarks. Not part of the stable API.
#[derive(Debug)]
pub struct Replica {
    namespace: Namespace,
    /// The sender that the commands name. No reply is routed, so it never changes.
    origin: Origin,
}

impl Replica {
    /// Creates an empty tree with the default limits.
    ///
    /// # Errors
    ///
    /// Fails only if the default configuration is invalid.
    pub fn new() -> Result<Self, ConfigError> {
        let config = Config::founding(ClusterId::named("bench"), NODE, [NODE]).build()?;
        let origin = Origin { node: NODE, boot_nonce: 0, counter: 0 };
        Ok(Self { namespace: Namespace::new(config.parameters()), origin })
    }

    /// Opens a session with a secret derived from `number`.
    pub fn open_session(&mut self, number: u64) -> Option<SessionId> {
        let secret = Secret::from_bytes(u128::from(number).to_le_bytes()).hash();
        let command = Command::OpenSession {
            origin: self.origin,
            secret,
            // The session gets the minimum TTL.
            ttl_us: 0,
            identities: Identities::none(),
        };
        match self.apply_command(&command) {
            Applied::Session { result, .. } => result.ok().map(|state| state.id),
            _ => None,
        }
    }

    /// Applies a session's next transaction and acknowledges all earlier ones. Returns whether it
    /// succeeded.
    pub fn apply(&mut self, session: SessionId, seq: u64, txn: Txn) -> bool {
        let acked = seq.saturating_sub(1);
        let command = Command::SessionTxn { session, epoch: FIRST_EPOCH, seq, acked, txn };
        self.namespace.look_ahead([&command].into_iter());
        let applied = self.apply_command(&command);
        matches!(applied, Applied::Sequenced { reply, .. } if reply.result.is_ok())
    }

    /// Applies a session's next transactions as one entry, numbered from `seq`. Returns the number
    /// that succeeded.
    pub fn apply_entry(&mut self, session: SessionId, seq: u64, txns: Vec<Txn>) -> usize {
        let acked = seq.saturating_sub(1);
        let command =
            |(seq, txn)| Command::SessionTxn { session, epoch: FIRST_EPOCH, seq, acked, txn };
        let commands: Vec<_> = (seq..).zip(txns).map(command).collect();
        self.namespace.look_ahead(commands.iter());
        let applied = commands.iter().map(|command| {
            let applied = self.apply_command(command);
            matches!(applied, Applied::Sequenced { reply, .. } if reply.result.is_ok())
        });
        applied.filter(|succeeded| *succeeded).count()
    }

    /// Sets a znode's data directly in the tree, bypassing sessions and the history.
    pub fn set_in_tree(&mut self, path: Path, data: &[u8]) -> bool {
        let state = &mut self.namespace.state;
        let at = Stamp { zxid: state.zxid, wall_ms: 0, clock_us: 0, rules: state.rules() };
        state.tree.set(path, Some(data), (DataWrite::Set, None), &Identities::none(), at).is_ok()
    }

    /// Renews sessions in one entry. Returns the number of accepted keep-alives. `number` must
    /// increase with each call, or they are refused as stale.
    pub fn keep_alives(&mut self, sessions: &[SessionId], number: u64) -> usize {
        let item = |&session| KeepAlive {
            session,
            lease: None,
            epoch: FIRST_EPOCH,
            number,
            acked: 0,
            short_ttl_us: None,
        };
        // The replicated clock advances by a microsecond, so that each renewal moves a deadline.
        // The 0 is the wall-clock time, which affects no decision.
        self.namespace.begin_entry(1, 0);
        match self.apply_command(&Command::KeepAlives(sessions.iter().map(item).collect())) {
            Applied::KeepAlives { accepted, .. } => accepted.len(),
            _ => 0,
        }
    }

    /// Returns a view of the current tree.
    pub fn view(&self) -> View {
        self.namespace.view()
    }

    fn apply_command(&mut self, command: &Command) -> Applied {
        self.namespace.apply_and_notify(command, |_, _| {})
    }
}

const NODE: NodeId = match NodeId::new(1) {
    Some(id) => id,
    None => panic!("1 is a valid member id"),
};
