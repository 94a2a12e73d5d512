//! The initial contents that are sent to a remote client that follows part of the tree.

use crate::{
    base::{
        op::{Content, Filter},
        path::Path,
    },
    core::namespace::{View, walk::Walk},
};

/// An iterator over the readable znodes of a view that match a filter, in path order.
#[derive(Debug)]
pub(crate) struct Contents {
    view: View,
    /// The path of the filter, until its znode has been visited.
    top: Option<Path>,
    /// The walk over that znode's descendants, unless the filter selects only the znode itself.
    below: Option<Walk>,
}

impl Contents {
    pub(crate) fn new(view: View, filter: &Filter) -> Self {
        let top = filter.path().clone();
        let below = match filter {
            Filter::Node(_) => None,
            // Both filters get the whole subtree. A follower never asks for `Children`.
            Filter::Children(_) | Filter::Subtree(_) => {
                view.znode(&top).map(|(znode, _)| Walk::below(znode))
            }
        };
        Self { view, top: Some(top), below }
    }
}

impl Iterator for Contents {
    type Item = (Path, Content);

    fn next(&mut self) -> Option<(Path, Content)> {
        if let Some(top) = self.top.take() {
            if let Ok((data, stat)) = self.view.read(&top) {
                return Some((top, Content { data, stat }));
            }
        }
        loop {
            let (znode, is_readable) = self.view.step(self.below.as_mut()?)?;
            if is_readable {
                let content = Content { data: znode.shared_data(), stat: znode.stat() };
                return Some((Path::from_bytes(znode.path().as_bytes()).ok()?, content));
            }
        }
    }
}
