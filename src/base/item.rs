//! Items: protobuf messages that are stored or sent in a sequence, each after its length.

use bytes::BufMut;
use prost::encoding::encode_varint;

/// Appends `item`, prefixed with its length as a varint. Unlike prost's
/// `encode_length_delimited`, this returns no error, so `out` must be able to grow.
pub(crate) fn put_delimited(out: &mut impl BufMut, item: &impl prost::Message) {
    encode_varint(item.encoded_len() as u64, out);
    item.encode_raw(out);
}
