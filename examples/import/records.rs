//! Reads the jute records in ZooKeeper's files, and computes a running checksum.

use std::io::{self, Read};

use quorate::zookeeper::{AclEntry, Id};

use crate::rights::AclItem;

pub(crate) struct Records<R> {
    from: R,
    sum: Adler32,
}

impl<R: Read> Records<R> {
    pub(crate) fn new(from: R) -> Self {
        Self { from, sum: Adler32::default() }
    }

    /// Returns the checksum of all bytes read so far.
    pub(crate) fn sum(&self) -> i64 {
        self.sum.value()
    }

    fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.from.read_exact(&mut bytes)?;
        self.sum.add(&bytes);
        Ok(bytes)
    }

    pub(crate) fn byte(&mut self) -> io::Result<u8> {
        Ok(self.array::<1>()?[0])
    }

    pub(crate) fn int(&mut self) -> io::Result<i32> {
        self.array().map(i32::from_be_bytes)
    }

    pub(crate) fn long(&mut self) -> io::Result<i64> {
        self.array().map(i64::from_be_bytes)
    }

    /// Reads a buffer. A null buffer is returned as empty.
    pub(crate) fn buffer(&mut self) -> io::Result<Vec<u8>> {
        let length = u64::try_from(self.int()?).unwrap_or(0);
        let mut bytes = Vec::new();
        // Allocate for the bytes that are present, since the length may be corrupt.
        (&mut self.from).take(length).read_to_end(&mut bytes)?;
        self.sum.add(&bytes);
        match bytes.len() as u64 == length {
            true => Ok(bytes),
            false => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    pub(crate) fn text(&mut self) -> io::Result<String> {
        String::from_utf8(self.buffer()?).map_err(io::Error::other)
    }

    pub(crate) fn acl(&mut self) -> io::Result<Vec<AclItem>> {
        let mut acl = Vec::new();
        for _ in 0..self.int()? {
            let (perms, scheme, id) = (self.int()?, self.text()?, self.text()?);
            let id = Id { scheme: &scheme, id: &id };
            acl.push(AclItem::new(&AclEntry { perms, id }));
        }
        Ok(acl)
    }
}

/// The checksum of RFC 1950.
struct Adler32 {
    a: u32,
    b: u32,
}

impl Default for Adler32 {
    fn default() -> Self {
        Self { a: 1, b: 0 }
    }
}

impl Adler32 {
    fn add(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(CHUNK) {
            for byte in chunk {
                self.a += u32::from(*byte);
                self.b += self.a;
            }
            self.a %= PRIME;
            self.b %= PRIME;
        }
    }

    fn value(&self) -> i64 {
        i64::from(self.b << 16 | self.a)
    }
}

pub(crate) fn sum(bytes: &[u8]) -> i64 {
    let mut sum = Adler32::default();
    sum.add(bytes);
    sum.value()
}

const PRIME: u32 = 65_521;
/// The largest number of bytes for which the sums cannot overflow 32 bits.
const CHUNK: usize = 5_552;
