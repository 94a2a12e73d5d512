# Changelog: **Pass `Wal::open` only a directory.**
edit 's/wal::{MemoryFs, Wal}/wal::Wal/
    /^    sync::Arc,$/d
    s/Arc::new(MemoryFs::new()), "data".as_ref()/\&tempfile::tempdir()?.keep()/' examples/embed.rs
