//! Fuzzes the decoders of frames, log entries, snapshots and paths.
//!
//! Byte 6 of a frame is the low byte of its kind.

use bytes::Bytes;

use super::samples::{
    HEADER_BYTES, bodies, cluster, create, edited, entries, frame_of, head, populated,
    real_snapshot, sealed, snapshot_of,
};
use crate::{
    base::path::Path,
    core::{
        command::{CommandBatch, Entry},
        namespace::{Decoder, Namespace},
        wire::{FRAME_BYTES_MAX, Frame},
    },
};

/// Decodes the input as a frame's kind and body, inside a valid header.
pub(super) fn frame(data: &[u8]) {
    let (&kind, body) = data.split_first().unwrap_or((&0, &[]));
    if let Ok(frame) = Frame::decode(&sealed(&head(), kind.into(), body), FRAME_BYTES_MAX) {
        let again = Frame::decode(&frame.encode(), FRAME_BYTES_MAX);
        assert_eq!(again.as_ref(), Ok(&frame), "the frame must round-trip");
    }
    // Also decode the raw input.
    let _ = Frame::decode(&Bytes::copy_from_slice(data), FRAME_BYTES_MAX);
}

/// Returns a frame of each kind, as `frame` takes it: the low byte of its kind, and its body.
pub(super) fn frame_seeds() -> Vec<Vec<u8>> {
    let seed = |body| {
        let bytes = frame_of(body).encode();
        [&bytes[6..7], &bytes[HEADER_BYTES..]].concat()
    };
    bodies().map(seed).into()
}

/// Decodes a log entry, or only its commands. They must round-trip, and so must the snapshot of the
/// state after they are applied.
pub(super) fn entry(data: &[u8]) {
    let mut namespace = populated();
    let mut batch = match Entry::decode(Bytes::copy_from_slice(data)) {
        Ok(entry) => {
            namespace.begin_entry(entry.advance_us, entry.wall_ms);
            entry.commands
        }
        Err(_) => CommandBatch(Bytes::copy_from_slice(data)),
    };
    while let Some(command) = batch.next_command() {
        if let Ok(command) = command {
            let mut again = CommandBatch(command.encode());
            assert_eq!(again.next_command(), Some(Ok(command.clone())), "must round-trip");
            namespace.apply(command);
            namespace.drain_changes();
        }
    }
    round_trip(&namespace);
}

pub(super) fn entry_seeds() -> Vec<Vec<u8>> {
    entries()
}

/// Decodes a snapshot, or a mutation of a real one. A decoded state must remain usable.
pub(super) fn snapshot(data: &[u8]) {
    for bytes in [data.to_vec(), edited(real_snapshot(), data)] {
        let mut decoder = Decoder::new(cluster());
        // A small, odd size makes items span the chunks.
        let fed = bytes.chunks(97).try_for_each(|it| decoder.feed(Bytes::copy_from_slice(it)));
        if let (Ok(()), Ok((mut namespace, ..))) = (fed, decoder.finish()) {
            // The times of the entry are arbitrary. 99 is the number of the request, and one that
            // the state has not seen, so the command does not count as a repeat.
            namespace.begin_entry(1_000, 5);
            namespace.apply(create("/after", 99));
            round_trip(&namespace);
        }
    }
}

/// Returns a real snapshot, and a short list of edits to one.
pub(super) fn snapshot_seeds() -> Vec<Vec<u8>> {
    vec![real_snapshot().to_vec(), vec![0, 1, 2, 3, 4, 5, 6, 7]]
}

/// Checks that a path within our length limit is accepted if and only if ZooKeeper's `PathUtils`
/// accepts it.
pub(super) fn path(data: &[u8]) {
    let text = std::str::from_utf8(data);
    let taken = Path::from_bytes(data);
    assert_eq!(taken.is_ok(), text.is_ok_and(is_path), "{text:?}");
    // `encode_key` turns any bytes, a *key*, into the name of a znode. That name must be valid
    // unless it is too long, must decode to the key, and must sort like it.
    let name = Path::encode_key(data);
    assert!(is_path(&format!("/{name}")) || name.len() >= Path::BYTES_MAX, "{name}");
    assert_eq!(Path::decode_key(&name).as_deref(), Some(data));
    let (front, back) = data.split_at(data.len() / 2);
    assert_eq!(Path::encode_key(front).cmp(&Path::encode_key(back)), front.cmp(back));
    if let Some(key) = text.ok().and_then(Path::decode_key) {
        assert_eq!(Path::encode_key(key).as_bytes(), data, "a key has one name");
    }
    if let Ok(path) = taken {
        assert_eq!(path.as_str().as_bytes(), data);
        let parts = path.parent().map(|parent| parent.join(path.name()));
        assert!(parts.is_none_or(|joined| joined == Ok(path.clone())), "{path:?}");
    }
}

/// An independent implementation of ZooKeeper's rules for paths.
fn is_path(text: &str) -> bool {
    let control = |c| matches!(c, '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}');
    // ZooKeeper forbids U+D800 to U+F8FF and U+FFF0 to U+FFFF. Java represents characters above
    // U+FFFF as surrogates, which are in the first range.
    let strange = |c| matches!(c, '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..);
    let bad = |c: char| control(c) || strange(c);
    let name = |name: &str| !name.is_empty() && name != "." && name != ".." && !name.contains(bad);
    match text.strip_prefix('/') {
        _ if text.len() > Path::BYTES_MAX => false,
        Some("") => true,
        Some(names) => names.split('/').all(name),
        None => false,
    }
}

pub(super) fn path_seeds() -> Vec<Vec<u8>> {
    let plain = ["/", "/a", "/a/b.c", "/a//b", "/a/./b", "/..", "a", "/a/"];
    let wide = ["/\u{e9}", "/\u{f8ff}", "/\u{1f600}"];
    plain.iter().chain(&wide).map(|text| text.as_bytes().to_vec()).collect()
}

/// Round-trips a state through its snapshot. The decoder recomputes and verifies the digest.
fn round_trip(namespace: &Namespace) {
    let bytes = snapshot_of(namespace);
    let mut decoder = Decoder::new(cluster());
    assert_eq!(decoder.feed(bytes.clone().into()), Ok(()), "a state that was reached");
    match decoder.finish() {
        Ok((again, ..)) => assert_eq!(snapshot_of(&again), bytes, "the same state"),
        Err(error) => panic!("a state that was reached: {error}"),
    }
}
