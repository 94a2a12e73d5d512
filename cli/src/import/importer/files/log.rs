//! Splits a transaction log into its transactions, and tells a torn write from damage.
//!
//! A record is a checksum, a length, the transaction and an end marker. The file is padded with
//! zeros. A crash can leave a prefix of the last record, which was never acknowledged. Anything
//! else after the last intact record is damage, and may hide acknowledged transactions.

use std::{
    fs,
    io::{self, BufRead, BufReader, Read},
    path::Path,
};

use adler2::{Adler32, adler32_slice};

use super::super::progress::ReportingFile;
use super::jute::JuteReader;

/// A reader of the transactions in one log file.
pub(super) struct Log<R> {
    from: R,
    /// The offset of the next record.
    offset: usize,
    /// The current record, or as much of it as the file has.
    record: Vec<u8>,
}

impl Log<BufReader<ReportingFile>> {
    /// Opens a log. Returns `None` if the server stopped before it had written the header.
    pub(super) fn open(path: &Path) -> io::Result<Option<Self>> {
        if fs::metadata(path)?.len() < FILE_HEADER_BYTES as u64 {
            return Ok(None);
        }
        let mut from = BufReader::with_capacity(ZEROS.len(), ReportingFile::open(path)?);
        // This is the magic number of a log.
        JuteReader(&mut from).check_header(*b"ZKLG")?;
        Ok(Some(Self { from, offset: FILE_HEADER_BYTES, record: Vec::new() }))
    }
}

impl<R: BufRead> Log<R> {
    /// Returns the next transaction, or `None` at the end of the log.
    pub(super) fn next(&mut self) -> io::Result<Option<&[u8]>> {
        self.record.clear();
        (&mut self.from).take(PREFIX_BYTES as u64).read_to_end(&mut self.record)?;
        // Zeros fill a short prefix, so that the end of the file reads like padding.
        self.record.resize(PREFIX_BYTES, 0);
        let Some((checksum, length)) = parse_prefix(&self.record) else {
            return Err(self.damaged("the checksum or the length of a transaction is not valid"));
        };
        // The further byte is the end marker. If the file ends before it, it reads as padding.
        (&mut self.from).take(length as u64 + 1).read_to_end(&mut self.record)?;
        let end = PREFIX_BYTES + length;
        let marker = self.record.get(end).copied().unwrap_or(0);
        if marker == END_MARKER && length > 0 {
            if adler32_slice(&self.record[PREFIX_BYTES..end]) != checksum {
                return Err(self.damaged("the checksum of a transaction is wrong"));
            }
            self.offset += self.record.len();
            return Ok(Some(&self.record[PREFIX_BYTES..end]));
        }
        // This is padding or a torn write, unless there is evidence of damage: a wrong marker, a
        // complete transaction that ends before the stated length, an intact record within the
        // body, or data after the body.
        let body = &self.record[PREFIX_BYTES..];
        if marker != 0 || ends_early(body, checksum) || hides_record(body) || !self.is_padding()? {
            return Err(self.damaged("the length or the end marker of a transaction is wrong"));
        }
        Ok(None)
    }

    /// Reads the rest of the file, and returns `true` if it has only zeros.
    fn is_padding(&mut self) -> io::Result<bool> {
        loop {
            let bytes = self.from.fill_buf()?;
            let count = bytes.len().min(ZEROS.len());
            if count == 0 || bytes[..count] != ZEROS[..count] {
                return Ok(count == 0);
            }
            self.from.consume(count);
        }
    }

    fn damaged(&self, what: &str) -> io::Error {
        io::Error::other(format!("{what} at offset {}", self.offset))
    }
}

/// Returns the checksum and the length with which `record` starts, if they are in range.
fn parse_prefix(record: &[u8]) -> Option<(u32, usize)> {
    let (checksum, rest) = record.split_first_chunk()?;
    let checksum = u32::try_from(u64::from_be_bytes(*checksum)).ok()?;
    let length = u32::from_be_bytes(*rest.first_chunk()?) as usize;
    (length <= TXN_BYTES_MAX).then_some((checksum, length))
}

/// Returns `true` if `body` starts with a complete transaction, so that only its length is wrong.
/// Each byte that equals the end marker is tried as the end.
fn ends_early(body: &[u8], checksum: u32) -> bool {
    let mut sum = Adler32::default();
    body.split_inclusive(|&byte| byte == END_MARKER).any(|piece| {
        let Some((&END_MARKER, before)) = piece.split_last() else { return false };
        sum.write_slice(before);
        let is_complete = sum.checksum() == checksum;
        sum.write_slice(&[END_MARKER]);
        is_complete
    })
}

/// Returns `true` if an intact record starts anywhere in `body`, or if that cannot be ruled out.
fn hides_record(body: &[u8]) -> bool {
    let framed = (0..body.len()).filter_map(|start| {
        let (checksum, length) = parse_prefix(&body[start..])?;
        let (marker, txn) = body[start + PREFIX_BYTES..].get(..=length)?.split_last()?;
        // Any eight zeros in the data read as a checksum of 0, so that does not count as a record.
        (*marker == END_MARKER && length > 0 && checksum != 0).then_some((checksum, txn))
    });
    let mut checked_bytes = 0;
    framed.into_iter().any(|(checksum, txn)| {
        checked_bytes += txn.len();
        checked_bytes > SEARCH_BYTES_MAX || adler32_slice(txn) == checksum
    })
}

/// The size of the magic number, the version and the database id.
const FILE_HEADER_BYTES: usize = 16;
/// The size of the checksum and the length.
const PREFIX_BYTES: usize = 12;
const END_MARKER: u8 = b'B';
/// The longest transaction that is accepted. A greater length counts as damage. The limit is four
/// times the size of the largest possible znode.
const TXN_BYTES_MAX: usize = 256 << 20;
/// The most bytes that the search for a hidden record checksums. The possible records overlap, so
/// the search could otherwise take quadratic time.
const SEARCH_BYTES_MAX: usize = 1 << 30;
/// One block of padding. Comparing whole blocks is much faster than testing each byte.
static ZEROS: [u8; 1 << 16] = [0; 1 << 16];

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns three records, and the size of each. A transaction has 40 bytes, which include zeros
    /// and an end marker that the reader must not mistake for padding or for the end.
    fn records() -> (Vec<u8>, usize) {
        let record = |number: u8| {
            let txn = [&[0, 0, number, END_MARKER][..], &[number; 36]].concat();
            let checksum = u64::from(adler32_slice(&txn)).to_be_bytes();
            [&checksum[..], &40_u32.to_be_bytes(), &txn, &[END_MARKER]].concat()
        };
        ([1, 2, 3].map(record).concat(), PREFIX_BYTES + 41)
    }

    /// Counts the transactions in `bytes`, followed by `padding` zeros.
    fn count(bytes: &[u8], padding: usize) -> io::Result<usize> {
        let padded = [bytes, &ZEROS[..padding]].concat();
        let mut log = Log { from: &padded[..], offset: 0, record: Vec::new() };
        let mut count = 0;
        while log.next()?.is_some() {
            count += 1;
        }
        Ok(count)
    }

    #[test]
    fn a_write_may_be_torn_at_any_byte() {
        let (bytes, record_bytes) = records();
        for length in 0..=bytes.len() {
            // No padding, less than a prefix, and more than a whole record.
            for padding in [0, 5, 500] {
                assert_eq!(count(&bytes[..length], padding).unwrap(), length / record_bytes);
            }
        }
    }

    #[test]
    fn any_damaged_byte_is_detected() {
        let (bytes, _) = records();
        for at in 0..bytes.len() {
            for value in [0, 1, 0x20, 0x64, 0xff] {
                let mut damaged = bytes.clone();
                damaged[at] = value;
                // A zero in place of the last end marker is what a torn write leaves.
                let is_torn = at == bytes.len() - 1 && value == 0;
                if damaged != bytes && !is_torn {
                    assert!(count(&damaged, 0).is_err(), "{value} at {at}");
                    assert!(count(&damaged, 500).is_err(), "{value} at {at}, with padding");
                }
            }
        }
    }

    #[test]
    fn an_overwritten_prefix_does_not_hide_later_records() {
        let (bytes, record_bytes) = records();
        // The second record's prefix looks like padding, or has a length beyond the end of the
        // file. Either would pass for the end of the log, if the third record were overlooked.
        for prefix in [[0; 12], [0, 0, 0, 0, 9, 9, 9, 9, 0, 9, 9, 9]] {
            let mut damaged = bytes.clone();
            damaged[record_bytes..][..PREFIX_BYTES].copy_from_slice(&prefix);
            assert!(count(&damaged, 500).is_err(), "{prefix:?}");
        }
    }
}
