//! Functions that play the parts of a link's handles and of its member.
//!
//! A `u64` that a request returns is its number, which the member's response repeats. The usual
//! session has the id 7 and the epoch 1, and the usual znode is `/a`. `tell` delivers a message of
//! the member with such a number, or with 0 if it answers no request.

use bytes::Bytes;

use super::*;
use crate::{
    base::op::{Content, Event, EventKind, Stat, Txn},
    core::{
        remote::ZnodeEntry,
        request::{Endpoint, RequestError},
    },
};

pub(super) const MS: Duration = Duration::from_millis(1);
pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const TTL: Duration = Duration::from_secs(6);
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const LINEAGE: Lineage = Lineage::from_bytes([1; 16]);
pub(super) const SECRET: Secret = Secret::from_bytes([1; 16]);
/// The zxid that members have applied, unless a test says otherwise.
pub(super) const APPLIED: u64 = 100;

/// Takes all messages that the link is ready to send.
pub(super) fn all_sent(link: &mut Link) -> Vec<ClientMessage> {
    ClientMessage::all(link.send(usize::MAX).unwrap_or_default()).flatten().collect()
}

/// Like `all_sent`, but returns only the numbers.
pub(super) fn numbers(link: &mut Link) -> Vec<u64> {
    numbers_of(&all_sent(link))
}

pub(super) fn numbers_of(messages: &[ClientMessage]) -> Vec<u64> {
    messages.iter().map(|message| message.number).collect()
}

pub(super) fn payloads(link: &mut Link) -> Vec<ClientPayload> {
    all_sent(link).into_iter().map(|message| message.what).collect()
}

/// Takes the events for the host.
pub(super) fn reported(link: &mut Link) -> Vec<LinkEvent> {
    std::iter::from_fn(|| link.next_event()).collect()
}

/// Takes the events, and returns whether one reports the renewal of a lease.
pub(super) fn is_renewed(link: &mut Link) -> bool {
    reported(link).iter().any(|event| matches!(event, LinkEvent::Output(Output::Renewed { .. })))
}

/// Returns the state of a serving member that has applied `zxid`. Its cluster is named `orders`,
/// and has `LINEAGE` (the repeated byte 1) and no predecessors.
pub(super) fn member_at(zxid: u64) -> MemberState {
    MemberState { zxid: Zxid::new(zxid), ..member("orders", 1, &[]) }
}

/// Connects to a member, and returns the messages that it receives. The `ReceiveWindowEnd` of flow
/// control, which every connection starts with, is left out.
pub(super) fn connect_to(link: &mut Link, state: MemberState) -> Vec<ClientMessage> {
    link.connected();
    tell(link, 0, ServerPayload::State(state));
    let mut sent = all_sent(link);
    sent.retain(|message| !matches!(message.what, ClientPayload::ReceiveWindowEnd(_)));
    sent
}

pub(super) fn connect(link: &mut Link) -> Vec<ClientMessage> {
    connect_to(link, member_at(APPLIED))
}

pub(super) fn connected_link() -> Link {
    let mut link = link();
    connect(&mut link);
    link
}

/// Lets time pass while the member answers only pings and probes. Returns the other messages.
pub(super) fn run_for(link: &mut Link, time: Duration) -> Vec<ClientMessage> {
    let end = link.now + time;
    let mut sent = Vec::new();
    while link.now < end {
        link.begin_turn(end.min(link.now + 100 * MS));
        link.tick();
        // This sends the requests that have waited because of a rate limit.
        link.send_throttled();
        sent.extend(answer_probe(link, APPLIED));
    }
    sent
}

/// Returns a transaction that writes `bytes` bytes of data.
pub(super) fn put(bytes: usize) -> Txn {
    Op::Put { path: path("/a"), data: Bytes::from(vec![0; bytes]) }.into()
}

/// Submits a write without a session.
pub(super) fn write(link: &mut Link, bytes: usize) -> u64 {
    link.submit(Request::Txn { identities: Identities::none(), txn: put(bytes) }).unwrap().0
}

/// Submits the write of `session` with the sequence number `seq`.
pub(super) fn session_write(link: &mut Link, session: SessionId, seq: u64) -> u64 {
    let seq = Seq { session, epoch: 1, seq, acked: 0 };
    link.submit(Request::SessionTxn { seq, txn: put(1) }).unwrap().0
}

/// Submits the close of `session`, which takes the sequence number `seq`.
pub(super) fn close(link: &mut Link, session: SessionId, seq: u64) -> u64 {
    link.submit(Request::CloseSession { seq: Seq { session, epoch: 1, seq, acked: 0 } }).unwrap().0
}

pub(super) fn read(link: &mut Link, caller: Caller) -> u64 {
    let op = ReadOp::Exists(path("/a"));
    link.read(Read { caller, op, consistency: Consistency::Local }).unwrap().0
}

/// Answers a write with a success.
pub(super) fn answer(link: &mut Link, number: u64) {
    tell(link, number, ServerPayload::Reply { zxid: Zxid::ZERO, result: Ok(None) });
}

pub(super) fn answer_with_error(link: &mut Link, number: u64, error: impl Into<RequestError>) {
    tell(link, number, ServerPayload::Reply { zxid: Zxid::ZERO, result: Err(error.into()) });
}

/// Makes the link see `zxid`, in the response to a write.
pub(super) fn see(link: &mut Link, zxid: u64) {
    let number = write(link, 1);
    all_sent(link);
    tell(link, number, ServerPayload::Reply { zxid: Zxid::new(zxid), result: Ok(None) });
    reported(link);
}

/// Returns a permanent refusal.
pub(super) fn rejected() -> SubmitError {
    SubmitError::Refused { why: "no".to_owned() }
}

/// Returns the refusal of a session that has exceeded `max` requests a second.
pub(super) fn rate_limited(session: SessionId, max: u64, retry_after: Duration) -> SubmitError {
    SubmitError::RateLimited { session, what: "requests a second", max, retry_after }
}

/// Returns the response that attaches a session which has not written yet. The link computes the
/// deadline itself, so `until` does not matter.
pub(super) fn attached(session: SessionId, epoch: u64, ttl: Duration) -> ServerPayload {
    let until = Duration::ZERO;
    let attachment = Attachment { session, epoch, ttl, until, last_seq: 0, lineage: LINEAGE };
    ServerPayload::Attached(attachment)
}

pub(super) fn request_session(link: &mut Link, ttl: Duration) -> u64 {
    let open = Request::OpenSession { secret: SECRET, ttl, identities: Identities::none() };
    link.submit(open).unwrap().0
}

/// Requests to take over the session of another client, with the secret and the `epoch` that the
/// other client has handed over.
pub(super) fn take_over(link: &mut Link, session: SessionId, epoch: u64) -> u64 {
    let attach = Request::Attach { session, secret: SECRET, epoch, identities: Identities::none() };
    link.submit(attach).unwrap().0
}

/// Opens a session with epoch 1 on the connected member.
pub(super) fn open(link: &mut Link, id: u64, ttl: Duration) -> SessionId {
    let session = SessionId::new(id).unwrap();
    let number = request_session(link, ttl);
    all_sent(link);
    tell(link, number, attached(session, 1, ttl));
    reported(link);
    session
}

pub(super) fn link_with_session() -> (Link, SessionId) {
    let mut link = connected_link();
    let session = open(&mut link, 7, TTL);
    (link, session)
}

/// Returns the number and the epoch of the only message, which must attach a session.
pub(super) fn attach_request(sent: &[ClientMessage]) -> (u64, u64) {
    match sent {
        [ClientMessage { number, what: ClientPayload::Request(Request::Attach { epoch, .. }) }] => {
            (*number, *epoch)
        }
        _ => panic!("expected only an attach request: {sent:?}"),
    }
}

/// Moves `session` to a member, and returns the messages that have waited for the attachment.
pub(super) fn move_to(
    link: &mut Link,
    session: SessionId,
    state: MemberState,
) -> Vec<ClientMessage> {
    let (number, epoch) = attach_request(&connect_to(link, state));
    tell(link, number, attached(session, epoch, TTL));
    all_sent(link)
}

pub(super) fn move_session(link: &mut Link, session: SessionId) -> Vec<ClientMessage> {
    move_to(link, session, member_at(APPLIED))
}

pub(super) fn node_watch(credit: u32) -> Watch {
    Watch::of(Filter::Node(path("/a")), credit)
}

/// Requests a watch, which the member registers at zxid 5.
pub(super) fn establish(link: &mut Link, watch: Watch) -> u64 {
    let WatchId(number) = link.watch(watch).unwrap();
    all_sent(link);
    tell(link, number, armed(5));
    reported(link);
    number
}

/// Requests the watch of a follower.
pub(super) fn follow(link: &mut Link, filter: Filter) -> u64 {
    // `true` requests the present content of the znodes too.
    let (WatchId(number), _) = Endpoint::arm(link, Watch::of(filter, u32::MAX), true).unwrap();
    number
}

/// Returns the only request for a watch among the messages.
pub(super) fn watch_request(sent: &[ClientMessage]) -> Watch {
    let watches = Vec::from_iter(sent.iter().filter_map(|message| match &message.what {
        ClientPayload::Watch { watch, .. } => Some(watch),
        _ => None,
    }));
    assert_eq!(watches.len(), 1, "{sent:?}");
    watches[0].clone()
}

/// Returns the response that registers a watch at `zxid`.
pub(super) fn armed(zxid: u64) -> ServerPayload {
    ServerPayload::Armed { zxid: Zxid::new(zxid), lineage: LINEAGE }
}

/// Returns the message that a watch has delivered all events up to `zxid`.
pub(super) fn progress(zxid: u64) -> ServerPayload {
    ServerPayload::Progress(Zxid::new(zxid))
}

pub(super) fn entries(znodes: &[(&str, &[u8])]) -> Vec<ZnodeEntry> {
    Vec::from_iter(znodes.iter().map(|&(at, data)| ZnodeEntry {
        path: path(at),
        content: Content { data: Bytes::copy_from_slice(data), stat: Stat::default() },
    }))
}

/// Returns a chunk of a follower's initial content, from paths and their data. `last` is whether it
/// is the final chunk.
pub(super) fn content(zxid: u64, znodes: &[(&str, &[u8])], last: bool) -> ServerPayload {
    ServerPayload::Content { zxid: Zxid::new(zxid), nodes: entries(znodes), last }
}

/// Returns the event of a write of `data` to `/a`.
pub(super) fn change(zxid: u64, data: &[u8]) -> Event {
    let after = Content { data: Bytes::copy_from_slice(data), stat: Stat::default() };
    Event {
        zxid: Zxid::new(zxid),
        kind: EventKind::DataChanged,
        path: path("/a"),
        czxid: Zxid::new(1),
        before: None,
        after: Some(Box::new(after)),
        acl: None,
        acl_above: None,
    }
}

/// Returns the message with the `count` events of one transaction.
pub(super) fn changes(zxid: u64, count: usize) -> ServerPayload {
    ServerPayload::Events { zxid: Zxid::new(zxid), events: vec![change(zxid, b""); count].into() }
}
