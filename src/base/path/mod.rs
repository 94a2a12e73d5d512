//! Validated znode paths.
//!
//! The rules are those of ZooKeeper (Programmer's Guide, "The ZooKeeper Data Model"; `PathUtils`).

mod key;
mod subtrees;

use std::{
    borrow::{Borrow, Cow},
    fmt,
    ops::Range,
    str,
    sync::Arc,
};

use thiserror::Error;

use crate::base::collections::Key;

pub(crate) use self::subtrees::SubtreeRoots;

/// A validated, absolute, `/`-separated znode path. Cloning is cheap.
///
/// ```
/// use quorate::Path;
/// let path: Path = "/app/config".parse()?;
/// assert_eq!(path.parent().map(|p| p.to_string()), Some("/app".to_string()));
/// assert_eq!(path.name(), "config");
/// assert!("/app/../etc".parse::<Path>().is_err());
/// # Ok::<(), quorate::tree::PathError>(())
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Path(Arc<str>);

impl Key for Path {
    type Repr = Self;

    fn repr(&self) -> Cow<'_, Self> {
        Cow::Borrowed(self)
    }
}

impl Path {
    /// The maximum length of a path, in bytes.
    pub const BYTES_MAX: usize = 65_535;
    /// The most levels of a path at which a znode can be created.
    pub const DEPTH_MAX: usize = 1_024;

    /// Returns the root path, `/`.
    pub fn root() -> Self {
        Self(Arc::from("/"))
    }

    /// Creates a path, validating `text` against ZooKeeper's rules. For a `String`, pass a
    /// reference, or use `parse` or `try_into`.
    ///
    /// # Errors
    ///
    /// Returns a [`PathError`] that identifies the violated rule and the position in `text`.
    pub fn new(text: &str) -> Result<Self, PathError> {
        check(text)?;
        Ok(Self(Arc::from(text)))
    }

    /// Validates a path received from a peer or a client, or read from disk.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Self, PathError> {
        let text = str::from_utf8(bytes)
            .map_err(|error| PathError::NotUtf8 { at: error.valid_up_to() })?;
        Self::new(text)
    }

    /// Validates the path of a sequential znode, without its sequence number. It may end with `/`.
    ///
    /// # Errors
    ///
    /// Fails if [`Path::new`] would reject `text` with a sequence number appended.
    pub fn sequential_prefix(text: &str) -> Result<PathPrefix, PathError> {
        // A sequence number is padded to 10 digits.
        const NUMBER: &str = "0000000000";
        // A valid path stays valid with digits appended, so most prefixes need no copy.
        if text.len() + NUMBER.len() > Self::BYTES_MAX || check(text).is_err() {
            check(&[text, NUMBER].concat())?;
        }
        Ok(PathPrefix(Arc::from(text)))
    }

    /// Returns the path of the child `name`.
    ///
    /// # Errors
    ///
    /// Returns a [`PathError`] if `name` is empty or contains `/`, or if the resulting path is
    /// invalid.
    pub fn join(&self, name: &str) -> Result<Self, PathError> {
        if name.is_empty() {
            return Err(PathError::EmptyName);
        }
        if let Some(at) = name.find('/') {
            return Err(PathError::Slash { at });
        }
        Self::new(&format!("{}/{name}", self.0.trim_end_matches('/')))
    }

    /// Returns the path as a string slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns `true` if this is the root path, `/`.
    pub fn is_root(&self) -> bool {
        self.0.len() == 1
    }

    /// Returns the parent path, or `None` for the root.
    pub fn parent(&self) -> Option<Self> {
        self.parent_str().map(|parent| Self(Arc::from(parent)))
    }

    /// Returns the parent path as a string slice, or `None` for the root.
    pub fn parent_str(&self) -> Option<&str> {
        parent_of(&self.0)
    }

    /// Iterates over this path and its ancestors, ending with the root.
    pub(crate) fn upward(&self) -> impl Iterator<Item = &str> {
        std::iter::successors(Some(self.as_str()), |text| parent_of(text))
    }

    /// Returns the last component, or an empty string for the root.
    pub fn name(&self) -> &str {
        match last_slash(&self.0) {
            Some(at) => &self.0[at + 1..],
            None => "",
        }
    }

    /// Returns `true` if `other` is this path or one of its descendants.
    pub fn contains(&self, other: &Self) -> bool {
        self.contains_str(other.as_str())
    }

    /// Like [`contains`](Self::contains), for the text of a path.
    pub(crate) fn contains_str(&self, other: &str) -> bool {
        let rest = other.strip_prefix(self.as_str());
        self.is_root() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// Returns the text, for a map that shares it instead of copying it.
    pub(crate) fn shared(&self) -> &Arc<str> {
        &self.0
    }

    /// Wraps a text that has already been validated, without checking it again.
    pub(crate) fn from_shared_checked(text: Arc<str>) -> Self {
        debug_assert!(check(&text).is_ok(), "the text was checked when it entered the tree");
        Self(text)
    }
}

impl str::FromStr for Path {
    type Err = PathError;

    fn from_str(text: &str) -> Result<Self, PathError> {
        Self::new(text)
    }
}

impl TryFrom<&str> for Path {
    type Error = PathError;

    fn try_from(text: &str) -> Result<Self, PathError> {
        Self::new(text)
    }
}

impl TryFrom<String> for Path {
    type Error = PathError;

    fn try_from(text: String) -> Result<Self, PathError> {
        Self::new(&text)
    }
}

impl AsRef<str> for Path {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

/// A path is ordered and hashed like its string.
impl Borrow<str> for Path {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", &*self.0)
    }
}

/// The path of a sequential znode without its sequence number.
///
/// Unlike a [`Path`], it may end with `/`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PathPrefix(Arc<str>);

impl PathPrefix {
    /// Returns the prefix as a string slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the same text as a path, without a copy, or `None` if it is no valid path.
    pub(crate) fn to_path(&self) -> Option<Path> {
        check(&self.0).ok()?;
        Some(Path(Arc::clone(&self.0)))
    }

    /// Returns the name of the znode to be created, without its sequence number.
    pub(crate) fn name(&self) -> &str {
        &self.0[last_slash(&self.0).map_or(0, |slash| slash + 1)..]
    }

    /// Returns the parent path of the znode to be created.
    pub fn parent_str(&self) -> &str {
        match last_slash(&self.0) {
            Some(0) | None => "/",
            Some(at) => &self.0[..at],
        }
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Self, PathError> {
        let text = str::from_utf8(bytes)
            .map_err(|error| PathError::NotUtf8 { at: error.valid_up_to() })?;
        Path::sequential_prefix(text)
    }
}

/// The conversion does not check the length. If the path is too long to append a sequence number,
/// creating the sequential znode fails.
impl From<Path> for PathPrefix {
    fn from(path: Path) -> Self {
        Self(path.0)
    }
}

impl fmt::Display for PathPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for PathPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", &*self.0)
    }
}

/// A violation of ZooKeeper's path rules. Each `at` field is a byte offset.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum PathError {
    /// The path is empty.
    #[error("path must not be empty")]
    Empty,
    /// The path does not start with `/`.
    #[error("path must start with '/'")]
    Relative,
    /// The path ends with `/` and is not the root.
    #[error("path must not end with '/'")]
    TrailingSlash,
    /// The path has an empty component.
    #[error("path must not have an empty component (at byte {at})")]
    EmptyComponent {
        /// The byte offset of the component.
        at: usize,
    },
    /// The path has a `.` or `..` component.
    #[error("path must not have a '.' or '..' component (at byte {at})")]
    RelativeComponent {
        /// The byte offset of the component.
        at: usize,
    },
    /// The child name is empty.
    #[error("znode name must not be empty")]
    EmptyName,
    /// The child name contains `/`.
    #[error("znode name must not contain '/' (at byte {at})")]
    Slash {
        /// The byte offset of the `/` in the name.
        at: usize,
    },
    /// The path contains a character that ZooKeeper forbids: a control character, a private-use
    /// character, one from the Specials block, or one above U+FFFF.
    #[error("path must not contain the character U+{character:04X} (at byte {at})")]
    Character {
        /// The byte offset of the character.
        at: usize,
        /// The code point of the character.
        character: u32,
    },
    /// A znode cannot be created at a path with this many levels. Use a flatter path.
    #[error("path has {depth} levels, and may have at most {}; use a flatter one", Path::DEPTH_MAX)]
    TooDeep {
        /// The number of levels.
        depth: usize,
    },
    /// The path is not valid UTF-8.
    #[error("path must be valid UTF-8 (invalid at byte {at})")]
    NotUtf8 {
        /// The offset of the first invalid byte.
        at: usize,
    },
    /// The path is longer than [`Path::BYTES_MAX`].
    #[error("path must be at most {max} bytes long, got {bytes}", max = Path::BYTES_MAX)]
    TooLong {
        /// The length of the path, in bytes.
        bytes: usize,
    },
}

/// Returns whether all components are printable ASCII, and start with neither a dot nor a slash.
/// Most paths pass this test, whose loop has no early exit and is therefore vectorized.
fn is_plain(path: &[u8]) -> bool {
    // The compiler does not vectorize the same loop on a `bool`.
    let mut unusual = 0_u8;
    for (&previous, &byte) in path.iter().zip(&path[1..]) {
        unusual |= u8::from(previous == b'/') & u8::from(matches!(byte, b'.' | b'/'));
        unusual |= u8::from(!PRINTABLE_ASCII.contains(&byte));
    }
    unusual == 0
}

/// Returns the parent of the path `text`, or `None` for the root.
pub(crate) fn parent_of(text: &str) -> Option<&str> {
    match last_slash(text) {
        // Only the root has one byte.
        _ if text.len() == 1 => None,
        Some(0) | None => Some("/"),
        Some(at) => Some(&text[..at]),
    }
}

/// Returns the offset of the last `/`. Each write looks for it several times. The names of the
/// znodes of locks have over 50 bytes, for which `str::rfind` takes longer than the lookup of the
/// znode.
pub(crate) fn last_slash(text: &str) -> Option<usize> {
    let mut rest = text.as_bytes();
    while let Some((before, block)) = rest.split_last_chunk::<16>() {
        // Without an early exit, the compiler compares the whole block in one instruction.
        if block.iter().fold(false, |found, byte| found | (*byte == b'/')) {
            break;
        }
        rest = before;
    }
    rest.iter().rposition(|byte| *byte == b'/')
}

/// Validates a path, and returns the first rule that it violates.
fn check(text: &str) -> Result<(), PathError> {
    if text.len() > Path::BYTES_MAX {
        return Err(PathError::TooLong { bytes: text.len() });
    }
    if text.is_empty() {
        return Err(PathError::Empty);
    }
    if !text.starts_with('/') {
        return Err(PathError::Relative);
    }
    if text.len() == 1 {
        return Ok(());
    }
    if text.ends_with('/') {
        return Err(PathError::TrailingSlash);
    }
    // Only an unusual path needs the slower search for the position of an error.
    if is_plain(text.as_bytes()) {
        return Ok(());
    }
    let mut at = 1;
    for component in text.as_bytes()[1..].split(|&byte| byte == b'/') {
        match component {
            b"" => return Err(PathError::EmptyComponent { at }),
            b"." | b".." => return Err(PathError::RelativeComponent { at }),
            _ => {}
        }
        if !component.iter().all(|byte| PRINTABLE_ASCII.contains(byte)) {
            check_characters(&text[at..at + component.len()], at)?;
        }
        at += component.len() + 1;
    }
    Ok(())
}

/// Fails if a component has a character that ZooKeeper forbids. `start` is its offset in the path.
fn check_characters(component: &str, start: usize) -> Result<(), PathError> {
    for (offset, character) in component.char_indices() {
        // Java sees characters above U+FFFF as surrogate pairs, which ZooKeeper forbids. Java
        // clients could list such a znode but not access it.
        let refused = matches!(character,
            '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..);
        if refused {
            let character = u32::from(character);
            return Err(PathError::Character { at: start + offset, character });
        }
    }
    Ok(())
}

/// The bytes from the space to `~`, all of which a path may contain.
const PRINTABLE_ASCII: Range<u8> = 0x20..0x7f;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fast_check_passes_no_path_that_the_full_one_refuses() {
        for text in ["//a", "/a//b", "/.", "/a/..", "/a/./b", "/\u{1f}", "/a\u{7f}", "/a\u{9f}b"] {
            assert!(!is_plain(text.as_bytes()) && check(text).is_err(), "{text:?}");
        }
        assert!(is_plain(b"/a.b/ c./~"));
    }

    #[test]
    fn the_last_slash_is_found_at_every_distance_from_both_ends() {
        for before in 0..40 {
            for after in 0..40 {
                let [before, after] = [before, after].map(|length| "x".repeat(length));
                for text in [format!("/{before}/{after}"), format!("{before}{after}")] {
                    assert_eq!(last_slash(&text), text.rfind('/'), "{text}");
                }
            }
        }
    }

    /// Uses the test vectors of ZooKeeper's `PathUtilsTest`.
    #[test]
    fn zookeepers_path_rules() {
        for good in [
            "/",
            "/this is / a valid/path",
            "/name/with.period.",
            "/test\u{20}",
            "/a/.b",
            "/a..b",
            "/...",
            "/\u{e9}t\u{e9}",
            "/\u{ffef}",
        ] {
            assert!(Path::new(good).is_ok(), "{good:?}");
        }
        for (bad, error) in [
            ("", PathError::Empty),
            ("not/absolute", PathError::Relative),
            ("/ends/with/slash/", PathError::TrailingSlash),
            ("/double//slash", PathError::EmptyComponent { at: 8 }),
            ("/single/./period", PathError::RelativeComponent { at: 8 }),
            ("/double/../period", PathError::RelativeComponent { at: 8 }),
            ("/test\0", PathError::Character { at: 5, character: 0 }),
            ("/test\u{1f}", PathError::Character { at: 5, character: 0x1f }),
            ("/test\u{7f}", PathError::Character { at: 5, character: 0x7f }),
            ("/test\u{9f}", PathError::Character { at: 5, character: 0x9f }),
            ("/test\u{f8ff}", PathError::Character { at: 5, character: 0xf8ff }),
            ("/test\u{fff0}", PathError::Character { at: 5, character: 0xfff0 }),
            ("/test\u{10000}", PathError::Character { at: 5, character: 0x10000 }),
            ("/\u{1f600}/x", PathError::Character { at: 1, character: 0x1f600 }),
        ] {
            assert_eq!(Path::new(bad), Err(error), "{bad:?}");
        }
        assert!(matches!(
            Path::new(&format!("/{}", "x".repeat(Path::BYTES_MAX))),
            Err(PathError::TooLong { bytes: 65_536 })
        ));
        assert_eq!(Path::from_bytes(b"/a\xff"), Err(PathError::NotUtf8 { at: 2 }));
    }

    #[test]
    fn parents_names_and_subtrees() {
        let path = Path::new("/a/b").expect("valid");
        assert_eq!(path.parent_str(), Some("/a"));
        assert_eq!(Path::new("/a").expect("valid").parent_str(), Some("/"));
        assert_eq!(Path::root().parent_str(), None);
        assert_eq!(path.name(), "b");
        assert!(Path::root().contains(&path));
        assert!(Path::new("/a").expect("valid").contains(&path));
        assert!(Path::new("/a/").is_err());
        assert!(!Path::new("/a/b").expect("valid").contains(&Path::new("/a/bc").expect("valid")));
        assert_eq!(Path::root().join("x").expect("valid").as_str(), "/x");
        assert_eq!(path.join("c/d"), Err(PathError::Slash { at: 1 }));
        assert!(Path::sequential_prefix("/locks/").is_ok());
        assert_eq!(Path::sequential_prefix("/locks/").expect("valid").parent_str(), "/locks");
        assert!(Path::sequential_prefix("/a//").is_err());
    }
}
