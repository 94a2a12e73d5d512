//! A member that has seen a boot of a store accepts no earlier boot, and no different boot with the
//! same number. Either indicates a rolled-back disk (docs/design/identity.md, "Greetings").

use std::collections::BTreeMap;

use crate::base::id::{Incarnation, NodeId};

/// The boots of its peers that each member has recorded on its disk.
#[derive(Debug, Default)]
pub(super) struct Pins {
    /// By the member that has the pin, and the peer that it describes.
    known: BTreeMap<(NodeId, NodeId), Incarnation>,
}

impl Pins {
    /// Checks a member's current pins. A change of store is outside the scope of this check.
    pub(super) fn observe(
        &mut self,
        id: NodeId,
        pins: impl Iterator<Item = (NodeId, Incarnation)>,
    ) -> Result<(), String> {
        for (of, now) in pins {
            let before = self.known.insert((id, of), now);
            // Only a changed pin of the same store needs a check. Its counter must have grown.
            let Some(before) = before.filter(|before| before.store == now.store && *before != now)
            else {
                continue;
            };
            let then = before.boot.counter;
            let now = now.boot.counter;
            if now <= then {
                return Err(format!("{id} saw boot {then} of member {of}, but accepts {now}"));
            }
        }
        Ok(())
    }

    /// Forgets a member that has lost its disk.
    pub(super) fn forget(&mut self, id: NodeId) {
        self.known.retain(|(of, _), _| *of != id);
    }
}

#[cfg(test)]
mod tests {
    use super::{super::id, *};
    use crate::base::id::{Boot, StoreId};

    #[test]
    fn a_rolled_back_disk_is_detected() {
        // The pins of a member that knows one boot of member 2.
        let opening = |store, counter, nonce| {
            let (store, boot) = (StoreId::from_bytes([store; 16]), Boot { counter, nonce });
            std::iter::once((id(2), Incarnation { store, boot }))
        };
        let mut pins = Pins::default();
        assert!(pins.observe(id(1), opening(7, 3, 30)).is_ok());
        assert!(pins.observe(id(1), opening(7, 3, 30)).is_ok());
        assert!(pins.observe(id(1), opening(7, 4, 40)).is_ok());
        assert!(pins.observe(id(3), opening(7, 3, 30)).is_ok(), "it has not heard of the next one");
        assert!(pins.observe(id(1), opening(7, 4, 41)).is_err(), "another one of that number");
        assert!(pins.observe(id(3), opening(7, 2, 20)).is_err(), "an earlier one");
        pins.forget(id(3));
        assert!(pins.observe(id(3), opening(7, 2, 20)).is_ok(), "its own disk is another one");
    }
}
