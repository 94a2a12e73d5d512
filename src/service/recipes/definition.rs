//! The record in a recipe's znode of its kind and size, by which conflicting uses are detected.

use std::{fmt, str, sync::Arc};

use bytes::Bytes;

use crate::{
    client::{Completion, Error},
    op::{CreateMode, List, Op, OpError, Txn},
    path::Path,
    recipes::layout::sequence,
    request::Consistency,
    service::{inner::Inner, writes::Origin},
};

/// The znodes that a recipe needs.
#[derive(Clone)]
pub(super) struct Definition {
    pub(super) path: Path,
    /// The start of the data at `path`.
    pub(super) marker: &'static str,
    /// The size that the caller expects. It follows the marker.
    pub(super) size: Option<u32>,
    /// Whether the cluster deletes the znodes when they are unused.
    pub(super) is_container: bool,
    /// Whether other libraries create the `parts` without the marker.
    pub(super) is_shared: bool,
    /// The other znodes, with their initial data.
    pub(super) parts: Vec<(Path, Bytes)>,
}

impl Definition {
    /// Creates the missing znodes, and returns the data at `path`. Fails if they serve another use.
    ///
    /// This is not cancelled, because a container is only deleted after it has had a child.
    pub(super) fn ensure(&self, service: &Arc<Inner>) -> Completion<Bytes> {
        let (definition, shared) = (self.clone(), Arc::clone(service));
        service.client.run(async move {
            loop {
                if let Some(data) = definition.try_ensure(&shared).await? {
                    return Ok(data);
                }
            }
        })
    }

    /// Returns the data of a new znode at `path`.
    pub(super) fn data(&self) -> Bytes {
        let size = self.size.map_or(String::new(), |size| size.to_string());
        format!("{}{size}", self.marker).into()
    }

    /// Returns `None` if a concurrent change got in the way.
    async fn try_ensure(&self, service: &Arc<Inner>) -> Result<Option<Bytes>, Error> {
        // The marker is written before the parts, so it must be read after them.
        let (mut present, mut missing) = (Vec::new(), Vec::new());
        for part in &self.parts {
            match service.client.exists(&part.0, Consistency::Linearizable).await? {
                Some(_) => present.push(&part.0),
                None => missing.push(part),
            }
        }
        let (stored, stat) = service.read(self.path.clone()).await?.unzip();
        let data = match stored.filter(|data| !data.is_empty()) {
            Some(data) if self.accepts(&data) => data,
            Some(data) => return Err(conflict(&self.path, &data, describe(&self.data()))),
            None => {
                if let Some(part) = present.first().filter(|_| !self.is_shared) {
                    return Err(foreign(part, &self.data()));
                }
                if let Some(stat) = stat {
                    if stat.owner.is_some() {
                        return Err(foreign(&self.path, &self.data()));
                    }
                    check_no_contenders(service, &self.path, &self.data()).await?;
                }
                let (path, data) = (self.path.clone(), self.data());
                let is_written = match (self.is_container, stat) {
                    (true, None) => service.create_all(path, data, CreateMode::Container).await?,
                    (true, Some(stat)) => service.compare_and_set(path, stat, data).await?,
                    (false, stat) => service.compare_and_put(path, stat, data).await?,
                };
                if !is_written {
                    return Ok(None);
                }
                self.data()
            }
        };
        if missing.is_empty() {
            return Ok(Some(data));
        }
        match service.txn(Origin::Service, self.create_parts(&missing)?).await {
            Ok(_) => Ok(Some(data)),
            Err(error) => match error.op_cause() {
                Some(OpError::NodeExists { .. } | OpError::NoNode { .. }) => Ok(None),
                _ => Err(error),
            },
        }
    }

    fn accepts(&self, data: &[u8]) -> bool {
        match self.size {
            Some(size) => Sizes::parse(self.marker, data).is_some_and(|sizes| sizes.contains(size)),
            None => data == self.marker.as_bytes(),
        }
    }

    fn create_parts(&self, parts: &[&(Path, Bytes)]) -> Result<Txn, Error> {
        let create = |path: &Path, data, mode| Op::Create {
            path: path.clone().into(),
            data,
            mode,
            acl: None,
        };
        let mut ops = Vec::new();
        for (path, data) in parts {
            if self.is_container {
                let child = path.join("first")?;
                ops.push(create(path, data.clone(), CreateMode::Container));
                ops.push(create(&child, Bytes::new(), CreateMode::Persistent));
                ops.push(Op::Delete { path: child, version: None });
            } else {
                ops.push(create(path, data.clone(), CreateMode::Persistent));
            }
        }
        Ok(Txn::all(ops))
    }
}

/// The sizes that a recipe has had. A caller may name any of them, so that a change of the size and
/// a rolling deployment can come in either order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Sizes {
    /// Oldest first.
    earlier: Vec<u32>,
    pub(super) current: u32,
}

impl Sizes {
    pub(super) fn new(current: u32) -> Self {
        Self { earlier: Vec::new(), current }
    }

    /// Parses the decimal numbers that follow `marker`.
    pub(super) fn parse(marker: &str, data: &[u8]) -> Option<Self> {
        let numbers = str::from_utf8(data).ok()?.strip_prefix(marker)?.split(' ');
        let mut earlier = numbers.map(|it| it.parse().ok()).collect::<Option<Vec<u32>>>()?;
        earlier.pop().map(|current| Self { earlier, current })
    }

    pub(super) fn contains(&self, size: u32) -> bool {
        self.current == size || self.earlier.contains(&size)
    }

    pub(super) fn set(&mut self, size: u32) {
        self.earlier.push(self.current);
        self.earlier.retain(|earlier| *earlier != size);
        if self.earlier.len() > EARLIER_MAX {
            // The first is the likeliest to be in a program's source.
            self.earlier.remove(1);
        }
        self.current = size;
    }
}

impl fmt::Display for Sizes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.earlier.iter().try_for_each(|size| write!(f, "{size} "))?;
        write!(f, "{}", self.current)
    }
}

/// Fails if a lock or an election is in use at `path`, where the caller wants to write `wanted`.
async fn check_no_contenders(service: &Inner, path: &Path, wanted: &[u8]) -> Result<(), Error> {
    let page = match service.client.list(List::of(path.clone()), Consistency::Linearizable).await {
        Err(error) if error.is_no_node() => return Ok(()),
        page => page?,
    };
    if page.children.iter().any(|child| sequence(&child.name).is_some()) {
        let found = "a lock or an election".into();
        return Err(Error::Conflict { path: path.clone(), found, expected: describe(wanted) });
    }
    Ok(())
}

/// Returns whether `data` marks the znode of a recipe.
pub(super) fn is_marker(data: &[u8]) -> bool {
    data.starts_with(b"quorate:")
}

/// Returns the error for a znode whose data is not what the recipe expects.
pub(super) fn conflict(path: &Path, data: &[u8], expected: impl Into<String>) -> Error {
    Error::Conflict { path: path.clone(), found: describe(data), expected: expected.into() }
}

/// Returns the error for a znode that is in the way of the recipe that `marker` describes.
pub(super) fn foreign(path: &Path, marker: &[u8]) -> Error {
    let found = "a znode with another use".into();
    Error::Conflict {
        path: path.clone(),
        found,
        expected: format!("to use it for {}", describe(marker)),
    }
}

/// Quotes a marker or a number. Other data may be large or secret.
fn describe(data: &[u8]) -> String {
    match str::from_utf8(data) {
        Ok(text) if (is_marker(data) && data.len() < 256) || text.parse::<i32>().is_ok() => {
            format!("{text:?}")
        }
        _ => format!("a value of {} bytes", data.len()),
    }
}

const EARLIER_MAX: usize = 15;
