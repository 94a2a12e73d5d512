//! Length-delimited protobuf records.

use bytes::BufMut;
use prost::encoding::encode_varint;

/// Appends `record`, prefixed with its length as a varint. Unlike prost's
/// `encode_length_delimited`, this returns no error, so `out` must be able to grow.
pub(crate) fn put_delimited(out: &mut impl BufMut, record: &impl prost::Message) {
    encode_varint(record.encoded_len() as u64, out);
    record.encode_raw(out);
}
