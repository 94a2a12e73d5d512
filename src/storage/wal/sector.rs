//! Sector stamps, by which recovery tells a sector that a crash has left unwritten from a corrupt
//! one (docs/design/storage.md, "Segments").

/// The number of bytes that the disk is assumed to write atomically.
pub(super) const SECTOR: usize = 512;
/// The size of the stamp at the start of each sector.
pub(super) const STAMP: usize = 8;
/// The payload size of a sector.
pub(super) const PAYLOAD_BYTES: usize = SECTOR - STAMP;

/// An encoder and decoder for the stamps of one store.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stamps {
    key: u64,
}

impl Stamps {
    pub(super) fn new(key: u64) -> Self {
        // `mix` maps only 0 to 0, so the high bit keeps every stamp from being 0, which marks an
        // unwritten sector.
        Self { key: key | 1 << 63 }
    }

    /// Returns the stamp of batch `lsn`. Never 0: the high bit is set in the key, but in no LSN.
    pub(super) fn of(self, lsn: u64) -> u64 {
        mix(lsn ^ self.key)
    }

    /// Classifies a sector by its stamp, given that batch `expected` is next.
    pub(super) fn classify(self, sector: &[u8], expected: u64) -> WrittenBy {
        let Some(stamp) = sector.first_chunk::<STAMP>() else {
            return WrittenBy::Damaged;
        };
        let stamp = u64::from_le_bytes(*stamp);
        let lsn = unmix(stamp) ^ self.key;
        if lsn == expected {
            WrittenBy::This
        } else if (1..expected).contains(&lsn) {
            WrittenBy::Earlier
        } else if (expected..expected.saturating_add(LATER_MAX)).contains(&lsn) {
            WrittenBy::Later
        } else if is_blank(sector) {
            WrittenBy::Never
        } else {
            WrittenBy::Damaged
        }
    }

    /// Returns whether the stamp of `sector` is that of a batch before `expected`, once the bits in
    /// one of the masks `flips` are flipped back.
    pub(super) fn was_earlier(
        self,
        sector: &[u8],
        expected: u64,
        mut flips: impl Iterator<Item = u64>,
    ) -> bool {
        let Some(stamp) = sector.first_chunk::<STAMP>() else { return false };
        let stamp = u64::from_le_bytes(*stamp);
        flips.any(|flip| (1..expected).contains(&(unmix(stamp ^ flip) ^ self.key)))
    }
}

/// Returns whether a sector has only zeros, apart from a flipped bit. A written one has far more
/// ones, in its stamp alone.
fn is_blank(sector: &[u8]) -> bool {
    let mut bytes = sector.iter().filter(|byte| **byte != 0);
    bytes.next().is_none_or(|byte| byte.is_power_of_two()) && bytes.next().is_none()
}

/// The batch that wrote a sector, relative to the expected batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WrittenBy {
    /// None: the sector is blank.
    Never,
    /// An earlier batch, from before the file was recycled.
    Earlier,
    /// The expected batch.
    This,
    /// A later batch, which proves that the expected one was durable, because a batch is written
    /// only after the previous one has been synced.
    Later,
    /// Unknown: the sector is corrupt.
    Damaged,
}

/// A reusable write buffer that lays out data in stamped sectors.
#[derive(Debug, Default)]
pub(super) struct Sectors {
    bytes: Vec<u8>,
    stamp: [u8; STAMP],
}

impl Sectors {
    /// Clears the buffer and sets the stamp for the following sectors.
    pub(super) fn restart(&mut self, stamp: u64) {
        self.bytes.clear();
        self.bytes.shrink_to(KEPT_BYTES_MAX);
        self.stamp = stamp.to_le_bytes();
    }

    /// Appends data, inserting a stamp at each sector boundary.
    pub(super) fn put(&mut self, mut source: &[u8]) {
        while !source.is_empty() {
            let used = self.bytes.len() % SECTOR;
            let room = if used == 0 {
                self.bytes.extend_from_slice(&self.stamp);
                PAYLOAD_BYTES
            } else {
                SECTOR - used
            };
            let (now, later) = source.split_at(room.min(source.len()));
            self.bytes.extend_from_slice(now);
            source = later;
        }
    }

    /// Pads the last sector with zeros.
    pub(super) fn pad(&mut self) {
        self.bytes.resize(self.bytes.len().next_multiple_of(SECTOR), 0);
    }

    pub(super) fn as_slice(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn as_mut_slice(&mut self) -> &mut [u8] {
        &mut self.bytes
    }
}

/// Returns up to `length` bytes of the payload of `sectors`, after the first `skip` payload bytes.
pub(super) fn strip(sectors: &[u8], skip: usize, length: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(length.min(sectors.len()));
    let mut skip = skip;
    for sector in sectors.chunks(SECTOR) {
        let held = sector.get(STAMP..).unwrap_or_default();
        let from = skip.min(held.len());
        skip -= from;
        let count = (held.len() - from).min(length - out.len());
        out.extend_from_slice(&held[from..from + count]);
    }
    out
}

/// Returns the number of sectors needed for a payload of `bytes`.
pub(super) fn sectors_for(bytes: usize) -> usize {
    bytes.div_ceil(PAYLOAD_BYTES)
}

/// Applies the SplitMix64 finalizer, a bijection in which each input bit flips about half of the
/// output bits.
fn mix(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(MIX_A);
    let number = (number ^ (number >> 27)).wrapping_mul(MIX_B);
    number ^ (number >> 31)
}

/// Inverts [`mix`].
fn unmix(number: u64) -> u64 {
    // Undo the steps in reverse. The inverse of `x ^ (x >> n)` is the XOR of the value with its
    // shifts by all multiples of `n` below 64.
    let number = number ^ (number >> 31) ^ (number >> 62);
    let number = number.wrapping_mul(MIX_B_INVERSE);
    let number = number ^ (number >> 27) ^ (number >> 54);
    let number = number.wrapping_mul(MIX_A_INVERSE);
    number ^ (number >> 30) ^ (number >> 60)
}

const MIX_A: u64 = 0xbf58_476d_1ce4_e5b9;
const MIX_B: u64 = 0x94d0_49bb_1331_11eb;
const MIX_A_INVERSE: u64 = inverse(MIX_A);
const MIX_B_INVERSE: u64 = inverse(MIX_B);
/// The maximum distance of a valid stamp ahead of the expected LSN. No segment has this many
/// sectors, and thus batches. Without a bound, most corrupt stamps would pass for later ones.
const LATER_MAX: u64 = 1 << 32;
/// The capacity to which the buffer shrinks after a large write.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// Returns the inverse of an odd number modulo 2^64. Each Newton step doubles the correct bits.
const fn inverse(odd: u64) -> u64 {
    // An odd number is its own inverse modulo 8, and five steps turn these 3 bits into more than
    // 64.
    let mut inverse = odd;
    let mut step = 0;
    while step < 5 {
        inverse = inverse.wrapping_mul(2u64.wrapping_sub(odd.wrapping_mul(inverse)));
        step += 1;
    }
    inverse
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_names_its_batch() {
        let stamps = Stamps::new(0x1234_5678_9abc_def0);
        for lsn in (1..5000).chain([1 << 40, (1 << 63) - 1]) {
            assert_eq!(unmix(stamps.of(lsn)) ^ stamps.key, lsn);
        }
    }

    #[test]
    fn a_stamp_with_a_changed_bit_is_nobodys() {
        let stamps = Stamps::new(77);
        for lsn in 1..200u64 {
            for bit in 0..64 {
                let mut sector = [9; SECTOR];
                sector[..8].copy_from_slice(&(stamps.of(lsn) ^ (1 << bit)).to_le_bytes());
                assert_eq!(stamps.classify(&sector, lsn), WrittenBy::Damaged);
            }
        }
    }

    #[test]
    fn what_is_put_comes_back_without_the_stamps() {
        // The lengths surround the payload of one sector (504 bytes), and fill exactly two.
        for length in [1, 503, 504, 505, 1008, 5000] {
            let data: Vec<u8> = (0..length).map(|at| at as u8).collect();
            let mut sectors = Sectors::default();
            sectors.restart(u64::MAX);
            // Small pieces make `put` continue a partly filled sector.
            data.chunks(7).for_each(|piece| sectors.put(piece));
            sectors.pad();
            assert_eq!(sectors.as_slice().len(), sectors_for(length) * SECTOR);
            assert_eq!(strip(sectors.as_slice(), 0, length), data);
            assert_eq!(strip(sectors.as_slice(), 1, length - 1), data[1..]);
        }
    }
}
