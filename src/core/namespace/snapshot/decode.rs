//! Snapshot decoding from untrusted bytes.
//!
//! This module checks lengths, checksums and that the encoding is canonical; [`SnapshotBody`]
//! validates the content of the items. Apart from the decoded state, the decoder buffers at most
//! one item and one chunk of input.

use std::fmt;

use bytes::{Bytes, BytesMut};
use prost::Message as _;

use crate::{
    base::{
        id::ClusterId,
        item::put_delimited,
        proto::{self, snapshot_record::Kind},
        release::Release,
    },
    core::namespace::{
        Namespace,
        snapshot::{
            HEAD_BYTES_MAX, SNAPSHOT_VERSION, SnapshotError,
            body::{Part, SnapshotBody},
            item_bytes_max,
            label::BackupLabel,
        },
        tree::Tree,
    },
};

/// An incremental snapshot decoder. The first error is permanent.
pub(crate) struct Decoder {
    /// The cluster that the snapshot must belong to, or `None` to accept any.
    cluster: Option<ClusterId>,
    /// The input that does not form a complete item yet.
    pending: BytesMut,
    /// A buffer for re-encoding an item.
    scratch: Vec<u8>,
    /// The index of the next item, for errors.
    item: u64,
    /// `None` until the first item, the head, is decoded.
    body: Option<Box<SnapshotBody>>,
    failed: Option<SnapshotError>,
    /// A tree whose unchanged znodes the new tree shares. It moves to the `SnapshotBody`.
    earlier: Option<Tree>,
    /// The label of a backup, if it has one.
    pub(crate) label: Option<BackupLabel>,
    /// The cluster that the head names.
    pub(crate) named_cluster: Option<ClusterId>,
}

impl Decoder {
    /// Creates a decoder for a snapshot of `cluster`.
    pub(crate) fn new(cluster: ClusterId) -> Self {
        Self::of(Some(cluster))
    }

    /// Creates a decoder for a backup of any cluster.
    pub(crate) fn of_backup() -> Self {
        Self::of(None)
    }

    fn of(cluster: Option<ClusterId>) -> Self {
        Self {
            cluster,
            pending: BytesMut::new(),
            scratch: Vec::new(),
            item: 0,
            body: None,
            failed: None,
            earlier: None,
            label: None,
            named_cluster: None,
        }
    }

    /// Makes the decoded tree share the memory of the znodes that are the same in `earlier`.
    pub(crate) fn sharing(self, earlier: &Namespace) -> Self {
        Self { earlier: Some(earlier.state.tree.clone()), ..self }
    }

    /// Decodes the next bytes. The input may be split at any position.
    ///
    /// # Errors
    ///
    /// Returns a [`SnapshotError`] if the bytes are invalid. All later calls return the same error.
    pub(crate) fn feed(&mut self, bytes: Bytes) -> Result<(), SnapshotError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        self.pending.extend_from_slice(&bytes);
        let result = self.take_items();
        self.failed = result.as_ref().err().cloned();
        result
    }

    /// Returns the state, the encoded members, and the encoded ids of the removed members. Only the
    /// node interprets the last two.
    ///
    /// # Errors
    ///
    /// Returns a [`SnapshotError`] if the snapshot is invalid or truncated.
    pub(crate) fn finish(self) -> Result<(Namespace, Bytes, Bytes), SnapshotError> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        match self.body {
            Some(body) if body.part == Part::End && self.pending.is_empty() => {
                Ok((Namespace::from_frozen(body.state), body.members, body.removed))
            }
            _ => Err(SnapshotError::Truncated { item: self.item }),
        }
    }

    /// Processes all complete items in `pending`.
    fn take_items(&mut self) -> Result<(), SnapshotError> {
        while let Some((raw, start)) = self.split_item()? {
            let item = self.item;
            let kind = proto::SnapshotRecord::decode(raw.slice(start..))
                .ok()
                .and_then(|decoded| decoded.kind)
                .ok_or(SnapshotError::Item { item, what: "this release cannot decode it" })?;
            let may_be_label = item == 0 && self.cluster.is_none() && self.label.is_none();
            if let (Kind::Label(label), true) = (&kind, may_be_label) {
                let label = BackupLabel::from_proto(label.clone());
                let what = "the label of the backup is damaged";
                self.label = Some(label.ok_or(SnapshotError::Item { item, what })?);
                continue;
            }
            let canonical = self.take(kind)?;
            self.scratch.clear();
            put_delimited(&mut self.scratch, &canonical);
            if self.scratch != raw {
                return Err(SnapshotError::Item { item, what: "its encoding is not canonical" });
            }
            // The digest does not cover the members, which are in the head. The last item
            // therefore repeats the head's checksum, and `SnapshotBody` compares it with this one.
            if self.item == 0 {
                if let Some(body) = &mut self.body {
                    body.head_crc = crc32c::crc32c(&raw[start..]);
                }
            }
            self.item += 1;
        }
        Ok(())
    }

    /// Splits off the next complete item with its length prefix. Also returns the prefix's size.
    fn split_item(&mut self) -> Result<Option<(Bytes, usize)>, SnapshotError> {
        let Some((bytes, start)) = self.peek_length()? else {
            return Ok(None);
        };
        // Without a bound, a damaged length would make the decoder buffer all further input.
        let max = match &self.body {
            None => HEAD_BYTES_MAX,
            // `widest` has the most permissive value that each limit has had.
            Some(body) => item_bytes_max(&body.state.widest),
        };
        if bytes > max {
            return Err(SnapshotError::TooLong { item: self.item, bytes, max });
        }
        // Saturating is safe: an item of that size can never be complete.
        let end = usize::try_from(bytes).unwrap_or(usize::MAX).saturating_add(start);
        if self.pending.len() < end {
            return Ok(None);
        }
        Ok(Some((self.pending.split_to(end).freeze(), start)))
    }

    /// Reads the varint that precedes the next item. Returns its value and its own size, or
    /// `None` if it is incomplete.
    fn peek_length(&self) -> Result<Option<(u64, usize)>, SnapshotError> {
        let mut length = 0;
        for (index, byte) in self.pending.iter().enumerate().take(LENGTH_BYTES_MAX) {
            length |= u64::from(byte & 0x7f) << (7 * index);
            if byte & 0x80 == 0 {
                return Ok(Some((length, index + 1)));
            }
        }
        if self.pending.len() < LENGTH_BYTES_MAX {
            return Ok(None);
        }
        Err(SnapshotError::Item { item: self.item, what: "its length is not valid" })
    }

    /// Processes one item and returns its canonical form.
    fn take(&mut self, kind: Kind) -> Result<proto::SnapshotRecord, SnapshotError> {
        let at_item = |what| SnapshotError::Item { item: self.item, what };
        let canonical = match (&mut self.body, kind) {
            (None, Kind::Head(head)) => {
                if !(1..=SNAPSHOT_VERSION).contains(&head.version) {
                    return Err(SnapshotError::Version { version: head.version });
                }
                // This is the oldest release that can run this state, and `OWN` is that of this
                // build. 0 stands for release 0.1.
                let release = Release::from_field(head.release);
                if release > Release::OWN {
                    return Err(SnapshotError::Release { release });
                }
                let cluster = head.cluster[..]
                    .try_into()
                    .map(ClusterId::from_bytes)
                    .map_err(|_| at_item("the cluster's id must be 16 bytes long"))?;
                self.named_cluster = Some(cluster);
                if let Some(expected) = self.cluster.filter(|&expected| expected != cluster) {
                    return Err(SnapshotError::Cluster { expected, actual: cluster });
                }
                let (body, canonical) =
                    SnapshotBody::new(head, self.earlier.take()).map_err(at_item)?;
                self.body = Some(Box::new(body));
                Kind::Head(canonical)
            }
            (None, _) => return Err(at_item("the first record is not a head")),
            (Some(body), kind) => body.take(kind).map_err(at_item)?,
        };
        Ok(proto::SnapshotRecord { kind: Some(canonical) })
    }
}

impl fmt::Debug for Decoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Decoder")
            .field("record", &self.item)
            .field("pending", &self.pending.len())
            .field("state", &self.body.as_ref().map(|body| &body.state))
            .field("failed", &self.failed)
            .finish_non_exhaustive()
    }
}

/// The maximum size of a length prefix. Its 35 bits are more than any item needs.
const LENGTH_BYTES_MAX: usize = 5;
