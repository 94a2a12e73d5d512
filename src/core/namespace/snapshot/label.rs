//! The label that may precede the state in a backup (docs/design/snapshots.md, "Backups").

use bytes::{Bytes, BytesMut};

use crate::base::{
    item::put_delimited,
    proto::{self, snapshot_record::Kind},
};

/// The origin of a backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupLabel {
    /// The name of the cluster. A `Host` knows only the id that was derived from it.
    pub cluster_name: Option<String>,
    /// The time of the backup, in milliseconds since the Unix epoch.
    pub taken_ms: u64,
}

impl BackupLabel {
    /// Returns the bytes to write before the chunks of an image.
    pub fn encode(&self) -> Bytes {
        let cluster_name = self.cluster_name.clone().unwrap_or_default();
        let crc = checksum(&cluster_name, self.taken_ms);
        let label = proto::BackupLabel { cluster_name, taken_ms: self.taken_ms, crc };
        let mut bytes = BytesMut::new();
        put_delimited(&mut bytes, &proto::SnapshotRecord { kind: Some(Kind::Label(label)) });
        bytes.freeze()
    }

    /// Returns `None` if the label is damaged.
    pub(super) fn from_proto(proto: proto::BackupLabel) -> Option<Self> {
        let proto::BackupLabel { cluster_name, taken_ms, crc } = proto;
        let is_intact = crc == checksum(&cluster_name, taken_ms);
        let cluster_name = Some(cluster_name).filter(|name| !name.is_empty());
        is_intact.then_some(Self { cluster_name, taken_ms })
    }
}

fn checksum(cluster_name: &str, taken_ms: u64) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(cluster_name.as_bytes()), &taken_ms.to_le_bytes())
}
