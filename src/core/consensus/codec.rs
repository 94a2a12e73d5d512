//! Accessors that hide which protobuf codec raft is built with.
//!
//! `protobuf-codec` stores payloads as `Bytes`, like this crate. `prost-codec` stores them as
//! vectors, which costs a copy if the bytes are shared. Cargo.toml selects the codec by platform,
//! and `--cfg quorate_prost` forces the latter (docs/building.md). All of `consensus` compiles with
//! either codec, without conditional compilation.
//!
//! Each `into` converts to or from the codec's type for that field.

#![allow(clippy::useless_conversion, reason = "with `protobuf-codec`, the types are equal")]

use bytes::Bytes;
use raft::eraftpb::{Entry, Message};

pub(super) fn set_data(entry: &mut Entry, data: Bytes) {
    entry.data = data.into();
}

pub(super) fn take_data(entry: &mut Entry) -> Bytes {
    entry.take_data().into()
}

pub(super) fn set_context(message: &mut Message, context: Bytes) {
    message.context = context.into();
}

pub(super) fn take_context(message: &mut Message) -> Bytes {
    message.take_context().into()
}

pub(super) fn set_entries(message: &mut Message, entries: Vec<Entry>) {
    message.entries = entries.into();
}
