//! Reads the records in ZooKeeper's files. Their encoding, *jute*, has big-endian numbers, and a
//! length before each buffer, string or list. A negative length stands for null.

use std::io::{self, Read};

use adler2::Adler32;

use super::super::rights::AclItem;

pub(super) struct JuteReader<R>(pub(super) R);

impl<R: Read> JuteReader<R> {
    pub(super) fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.0.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    pub(super) fn int(&mut self) -> io::Result<i32> {
        self.array().map(i32::from_be_bytes)
    }

    pub(super) fn long(&mut self) -> io::Result<i64> {
        self.array().map(i64::from_be_bytes)
    }

    /// Reads a buffer. Returns `None` if it is null.
    pub(super) fn buffer(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Ok(length) = usize::try_from(self.int()?) else { return Ok(None) };
        let mut bytes = Vec::new();
        // The length may be corrupt, so memory grows only with the bytes that are present.
        while bytes.len() < length {
            let start = bytes.len();
            bytes.resize(length.min(start + STEP_BYTES), 0);
            self.0.read_exact(&mut bytes[start..])?;
        }
        Ok(Some(bytes))
    }

    /// Reads a string. As in Java, invalid UTF-8 is replaced.
    pub(super) fn text(&mut self) -> io::Result<String> {
        let text = String::from_utf8(self.buffer()?.unwrap_or_default());
        Ok(text.unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()))
    }

    /// Reads an ACL. ZooKeeper allows everything if it is null or empty.
    pub(super) fn acl(&mut self) -> io::Result<Vec<AclItem>> {
        let mut acl = Vec::new();
        for _ in 0..self.int()? {
            acl.push(AclItem { perms: self.int()?, scheme: self.text()?, id: self.text()? });
        }
        if acl.is_empty() {
            acl.push(AclItem::world());
        }
        Ok(acl)
    }

    /// Reads the header of a file, and checks its magic number and version.
    pub(super) fn check_header(&mut self, magic: [u8; 4]) -> io::Result<()> {
        if self.array()? != magic {
            return Err(io::Error::other("not a ZooKeeper data file"));
        }
        let version = self.int()?;
        let _database = self.long()?;
        // ZooKeeper's logs and snapshots both have the format version 2.
        if version != 2 {
            return Err(io::Error::other(format!("unsupported format version {version}")));
        }
        Ok(())
    }
}

/// A reader that computes the checksum of the bytes that it has returned.
pub(super) struct Checksummed<R> {
    from: R,
    sum: Adler32,
}

impl<R> Checksummed<R> {
    pub(super) fn new(from: R) -> Self {
        Self { from, sum: Adler32::default() }
    }

    /// Returns the checksum as the `long` that ZooKeeper stores.
    pub(super) fn sum(&self) -> i64 {
        self.sum.checksum().into()
    }
}

impl<R: Read> Read for Checksummed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(buffer)?;
        self.sum.write_slice(&buffer[..count]);
        Ok(count)
    }
}

/// The amount by which a buffer grows while it is read.
const STEP_BYTES: usize = 1 << 20;
