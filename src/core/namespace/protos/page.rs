//! The encoding of a page of children.

use bytes::{Buf, Bytes};
use prost::{Message as _, encoding::encode_varint};

use super::{field_bytes, put_field_head, stat_from_proto, stat_to_proto, text};
use crate::{
    base::{
        op::{Acl, Child, Page, Stat},
        proto,
    },
    core::{
        command::access::{acl_from_bytes, acl_to_bytes},
        namespace::list::page_bytes,
    },
};

/// One page of a scan, in encoded form.
///
/// A node encodes the page directly from its tree, and the reader [decodes](Self::decode) it. The
/// run loop thus does not allocate for each znode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScanPage {
    /// Length-delimited `ChildRecord`s. Those from a remote member are not validated yet.
    children: Bytes,
    /// The other fields of the page. Invariant: it has no children. It is boxed, because the size
    /// of a page would otherwise enlarge every output of a node.
    pub(crate) head: Box<Page>,
}

impl ScanPage {
    /// Creates a page from the output of [`put_child`].
    pub(in crate::core::namespace) fn new(head: Page, children: Bytes) -> Self {
        debug_assert!(head.children.is_empty(), "the children are only in encoded form");
        Self { children, head: Box::new(head) }
    }

    pub(crate) fn encode(page: &Page) -> Self {
        let mut children = Vec::with_capacity(page_bytes(page));
        for Child { name, stat, data, acl } in &page.children {
            put_child(name, stat.as_ref(), data.as_deref(), acl.as_ref(), &mut children);
        }
        let head = Page { children: Vec::new(), resume: page.resume.clone(), ..*page };
        Self::new(head, children.into())
    }

    pub(crate) fn from_proto(proto: proto::PageRecord) -> Option<Self> {
        let resume = proto.resume.map(|name| String::from_utf8(name.to_vec())).transpose().ok()?;
        let stat = stat_from_proto(&proto.stat?)?;
        let head = Page { children: Vec::new(), resume, stat, count: proto.count };
        Some(Self::new(head, proto.children))
    }

    /// Decodes the page. Returns `None` if it came from another process and is malformed.
    pub fn decode(mut self) -> Option<Page> {
        while self.children_bytes() > 0 {
            let child = self.take_child()?;
            self.head.children.push(child);
        }
        Some(*self.head)
    }

    /// Removes and returns the first child. Returns `None` if there is none, or it is malformed.
    pub(crate) fn take_child(&mut self) -> Option<Child> {
        // Decoding from a slice copies the fields, so that they do not keep the page allocated.
        let mut rest = &self.children[..];
        let proto = proto::ChildRecord::decode_length_delimited(&mut rest).ok()?;
        let stat = match proto.stat {
            Some(stat) => Some(stat_from_proto(&stat)?),
            None => None,
        };
        let name = String::from_utf8(proto.name.into()).ok()?;
        self.children.advance(self.children.len() - rest.len());
        let acl = proto.acl.map(acl_from_bytes).transpose().ok()?;
        Some(Child { name, stat, data: proto.data, acl })
    }

    /// Returns the encoded size of the remaining children.
    pub(crate) fn children_bytes(&self) -> usize {
        self.children.len()
    }

    pub(crate) fn to_proto(&self) -> proto::PageRecord {
        proto::PageRecord {
            children: self.children.clone(),
            resume: self.head.resume.as_deref().map(text),
            stat: Some(stat_to_proto(&self.head.stat)),
            count: self.head.count,
        }
    }
}

/// Appends a length-delimited `ChildRecord`. Building that protobuf message would allocate.
pub(in crate::core::namespace) fn put_child(
    name: &str,
    stat: Option<&Stat>,
    data: Option<&[u8]>,
    acl: Option<&Acl>,
    out: &mut Vec<u8>,
) {
    let stat = stat.map(stat_to_proto);
    let acl = acl.map(acl_to_bytes);
    // The lengths of the fields 1 to 4: name, stat, data and ACL. An empty name is omitted like any
    // default value, whereas empty data is present.
    let lengths = [
        Some(name.len()).filter(|&length| length > 0),
        stat.as_ref().map(proto::StatRecord::encoded_len),
        data.map(<[u8]>::len),
        acl.as_ref().map(Bytes::len),
    ];
    encode_varint(lengths.iter().map(|length| length.map_or(0, field_bytes) as u64).sum(), out);
    let put_head = |field: u8, out: &mut Vec<u8>| {
        if let Some(length) = lengths[usize::from(field - 1)] {
            put_field_head(field, length, out);
        }
    };
    put_head(1, out);
    out.extend_from_slice(name.as_bytes());
    put_head(2, out);
    if let Some(stat) = &stat {
        stat.encode_raw(out);
    }
    put_head(3, out);
    out.extend_from_slice(data.unwrap_or_default());
    if let Some(acl) = &acl {
        put_head(4, out);
        out.extend_from_slice(acl);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_has_the_bytes_of_its_generated_record() {
        // The version 300 and the length 200 each need a varint of two bytes.
        let stats = [None, Some(Stat::default()), Some(Stat { version: 300, ..Stat::default() })];
        for (name, stat) in ["", "a"].into_iter().flat_map(|name| stats.map(|stat| (name, stat))) {
            for data in [None, Some(Bytes::new()), Some(vec![7; 200].into())] {
                let mut bytes = Vec::new();
                put_child(name, stat.as_ref(), data.as_deref(), None, &mut bytes);
                let stat = stat.as_ref().map(stat_to_proto);
                let proto = proto::ChildRecord { name: text(name), stat, data, acl: None };
                assert_eq!(bytes, proto.encode_length_delimited_to_vec());
            }
        }
    }

    #[test]
    fn a_truncated_child_fails_the_page_and_stays_in_it() {
        let mut bytes = Vec::new();
        put_child("a", None, Some(b"data"), None, &mut bytes);
        put_child("b", None, Some(b"data"), None, &mut bytes);
        bytes.pop();
        let head = Page { children: Vec::new(), resume: None, stat: Stat::default(), count: None };
        let mut page = ScanPage::new(head, bytes.into());
        assert_eq!(page.clone().decode(), None);
        assert_eq!(page.take_child().expect("it is whole").name, "a");
        assert_eq!(page.take_child(), None);
        assert!(page.children_bytes() > 0, "the reader can tell this from the end");
    }
}
