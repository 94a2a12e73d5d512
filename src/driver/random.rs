//! The source of a host's random bytes.

use std::{fmt, sync::Arc};

use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use crate::driver::dispatch::Entropy;

/// The operating system's source, or one that the application supplies. Clones share their state.
#[derive(Clone, Default)]
pub(super) struct RandomSource(Option<Arc<Mutex<Generator>>>);

type Generator = dyn FnMut() -> [u8; 16] + Send;

impl RandomSource {
    /// Creates a source from the application's generator, for a simulation.
    pub(super) fn new(mut generate: impl FnMut() -> [u8; 16] + Send + 'static) -> Self {
        // The draws are hashed: a counter is a valid source, but some uses take only a part of each
        // draw, and that part must differ too.
        let mixed = move || *Sha256::digest(generate()).first_chunk().expect("it has 32 bytes");
        Self(Some(Arc::new(Mutex::new(mixed))))
    }

    /// Draws 16 bytes. Only the operating system's source can fail.
    pub(super) fn bytes(&self) -> Result<[u8; 16], String> {
        match &self.0 {
            Some(generate) => Ok(generate.lock()()),
            None => crate::sys::random::bytes(),
        }
    }

    pub(super) fn number(&self) -> Result<u64, String> {
        self.bytes().map(|bytes| u128::from_le_bytes(bytes) as u64)
    }

    /// Returns a seed for the random id of a new store, and for the nonce that distinguishes this
    /// opening of it. Returns `None` if the store should draw them from the system.
    pub(super) fn store_seed(&self) -> Option<[u8; 32]> {
        let mut generate = self.0.as_ref()?.lock();
        [generate(), generate()].as_flattened().try_into().ok()
    }

    /// Returns this source in the form that the dispatcher uses.
    pub(super) fn entropy(&self) -> Entropy {
        let source = self.clone();
        if source.0.is_some() {
            return Entropy::new(move || source.bytes());
        }
        // Each attempt to acquire a distributed lock draws an id for its znode. Draws are thus
        // frequent, so one system call supplies 16 of them.
        let mut unused = Vec::new();
        Entropy::new(move || {
            loop {
                if let Some(draw) = unused.pop() {
                    return Ok(draw);
                }
                let batch: [u8; 256] = crate::sys::random::bytes()?;
                unused.extend(batch.chunks(16).filter_map(|draw| <[u8; 16]>::try_from(draw).ok()));
            }
        })
    }
}

impl fmt::Debug for RandomSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RandomSource")
    }
}
