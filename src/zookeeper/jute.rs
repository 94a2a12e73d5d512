//! Jute, the encoding of ZooKeeper's records. Integers are big-endian. Strings, buffers and lists
//! have a length prefix, in which -1 means null.
//!
//! Decoding allocates only for lists. `tests/allocation.rs` holds it to the general bound for the
//! crate's decoders: four times the input size plus 1 MiB.

use thiserror::Error;

/// An error from decoding a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum JuteError {
    /// The input ends in the middle of the record.
    #[error("truncated record")]
    Short,
    /// The input continues after the end of the record.
    #[error("{left} unexpected bytes after the end of the record")]
    Trailing {
        /// The number of trailing bytes.
        left: usize,
    },
    /// A length prefix is below -1 or exceeds the remaining input.
    #[error("invalid length prefix {length} with {left} bytes remaining")]
    Length {
        /// The value of the length prefix.
        length: i32,
        /// The number of remaining bytes.
        left: usize,
    },
    /// A string is not valid UTF-8.
    #[error("string is not valid UTF-8")]
    Text,
    /// The operation code is unknown, or not allowed in this position.
    #[error("unknown or unexpected operation code {0}")]
    Operation(i32),
    /// A multi, which is a list of operations, lacks its terminating header.
    #[error("truncated multi: missing the terminating header")]
    Unended,
    /// A multi has too many operations.
    #[error("multi has too many operations: must have at most {max}")]
    Parts {
        /// The maximum number of operations.
        max: usize,
    },
}

/// A cursor over an encoded record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) fn new(rest: &'a [u8]) -> Self {
        Self { rest }
    }

    /// Returns the number of unread bytes.
    pub(crate) fn left(&self) -> usize {
        self.rest.len()
    }

    pub(crate) fn take(&mut self, count: usize) -> Result<&'a [u8], JuteError> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or(JuteError::Short)?;
        self.rest = rest;
        Ok(taken)
    }

    /// Decodes the next value.
    pub(crate) fn get<T: Jute<'a>>(&mut self) -> Result<T, JuteError> {
        T::read(self)
    }

    /// Checks that no input remains.
    pub(crate) fn end(&self) -> Result<(), JuteError> {
        match self.rest.len() {
            0 => Ok(()),
            left => Err(JuteError::Trailing { left }),
        }
    }

    /// Reads a length prefix for elements of at least `element_bytes_min` bytes. Returns `None`
    /// for -1.
    fn length(&mut self, element_bytes_min: usize) -> Result<Option<usize>, JuteError> {
        let length: i32 = self.get()?;
        let left = self.rest.len();
        if length == -1 {
            return Ok(None);
        }
        match usize::try_from(length) {
            // The elements must fit into the input, or a false length could allocate much memory.
            Ok(count) if count <= left / element_bytes_min => Ok(Some(count)),
            _ => Err(JuteError::Length { length, left }),
        }
    }

    fn chunk<const N: usize>(&mut self) -> Result<[u8; N], JuteError> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(JuteError::Short)?;
        self.rest = rest;
        Ok(*bytes)
    }
}

/// A record or field that has a Jute encoding.
pub(crate) trait Jute<'a>: Sized {
    /// The minimum encoded size, by which the announced length of a list is checked.
    const BYTES_MIN: usize;

    fn read(from: &mut Reader<'a>) -> Result<Self, JuteError>;

    fn write(&self, out: &mut Vec<u8>);
}

impl Jute<'_> for i32 {
    const BYTES_MIN: usize = 4;

    fn read(from: &mut Reader<'_>) -> Result<Self, JuteError> {
        from.chunk().map(Self::from_be_bytes)
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_be_bytes());
    }
}

impl Jute<'_> for i64 {
    const BYTES_MIN: usize = 8;

    fn read(from: &mut Reader<'_>) -> Result<Self, JuteError> {
        from.chunk().map(Self::from_be_bytes)
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_be_bytes());
    }
}

impl Jute<'_> for bool {
    const BYTES_MIN: usize = 1;

    fn read(from: &mut Reader<'_>) -> Result<Self, JuteError> {
        Ok(from.take(1)?[0] != 0)
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.push((*self).into());
    }
}

/// A buffer; `None` is not the same as an empty one.
impl<'a> Jute<'a> for Option<&'a [u8]> {
    const BYTES_MIN: usize = 4;

    fn read(from: &mut Reader<'a>) -> Result<Self, JuteError> {
        match from.length(1)? {
            Some(length) => from.take(length).map(Some),
            None => Ok(None),
        }
    }

    fn write(&self, out: &mut Vec<u8>) {
        write_bytes(*self, out);
    }
}

/// A string. Null is decoded as empty, and is never encoded.
impl<'a> Jute<'a> for &'a str {
    const BYTES_MIN: usize = 4;

    fn read(from: &mut Reader<'a>) -> Result<Self, JuteError> {
        let bytes: Option<&[u8]> = from.get()?;
        std::str::from_utf8(bytes.unwrap_or_default()).map_err(|_| JuteError::Text)
    }

    fn write(&self, out: &mut Vec<u8>) {
        write_bytes(Some(self.as_bytes()), out);
    }
}

/// A list. Null is decoded as empty, and is never encoded.
impl<'a, T: Jute<'a>> Jute<'a> for Vec<T> {
    const BYTES_MIN: usize = 4;

    fn read(from: &mut Reader<'a>) -> Result<Self, JuteError> {
        let count = from.length(T::BYTES_MIN)?.unwrap_or(0);
        let mut list = Self::with_capacity(count);
        for _ in 0..count {
            list.push(from.get()?);
        }
        Ok(list)
    }

    fn write(&self, out: &mut Vec<u8>) {
        write_length(self.len(), out);
        for item in self {
            item.write(out);
        }
    }
}

fn write_bytes(bytes: Option<&[u8]>, out: &mut Vec<u8>) {
    let Some(bytes) = bytes else {
        return (-1i32).write(out);
    };
    write_length(bytes.len(), out);
    out.extend_from_slice(bytes);
}

/// Saturates at `i32::MAX`: a value that long exceeds any packet size that a peer accepts.
fn write_length(length: usize, out: &mut Vec<u8>) {
    i32::try_from(length).unwrap_or(i32::MAX).write(out);
}

/// Defines records whose fields are encoded in declaration order.
///
/// The rules `@impl` and `@body` are internal. They implement [`Jute`] for a record with or without
/// a lifetime.
macro_rules! records {
    // For records that can hold a secret, and implement `Debug` themselves.
    (@without_debug $($(#[$doc:meta])* $name:ident$(<$life:lifetime>)? {
        $($(#[$field_doc:meta])* $field:ident: $type:ty,)*
    })*) => {
        $(
            $(#[$doc])*
            #[derive(Clone, PartialEq, Eq)]
            #[allow(clippy::exhaustive_structs, reason = "the protocol fixes its fields")]
            pub struct $name$(<$life>)? {
                $($(#[$field_doc])* pub $field: $type,)*
            }

            records!(@impl $name [$($life)?] $($field: $type,)*);
        )*
    };
    ($($(#[$doc:meta])* $name:ident$(<$life:lifetime>)? { $($fields:tt)* })*) => {
        records!(@without_debug $($(#[$doc])* #[derive(Debug)] $name$(<$life>)? { $($fields)* })*);
    };
    (@impl $name:ident [$life:lifetime] $($field:ident: $type:ty,)*) => {
        impl<$life> $crate::zookeeper::jute::Jute<$life> for $name<$life> {
            records!(@body $life $($field: $type,)*);
        }
    };
    (@impl $name:ident [] $($field:ident: $type:ty,)*) => {
        impl<'a> $crate::zookeeper::jute::Jute<'a> for $name {
            records!(@body 'a $($field: $type,)*);
        }
    };
    (@body $life:lifetime $($field:ident: $type:ty,)*) => {
        const BYTES_MIN: usize = 0
            $(+ <$type as $crate::zookeeper::jute::Jute<$life>>::BYTES_MIN)*;

        fn read(
            from: &mut $crate::zookeeper::jute::Reader<$life>,
        ) -> Result<Self, $crate::zookeeper::jute::JuteError> {
            Ok(Self { $($field: from.get()?,)* })
        }

        fn write(&self, out: &mut Vec<u8>) {
            $($crate::zookeeper::jute::Jute::write(&self.$field, out);)*
        }
    };
}

pub(crate) use records;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_that_lie_are_refused_before_anything_is_allocated() {
        // The greatest length, two strings with room for only one, and a negative length.
        let lists = [&[0x7f, 0xff, 0xff, 0xff][..], &[0, 0, 0, 2, 0, 0, 0, 0], &[0x80, 0, 0, 0]];
        for bytes in lists {
            let read = Reader::new(bytes).get::<Vec<&str>>();
            assert!(matches!(read, Err(JuteError::Length { .. })), "{read:?}");
        }
        let read = Reader::new(&[0, 0, 0, 5, 1, 2]).get::<Option<&[u8]>>();
        assert_eq!(read, Err(JuteError::Length { length: 5, left: 2 }));
        assert_eq!(Reader::new(&[0, 0, 0]).get::<i32>(), Err(JuteError::Short));
        assert_eq!(Reader::new(&[0, 0, 0, 1, 0xff]).get::<&str>(), Err(JuteError::Text));
    }

    #[test]
    fn none_is_not_empty_where_that_is_a_difference() {
        let mut out = Vec::new();
        None::<&[u8]>.write(&mut out);
        Some(&[][..]).write(&mut out);
        assert_eq!(out, [0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0]);
        let mut reader = Reader::new(&out);
        assert_eq!(reader.get::<Option<&[u8]>>(), Ok(None));
        assert_eq!(reader.get::<Option<&[u8]>>(), Ok(Some(&[][..])));
        assert_eq!(reader.end(), Ok(()));
        assert_eq!(Reader::new(&out).get::<Vec<&str>>(), Ok(Vec::new()));
        assert_eq!(Reader::new(&out).get::<&str>(), Ok(""));
    }
}
