//! The events of one transaction for one watch, on their way to its owner.

use std::{ops::Deref, sync::Arc};

use crate::base::op::Event;

/// A list of events. A long one is shared by all watches that select the same events, so that the
/// host's work does not grow with the events times the watches. Each recipient copies the list only
/// when it reads it.
#[derive(Clone, Debug)]
pub(crate) enum EventList {
    Own(Vec<Event>),
    Shared(Arc<SharedEvents>),
}

/// A shared list with its sizes, which are computed once so that each recipient can account for its
/// memory in constant time.
#[derive(Clone, Debug)]
pub(crate) struct SharedEvents {
    events: Vec<Event>,
    #[cfg(feature = "driver")]
    data_bytes: usize,
    #[cfg(feature = "driver")]
    other_bytes: usize,
}

impl EventList {
    /// Returns the events, which copies them if another watch still shares them.
    pub(crate) fn into_vec(self) -> Vec<Event> {
        match self {
            Self::Own(events) => events,
            Self::Shared(shared) => Arc::unwrap_or_clone(shared).events,
        }
    }

    /// Returns the size of the data in the events.
    #[cfg(feature = "driver")]
    pub(crate) fn data_bytes(&self) -> usize {
        match self {
            Self::Own(events) => events.iter().map(Event::data_bytes).sum(),
            Self::Shared(shared) => shared.data_bytes,
        }
    }

    /// Estimates the memory that the events take beyond their data.
    #[cfg(feature = "driver")]
    pub(crate) fn other_bytes(&self) -> usize {
        match self {
            Self::Own(events) => events.iter().map(Event::other_bytes).sum(),
            Self::Shared(shared) => shared.other_bytes,
        }
    }
}

impl SharedEvents {
    pub(crate) fn new(events: Vec<Event>) -> Self {
        Self {
            #[cfg(feature = "driver")]
            data_bytes: events.iter().map(Event::data_bytes).sum(),
            #[cfg(feature = "driver")]
            other_bytes: events.iter().map(Event::other_bytes).sum(),
            events,
        }
    }
}

#[cfg(feature = "driver")]
impl Event {
    /// Estimates the memory that the event takes beyond its data.
    fn other_bytes(&self) -> usize {
        let contents = [&self.before, &self.after].into_iter().flatten().count();
        size_of::<Self>() + contents * size_of::<super::Content>() + self.path.as_str().len()
    }

    /// Returns the size of the data before and after the change.
    pub(crate) fn data_bytes(&self) -> usize {
        [&self.before, &self.after].into_iter().flatten().map(|content| content.data.len()).sum()
    }
}

impl Deref for EventList {
    type Target = [Event];

    fn deref(&self) -> &[Event] {
        match self {
            Self::Own(events) => events,
            Self::Shared(shared) => &shared.events,
        }
    }
}

impl PartialEq for EventList {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl From<Vec<Event>> for EventList {
    fn from(events: Vec<Event>) -> Self {
        Self::Own(events)
    }
}
