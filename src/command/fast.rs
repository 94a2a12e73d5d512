//! A fast codec for session transactions, which make up nearly all of a log.
//!
//! It handles only transactions with one operation, whose only guard, if any, is a *fence*: a check
//! of a znode's czxid, as in the release of a lock or the write of a job. It decodes only the
//! canonical form: each field once, in a fixed order. For anything else it returns `None`, and the
//! caller falls back to the generated codec. Tests compare the two.
//!
//! The format is protobuf, as defined in proto/quorate.proto. Each field starts with a *key*: its
//! number, shifted past the three bits of its wire type, which is 0 for a varint. All numbers here
//! are below 16, so a key is one byte. A field with the value 0 or without content is omitted,
//! unless it is optional.
//!
//! The field of null data is omitted, and the open ACL is encoded as a flag.

use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::{encode_varint, encoded_len_varint};

use super::{
    Command, make_room, session,
    txn::{mode_code, mode_from_code},
};
use crate::{
    id::Zxid,
    op::{Acl, Check, Guard, Lifetime, Op, Step, Txn, TxnBody},
    path::{Path, PathPrefix},
};

/// Appends a session's transaction as a length-delimited `CommandRecord`. Returns `None`, without
/// writing anything, for a command that this codec does not handle.
pub(super) fn encode(command: &Command, out: &mut BytesMut) -> Option<()> {
    let Command::SessionTxn { session, epoch, seq, acked, txn } = command else {
        return None;
    };
    let fence = match txn.guards() {
        [] => None,
        [Guard { path, check: Check::Czxid(czxid) }] => Some((path.as_str(), czxid.as_u64())),
        _ => return None,
    };
    let TxnBody::One(step @ Step { needs_ephemeral: false, .. }) = txn.body() else {
        return None;
    };
    if txn.has_sets_of_recipe() {
        return None;
    }
    // Each operation's protobuf message has a path, perhaps data, and then up to two varint fields,
    // which are pairs of a field number and a value.
    let (op_field, path, data, varints) = match &step.op {
        // A TTL, a lease or an ACL other than the open one would need further fields.
        Op::Create { path, data, mode, acl }
            if !matches!(mode.lifetime(), Lifetime::Ttl(_))
                && mode.lease().is_none()
                && acl.as_ref().is_none_or(Acl::is_open) =>
        {
            let mode = Some(mode_code(*mode).into()).filter(|&mode| mode != 0);
            let open = acl.as_ref().map(|_| (CREATE_OPEN, 1));
            (
                TXN_CREATE,
                path.as_str(),
                step.given(data),
                [mode.map(|mode| (CREATE_MODE, mode)), open],
            )
        }
        Op::Set { path, data, version } => (
            TXN_SET,
            path.as_str(),
            step.given(data),
            [version.map(|version| (SET_VERSION, version)), None],
        ),
        Op::Delete { path, version } => (
            TXN_DELETE,
            path.as_str(),
            None,
            [version.map(|version| (DELETE_VERSION, version)), None],
        ),
        // A put has no null data, so empty data is omitted like any default value.
        Op::Put { path, data } => {
            (TXN_PUT, path.as_str(), Some(data).filter(|data| !data.is_empty()), [None, None])
        }
        Op::DeleteIfPresent { path } => (TXN_DELETE_IF_PRESENT, path.as_str(), None, [None, None]),
        _ => return None,
    };
    let varints = || varints.into_iter().flatten();
    let flags = [
        (TXN_ZOOKEEPER, txn.is_for_zookeeper()),
        (TXN_CREATES_PARENTS, txn.creates_parents()),
        (TXN_IS_LASTING, txn.is_lasting()),
    ];

    // Each protobuf message is preceded by its length, so all lengths are computed first, from the
    // inside out.
    let op_len = bytes_len(path.as_bytes())
        + data.map_or(0, |data| present_len(data))
        + varints().map(|(_, value)| number_len(value)).sum::<usize>();
    // A flag that is set takes a key and one byte.
    let flags_len = 2 * flags.iter().filter(|(_, is_set)| *is_set).count();
    let guard_len = fence.map_or(0, |(path, czxid)| bytes_len(path.as_bytes()) + number_len(czxid));
    // `TXN_GUARDS` holds a list of protobuf messages, so the guard has a length prefix of its own.
    let guards_len = encoded_len_varint(guard_len as u64) + guard_len;
    let txn_len = fence.map_or(0, |_| field_len(guards_len)) + field_len(op_len) + flags_len;
    // The fields 1 to 4 of `SessionTxn`.
    let numbers = [session.as_u64(), *epoch, *seq, *acked];
    let present = numbers.into_iter().filter(|&value| value != 0);
    let session_txn_len = present.map(number_len).sum::<usize>() + field_len(txn_len);
    let proto_len = field_len(session_txn_len);

    make_room(out, proto_len + encoded_len_varint(proto_len as u64));
    encode_varint(proto_len as u64, out);
    put_head(COMMAND_SESSION_TXN, session_txn_len, out);
    for (field, value) in (1..).zip(numbers) {
        put_number(field, value, out);
    }
    put_head(SESSION_TXN, txn_len, out);
    if let Some((path, czxid)) = fence {
        put_head(TXN_GUARDS, guards_len, out);
        encode_varint(guard_len as u64, out);
        put_bytes(PATH, path.as_bytes(), out);
        // A field of a `oneof` is written even if it is 0.
        put_field(GUARD_CZXID << 3, czxid, out);
    }
    put_head(op_field, op_len, out);
    put_bytes(PATH, path.as_bytes(), out);
    if let Some(data) = data {
        put_head(DATA, data.len(), out);
        out.put_slice(data);
    }
    for (field, value) in varints() {
        put_field(field << 3, value, out);
    }
    for (field, is_set) in flags {
        put_number(field, is_set.into(), out);
    }
    Some(())
}

/// Appends a key and a varint in one call, because each write to a `BytesMut` has a fixed cost.
fn put_field(key: u8, mut value: u64, out: &mut BytesMut) {
    // The key, and a varint of up to 10 bytes.
    let mut field = [key; 11];
    let mut last = 1;
    while value >= 0x80 {
        field[last] = value as u8 | 0x80;
        value >>= 7;
        last += 1;
    }
    field[last] = value as u8;
    out.extend_from_slice(&field[..=last]);
}

/// Appends the key and the length of the length-delimited field `number`.
fn put_head(number: u8, length: usize, out: &mut BytesMut) {
    put_field(number << 3 | LENGTH_DELIMITED, length as u64, out);
}

fn put_bytes(number: u8, bytes: &[u8], out: &mut BytesMut) {
    if !bytes.is_empty() {
        put_head(number, bytes.len(), out);
        out.put_slice(bytes);
    }
}

fn put_number(number: u8, value: u64, out: &mut BytesMut) {
    if value != 0 {
        put_field(number << 3, value, out);
    }
}

fn bytes_len(bytes: &[u8]) -> usize {
    if bytes.is_empty() { 0 } else { present_len(bytes) }
}

/// Returns the encoded size of a bytes field that is written even if it is empty.
fn present_len(bytes: &[u8]) -> usize {
    field_len(bytes.len())
}

/// Returns the size of a field with `length` bytes of content: its key, its length and the content.
fn field_len(length: usize) -> usize {
    1 + encoded_len_varint(length as u64) + length
}

/// Returns the size of a varint field, including its key.
fn number_len(value: u64) -> usize {
    1 + encoded_len_varint(value)
}

/// Decodes the `CommandRecord` in the first `length` bytes, if it is a session's transaction
/// of the kind that [`encode`] writes.
pub(super) fn session_txn(proto: &Bytes, length: usize) -> Option<Command> {
    let mut command = Fields::new(proto.get(..length)?);
    let mut fields = Fields::new(command.bytes(COMMAND_SESSION_TXN)?);
    command.end()?;
    // The fields 1 to 4 of `SessionTxn`.
    let session = session(fields.number(1)).ok()?;
    let epoch = fields.number(2);
    let seq = fields.number(3);
    let acked = fields.number(4);
    let mut txn = Fields::new(fields.bytes(SESSION_TXN)?);
    fields.end()?;
    let guards = txn.bytes(TXN_GUARDS);
    let step = step(proto, &mut txn)?;
    let zookeeper = txn.flag(TXN_ZOOKEEPER)?;
    let creates_parents = txn.flag(TXN_CREATES_PARENTS)?;
    let is_lasting = txn.flag(TXN_IS_LASTING)?;
    txn.end()?;
    let fence = match guards {
        Some(guards) => Some(fence(guards, &step.op)?),
        None => None,
    };
    let mut txn = Txn::with_body(TxnBody::One(step)).with_parents(creates_parents);
    if let Some(fence) = fence {
        txn = txn.guard(fence);
    }
    let txn = if zookeeper { txn.for_zookeeper() } else { txn };
    let txn = if is_lasting { txn.lasting() } else { txn };
    Some(Command::SessionTxn { session, epoch, seq, acked, txn })
}

/// Decodes the guards of a transaction with the operation `op`, if they are a single fence.
fn fence(guards: &[u8], op: &Op) -> Option<Guard> {
    let (length, guard) = varint(guards)?;
    if length != guard.len() as u64 {
        return None;
    }
    let mut fields = Fields::new(guard);
    let path = fields.bytes(PATH)?;
    let czxid = Zxid::new(fields.maybe_number(GUARD_CZXID)?);
    fields.end()?;
    let path = match op {
        // The release of a lock deletes the znode of its fence, whose path is already validated.
        Op::Delete { path: deleted, .. } if deleted.as_str().as_bytes() == path => deleted.clone(),
        _ => Path::from_bytes(path).ok()?,
    };
    Some(Guard { path, check: Check::Czxid(czxid) })
}

/// Decodes the operation that is next in `txn`. Its data shares the memory of `proto`.
fn step(proto: &Bytes, txn: &mut Fields<'_>) -> Option<Step> {
    if let Some(create) = txn.bytes(TXN_CREATE) {
        let mut fields = Fields::new(create);
        let path = fields.bytes(PATH)?;
        let data = fields.bytes(DATA);
        // The encoder leaves creates with a TTL or a lease to the generated codec, so the TTL is 0
        // and the lease `None`.
        let mode = mode_from_code(u32::try_from(fields.number(CREATE_MODE)).ok()?, 0, None)?;
        let acl = fields.flag(CREATE_OPEN)?.then(Acl::open);
        fields.end()?;
        let path = if mode.is_sequential() {
            PathPrefix::from_bytes(path).ok()?
        } else {
            Path::from_bytes(path).ok()?.into()
        };
        let null = data.is_none();
        let data = proto.slice_ref(data.unwrap_or_default());
        return Some(Step {
            op: Op::Create { path, data, mode, acl },
            null,
            needs_ephemeral: false,
        });
    }
    if let Some(set) = txn.bytes(TXN_SET) {
        let mut fields = Fields::new(set);
        let path = fields.bytes(PATH)?;
        let data = fields.bytes(DATA);
        let version = fields.maybe_number(SET_VERSION);
        fields.end()?;
        let path = Path::from_bytes(path).ok()?;
        let null = data.is_none();
        let data = proto.slice_ref(data.unwrap_or_default());
        return Some(Step { op: Op::Set { path, data, version }, null, needs_ephemeral: false });
    }
    if let Some(put) = txn.bytes(TXN_PUT) {
        let mut fields = Fields::new(put);
        let path = Path::from_bytes(fields.bytes(PATH)?).ok()?;
        let data = proto.slice_ref(fields.bytes(DATA).unwrap_or_default());
        fields.end()?;
        return Some(Op::Put { path, data }.into());
    }
    if let Some(delete) = txn.bytes(TXN_DELETE_IF_PRESENT) {
        let mut fields = Fields::new(delete);
        let path = Path::from_bytes(fields.bytes(PATH)?).ok()?;
        fields.end()?;
        return Some(Op::DeleteIfPresent { path }.into());
    }
    let mut fields = Fields::new(txn.bytes(TXN_DELETE)?);
    let path = fields.bytes(PATH)?;
    let version = fields.maybe_number(DELETE_VERSION);
    fields.end()?;
    Some(Op::Delete { path: Path::from_bytes(path).ok()?, version }.into())
}

/// A reader for a protobuf message's fields in the encoder's order. Field numbers must be below 16.
struct Fields<'a> {
    rest: &'a [u8],
}

impl<'a> Fields<'a> {
    fn new(rest: &'a [u8]) -> Self {
        Self { rest }
    }

    /// Reads the bytes field `number`, if it is next.
    fn bytes(&mut self, number: u8) -> Option<&'a [u8]> {
        let after_key = self.rest.strip_prefix(&[number << 3 | LENGTH_DELIMITED])?;
        let (length, rest) = varint(after_key)?;
        let length = usize::try_from(length).ok()?;
        let value = rest.get(..length)?;
        self.rest = &rest[length..];
        Some(value)
    }

    /// Reads the varint field `number`, if it is next.
    fn maybe_number(&mut self, number: u8) -> Option<u64> {
        let after_key = self.rest.strip_prefix(&[number << 3])?;
        let (value, rest) = varint(after_key)?;
        self.rest = rest;
        Some(value)
    }

    /// Reads the varint field `number`, or returns 0, which the encoder omits.
    fn number(&mut self, number: u8) -> u64 {
        self.maybe_number(number).unwrap_or(0)
    }

    /// Reads the boolean field `number`, which must be 1 or absent.
    fn flag(&mut self, number: u8) -> Option<bool> {
        match self.maybe_number(number) {
            None => Some(false),
            Some(1) => Some(true),
            Some(_) => None,
        }
    }

    /// Checks that no bytes remain.
    fn end(&self) -> Option<()> {
        self.rest.is_empty().then_some(())
    }
}

/// Decodes a minimal varint of at most 63 bits. Also returns the remaining bytes. Nine bytes cannot
/// overflow a `u64`, and a longer number is left to the generated codec.
fn varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut value = 0;
    for (n, &byte) in bytes.iter().take(9).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * n);
        if byte < 0x80 {
            // A trailing zero byte means that the number has a shorter encoding.
            if byte == 0 && n > 0 {
                return None;
            }
            return Some((value, &bytes[n + 1..]));
        }
    }
    None
}

/// The wire type of bytes and of nested protobuf messages.
const LENGTH_DELIMITED: u8 = 2;

// The numbers of the fields in proto/quorate.proto, each named by its protobuf message and its
// field.
const COMMAND_SESSION_TXN: u8 = 1;
/// The field `txn` of `SessionTxn`.
const SESSION_TXN: u8 = 5;
const TXN_GUARDS: u8 = 1;
const TXN_CREATE: u8 = 2;
const TXN_SET: u8 = 3;
const TXN_DELETE: u8 = 4;
const TXN_ZOOKEEPER: u8 = 7;
const TXN_PUT: u8 = 8;
const TXN_DELETE_IF_PRESENT: u8 = 9;
const TXN_CREATES_PARENTS: u8 = 10;
const TXN_IS_LASTING: u8 = 14;
const GUARD_CZXID: u8 = 4;
const CREATE_MODE: u8 = 3;
const CREATE_OPEN: u8 = 7;
const SET_VERSION: u8 = 3;
const DELETE_VERSION: u8 = 2;
/// The path of a guard, and of every operation.
const PATH: u8 = 1;
/// The data of every operation that has any.
const DATA: u8 = 2;

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::{
        id::SessionId,
        op::{Acl, Check, CreateMode, Guard},
        proto,
    };

    fn session_txn(proto: &Bytes) -> Option<Command> {
        super::session_txn(proto, proto.len())
    }

    /// Decodes `proto` with the generated codec, which is the reference.
    fn generated(proto: &Bytes) -> Option<Command> {
        let proto = proto::CommandRecord::decode(proto.clone()).ok()?;
        Command::from_proto(proto).ok()
    }

    #[test]
    fn the_set_of_a_recipe_is_left_to_the_codec_that_keeps_its_mark() {
        let set = Op::Set { path: Path::root(), data: Bytes::new(), version: None };
        let command = generated(&proto_of(Txn::new(set).for_recipe(), [1; 4])).unwrap();
        assert!(matches!(&command, Command::SessionTxn { txn, .. } if txn.has_sets_of_recipe()));
        assert_eq!(encode(&command, &mut BytesMut::new()), None);
    }

    /// Like `proto_of`, for a transaction of `op` and `guards`.
    fn proto(op: Op, guards: &[Guard], numbers: [u64; 4]) -> Bytes {
        let txn = guards.iter().fold(Txn::new(op), |txn, guard| txn.guard(guard.clone()));
        proto_of(txn, numbers)
    }

    /// Encodes a session's transaction with the generated codec. `numbers` are the session's id,
    /// its epoch, the sequence number, and the acknowledged sequence number.
    fn proto_of(txn: Txn, numbers: [u64; 4]) -> Bytes {
        let [id, epoch, seq, acked] = numbers;
        let session = SessionId::new(id).expect("valid");
        let command = Command::SessionTxn { session, epoch, seq, acked, txn };
        command.to_proto().encode_to_vec().into()
    }

    /// Returns protobuf messages of every shape that the fast codec handles. The sizes and numbers
    /// are chosen so that lengths and varints of one byte and of several bytes occur.
    fn protos() -> Vec<Bytes> {
        let path = Path::new("/app/config").expect("valid");
        let prefix = Path::sequential_prefix("/app/").expect("valid");
        let data = Bytes::from(vec![200; 300]);
        let version = Some(300);
        let ops = [
            Op::Set { path: path.clone(), data: data.clone(), version },
            Op::Set { path: path.clone(), data: Bytes::new(), version: Some(0) },
            Op::Delete { path: path.clone(), version: None },
            Op::Delete { path: path.clone(), version },
            Op::Put { path: path.clone(), data: data.clone() },
            Op::Put { path: path.clone(), data: Bytes::new() },
            Op::DeleteIfPresent { path: path.clone() },
            Op::Create { path: path.into(), data, mode: CreateMode::Ephemeral, acl: None },
            Op::Create {
                path: prefix,
                data: Bytes::new(),
                mode: CreateMode::PersistentSequential,
                acl: Some(Acl::open()),
            },
        ];
        let numbers = [[1, 1, 1, 0], [(1 << 56) - 1, 1 << 40, (1 << 62) + 5, 77]];
        // A create or a set without data also occurs with null data. Each transaction then occurs
        // with a short and a long fence, without any flag, and with each flag.
        let txns = ops.into_iter().flat_map(|op| {
            let null =
                matches!(&op, Op::Set { data, .. } | Op::Create { data, .. } if data.is_empty());
            let null = null
                .then(|| TxnBody::One(Step { op: op.clone(), null: true, needs_ephemeral: false }));
            let plain = [Txn::new(op)].into_iter().chain(null.map(Txn::with_body));
            let fenced = |txn: &Txn, path: &str, czxid| {
                let check = Check::Czxid(Zxid::new(czxid));
                txn.clone().guard(Guard { path: Path::new(path).expect("valid"), check })
            };
            let long_path = "/lock".repeat(30);
            plain.flat_map(move |txn| {
                let fences = [fenced(&txn, "/app/config", 0), fenced(&txn, &long_path, 1 << 40)];
                let flags = [txn.clone(), txn.clone().with_parents(true), txn.for_zookeeper()];
                fences.into_iter().chain(flags)
            })
        });
        txns.flat_map(|txn| numbers.map(|numbers| proto_of(txn.clone(), numbers))).collect()
    }

    #[test]
    fn reads_what_the_encoder_writes() {
        for proto in protos() {
            let command = session_txn(&proto);
            assert!(command.is_some(), "{proto:?}");
            assert_eq!(command, generated(&proto));
        }
        let guard = Guard { path: Path::root(), check: Check::Exists(true) };
        let op = Op::Delete { path: Path::new("/a").expect("valid"), version: None };
        assert_eq!(
            session_txn(&proto(op, &[guard], [1; 4])),
            None,
            "other guards take the long way"
        );
    }

    /// The fast encoder either writes the same bytes as prost, or falls back to it.
    #[test]
    fn writes_what_the_generated_codec_writes() {
        let path = || Path::new("/app/config").expect("valid");
        let ttl = CreateMode::Ttl(std::time::Duration::from_millis(3));
        let slow = [
            Op::Create { path: path().into(), data: Bytes::new(), mode: ttl, acl: None },
            Op::Create {
                path: path().into(),
                data: Bytes::new(),
                mode: CreateMode::Persistent,
                acl: Some(Acl::creator()),
            },
            Op::Get { path: path() },
            Op::DeleteTree { path: path() },
        ];
        // Each case is a protobuf message, and whether the fast codec handles it.
        let slow = slow.map(|op| (proto(op, &[], [1; 4]), false));
        let mut quick: Vec<_> = protos().into_iter().map(|proto| (proto, true)).collect();
        let mode = CreateMode::Container;
        let container = Op::Create { path: path().into(), data: Bytes::new(), mode, acl: None };
        quick.push((proto(container, &[], [1; 4]), true));
        quick.extend(slow);
        for (proto, is_quick) in quick {
            let command = generated(&proto).expect("valid");
            let written = encode(&command, &mut BytesMut::new());
            assert_eq!(written.is_some(), is_quick, "{command:?}");
            let mut expected = BytesMut::new();
            crate::item::put_delimited(&mut expected, &command.to_proto());
            assert_eq!(command.encode(), expected);
            assert_eq!(session_txn(&proto).is_some(), is_quick);
        }
    }

    /// Flips each bit of each protobuf message. If the fast decoder accepts the result, the
    /// generated one must decode the same command.
    #[test]
    fn never_differs_from_the_generated_codec() {
        let mut taken = 0;
        for proto in protos() {
            for at in 0..proto.len() {
                for bit in 0..8 {
                    let mut bytes = proto.to_vec();
                    bytes[at] ^= 1 << bit;
                    let bytes = Bytes::from(bytes);
                    if let Some(command) = session_txn(&bytes) {
                        taken += 1;
                        assert_eq!(Some(command), generated(&bytes), "byte {at}, bit {bit}");
                    }
                }
                let cut = proto.slice(..at);
                assert!(session_txn(&cut).is_none(), "a record that is cut off is none");
            }
        }
        // The comparison would prove nothing if the fast decoder rejected nearly every flip.
        assert!(taken > 1_000, "many flips give another valid record: {taken}");
    }

    #[test]
    fn a_field_after_the_transaction_is_left_to_the_generated_codec() {
        let op = Op::Delete { path: Path::new("/a").expect("valid"), version: None };
        let original = proto(op, &[], [1; 4]);
        // Append the field 3, `seq`, a second time with the value 9, which replaces the first. Byte
        // 1 is the length of the `SessionTxn` message, which grows by these two bytes.
        let mut bytes = [&original[..], &[3 << 3, 9]].concat();
        bytes[1] += 2;
        let bytes = Bytes::from(bytes);
        assert!(matches!(generated(&bytes), Some(Command::SessionTxn { seq: 9, .. })));
        assert_eq!(session_txn(&bytes), None);
    }
}
