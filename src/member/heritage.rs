//! A new cluster that begins with what a member of the old one has.
//!
//! What the member has goes to a file first. From there on each step can be repeated: the old store
//! is set aside, a new one is founded from the file, and the new cluster notes whose place it has
//! taken, so that what is left of the old one joins it. Then the file is removed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::{Bytes, BytesMut};

use super::{
    MemberError,
    instance::Instance,
    store::{Opened, Store},
};
use crate::{
    client::{Client, Completion, Error},
    config::Config,
    driver::{Host, Inbox, Log, MemoryNetwork},
    id::{Lineage, NodeId},
    path::Path,
    service::{Followed, Service},
    time::Now,
    wal::WalError,
    wire::HardState,
};

/// What a member leaves to a new cluster.
#[derive(Debug)]
pub(super) struct Heritage {
    /// The member.
    of: NodeId,
    lineage: Lineage,
    /// An image of its state.
    image: Bytes,
}

impl Heritage {
    /// The state at the very end of a log: what nobody knows to be committed counts, too, for it
    /// may have been acknowledged.
    fn new(config: Config, opened: Opened) -> Result<Self, MemberError> {
        let Opened { id, log: _locked, mut restored } = opened;
        let last = restored.entries.last().map_or(0, |it| it.index);
        let last = last.max(restored.snapshot.as_ref().map_or(0, |it| it.index));
        let to_the_end = |it: HardState| HardState::new(it.term, it.vote, last);
        restored.hard_state = restored.hard_state.map(to_the_end);
        let inbox = Inbox::new();
        let nobody = MemoryNetwork::new().connect(id, inbox.clone());
        let mut host = Host::new(config, Log::Memory, restored, nobody, inbox)?;
        while host.node().status().applied < last {
            if let Some(ended) = host.turn(Now { mono: Duration::ZERO, wall_ms: 0 }).ended {
                return Err(ended.into());
            }
        }
        let (mut image, lineage) = (BytesMut::new(), host.node().status().lineage);
        host.node().image().chunks().for_each(|it| image.extend_from_slice(&it));
        Ok(Self { of: id, lineage, image: image.freeze() })
    }

    fn to_bytes(&self) -> Vec<u8> {
        [&self.of.as_u64().to_le_bytes()[..], self.lineage.as_bytes(), &self.image].concat()
    }

    fn from_bytes(bytes: &Bytes) -> Option<Self> {
        let (of, rest) = bytes.split_first_chunk()?;
        let (lineage, image) = rest.split_first_chunk()?;
        let of = NodeId::new(u64::from_le_bytes(*of))?;
        Some(Self { of, lineage: Lineage::from_bytes(*lineage), image: bytes.slice_ref(image) })
    }
}

/// Whose place the own cluster has taken, as its tree says.
#[derive(Debug)]
pub(super) struct Succession {
    client: Client,
    followed: Followed<Arc<BTreeMap<Path, Bytes>>>,
    /// To be noted there.
    news: Option<Lineage>,
    noted: Option<Completion<()>>,
}

impl Succession {
    pub(super) fn new(client: Client) -> Self {
        let path = Path::new(SUCCEEDED).expect("the constant is a valid path");
        // Peers ask for the predecessors while there is no quorum, too.
        let followed = Followed::local_tree(&client, path);
        Self { client, followed, news: None, noted: None }
    }

    /// The clusters whose place this one has taken, by their lineages.
    pub(super) fn known(&mut self) -> BTreeSet<String> {
        let known = self.followed.latest();
        let names = known.keys().filter(|it| it.as_str() != SUCCEEDED);
        names.filter_map(|it| Some(it.as_str().rsplit_once('/')?.1.to_owned())).collect()
    }

    /// Notes what there is to be noted. Returns whether that was done now.
    fn note(&mut self) -> bool {
        let Some(lineage) = self.news else { return false };
        let done = match &mut self.noted {
            Some(noted) => noted.try_take(),
            None => Some(Err(Error::Taken)),
        };
        match done {
            Some(Ok(())) => (self.news, self.noted) = (None, None),
            Some(Err(_)) => {
                let service = Service::new(self.client.clone());
                self.noted = Some(service.put(format!("{SUCCEEDED}/{lineage}"), ""));
            }
            None => {}
        }
        self.news.is_none()
    }
}

impl Store {
    pub(super) fn heritage(&self) -> Option<Heritage> {
        Heritage::from_bytes(&self.read(HERITAGE, usize::MAX)?.into())
    }

    fn keep_heritage(&self, heritage: &Heritage) -> Result<(), WalError> {
        let kept = self.replace(HERITAGE, &heritage.to_bytes());
        let kept = kept.and_then(|()| self.fs.sync_dir(&self.dir));
        kept.map_err(|error| WalError::io("keep a rescued state in", &self.dir, error))
    }
}

impl Instance {
    /// Begins a new cluster with what the store has.
    pub(super) fn rescue(&mut self, now: Duration) -> Result<Option<Host>, MemberError> {
        let Some(opened) = self.store.open()? else { return Ok(None) };
        let config = (self.configure)(self.going_on(&opened)).build()?;
        let heritage = Heritage::new(config, opened)?;
        self.store.keep_heritage(&heritage)?;
        self.inherit(heritage, None, now).map(Some)
    }

    /// Founds the new cluster, or goes on with it where that was interrupted.
    pub(super) fn inherit(
        &mut self,
        heritage: Heritage,
        opened: Option<Opened>,
        now: Duration,
    ) -> Result<Host, MemberError> {
        self.succession.news = Some(heritage.lineage);
        let opened = match opened.filter(|it| it.id != heritage.of) {
            Some(opened) => opened,
            None => {
                let id = self.store.draw_id()?;
                self.make(id)?
            }
        };
        let (cluster, id) = (self.store.cluster, opened.id);
        let config = match opened.restored.has_state() {
            true => self.going_on(&opened),
            false => {
                Config::restoring(cluster, id, [id], [heritage.image]).rescued().found_at_once(true)
            }
        };
        self.open(opened, config, now)
    }

    /// Tells whose place the cluster has taken.
    pub(super) fn tell_succession(&mut self) {
        if self.succession.note() {
            // It is looked at with the next start otherwise, and does no harm.
            let _ = self.store.fs.remove(&self.store.dir.join(HERITAGE));
        }
        self.steward.lock().set_succeeded(self.succession.known());
    }
}

/// Has a znode for each cluster whose place this one has taken, named by its lineage.
const SUCCEEDED: &str = "/quorate/succeeded";
/// The file with what a member leaves: its id, the lineage, and an image.
pub(super) const HERITAGE: &str = "RESCUED";
