//! Reads the jute records in ZooKeeper's files, and computes a running checksum.

use std::io::{self, Read};

use adler2::Adler32;
use quorate::zookeeper::{AclEntry, Id};

use super::rights::AclItem;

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
        self.sum.checksum().into()
    }

    fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.from.read_exact(&mut bytes)?;
        self.sum.write_slice(&bytes);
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
        self.sum.write_slice(&bytes);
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

pub(crate) fn sum(bytes: &[u8]) -> i64 {
    adler2::adler32_slice(bytes).into()
}
