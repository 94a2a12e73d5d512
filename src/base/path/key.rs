//! The encoding of arbitrary keys as znode names.
//!
//! Each byte has a code. The codes sort as their bytes do, and none is a prefix of another, so
//! names sort as their keys do and have the same prefixes. An escape must therefore begin with a
//! character next to the bytes that it stands for: `!` for the lowest, `.` for `/`, and `~` for the
//! highest.

use std::fmt::Write as _;

use super::Path;

impl Path {
    /// Encodes any bytes as a valid znode name.
    ///
    /// Names sort as their keys do. A key starts with a non-empty prefix exactly if its name starts
    /// with the name of that prefix. Encoded keys can thus be the bounds of a
    /// [`List`](crate::tree::List) or a [`ChildRange`](crate::tree::ChildRange).
    ///
    /// | bytes | become |
    /// |---|---|
    /// | `.` and `/` | `.-` and `._` |
    /// | control characters, space and `!` | `!` and two hexadecimal digits |
    /// | `~` and above, which includes all that is not ASCII | `~` and two hexadecimal digits |
    /// | all others | themselves |
    /// | the empty key | `!` |
    ///
    /// ```
    /// use quorate::Path;
    /// let name = Path::encode_key(b"tables/user-17\xff");
    /// assert_eq!(name, "tables._user-17~ff");
    /// let path = Path::new("/kv")?.join(&name)?;
    /// assert_eq!(Path::decode_key(path.name()).as_deref(), Some(&b"tables/user-17\xff"[..]));
    /// # Ok::<(), quorate::tree::PathError>(())
    /// ```
    #[doc(alias = "escape")]
    pub fn encode_key(key: impl AsRef<[u8]>) -> String {
        let key = key.as_ref();
        if key.is_empty() {
            return EMPTY.to_owned();
        }
        let mut name = String::with_capacity(key.len());
        for &byte in key {
            match (byte, escape(byte)) {
                // `.` is the escape for `/`, so it needs a code too. That also rules out the names
                // `.` and `..`.
                (b'.', _) => name.push_str(".-"),
                (b'/', _) => name.push_str("._"),
                (_, Some(escape)) => write!(name, "{escape}{byte:02x}").expect("a string grows"),
                (_, None) => name.push(byte.into()),
            }
        }
        name
    }

    /// Returns the key that [`encode_key`](Self::encode_key) encodes as `name`, or `None` if there
    /// is none.
    #[doc(alias = "unescape")]
    pub fn decode_key(name: &str) -> Option<Vec<u8>> {
        let mut key = Vec::with_capacity(name.len());
        let mut rest = if name == EMPTY { &[][..] } else { name.as_bytes() };
        while !rest.is_empty() {
            let (byte, length) = match *rest {
                [b'.', b'-', ..] => (b'.', 2),
                [b'.', b'_', ..] => (b'/', 2),
                [first @ (b'!' | b'~'), high, low, ..] => {
                    let byte = digit(high)? * 16 + digit(low)?;
                    // A byte has only one code, or two names would stand for the same key.
                    if escape(byte) != Some(first.into()) {
                        return None;
                    }
                    (byte, 3)
                }
                [byte, ..] if !b"./".contains(&byte) && escape(byte).is_none() => (byte, 1),
                _ => return None,
            };
            key.push(byte);
            rest = &rest[length..];
        }
        // The empty name decodes to nothing, because the name of the empty key is `EMPTY`.
        if name.is_empty() { None } else { Some(key) }
    }
}

/// Returns the character that precedes the hexadecimal digits of `byte`, if it is written that way.
fn escape(byte: u8) -> Option<char> {
    match byte {
        ..=b'!' => Some('!'),
        b'~'.. => Some('~'),
        _ => None,
    }
}

/// Returns the value of a hexadecimal digit. The encoder writes only lowercase ones.
fn digit(character: u8) -> Option<u8> {
    match character {
        b'0'..=b'9' => Some(character - b'0'),
        b'a'..=b'f' => Some(character - b'a' + 10),
        _ => None,
    }
}

/// The name of the empty key, which sorts before all others.
const EMPTY: &str = "!";

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns all keys of up to two bytes, in order.
    fn keys() -> Vec<Vec<u8>> {
        let pairs = |first| (0..=u8::MAX).map(move |second| vec![first, second]);
        let from = |first| [vec![first]].into_iter().chain(pairs(first));
        [Vec::new()].into_iter().chain((0..=u8::MAX).flat_map(from)).collect()
    }

    #[test]
    fn names_are_valid_reversible_and_in_the_order_of_their_keys() {
        let keys = keys();
        let names: Vec<String> = keys.iter().map(Path::encode_key).collect();
        assert!(names.is_sorted_by(|one, next| one < next));
        for (key, name) in keys.iter().zip(&names) {
            assert!(Path::root().join(name).is_ok(), "{name}");
            assert_eq!(Path::decode_key(name).as_ref(), Some(key));
        }
    }

    #[test]
    fn names_have_the_prefixes_of_their_keys() {
        let codes: Vec<String> = (0..=u8::MAX).map(|byte| Path::encode_key([byte])).collect();
        for code in &codes {
            assert_eq!(codes.iter().filter(|other| other.starts_with(code)).count(), 1, "{code}");
        }
        assert_eq!(Path::encode_key((0..=u8::MAX).collect::<Vec<_>>()), codes.concat());
    }

    #[test]
    fn readable_keys_stay_and_other_names_are_no_keys() {
        assert_eq!(Path::encode_key("Node_7-a:b@c=d"), "Node_7-a:b@c=d");
        for name in ["", "a.b", "a.", "!41", "~7d", "~FF", "!2", "a!", "a b", "\u{e9}", "a/b"] {
            assert_eq!(Path::decode_key(name), None, "{name}");
        }
    }
}
