//! The addresses of the members, and the `MEMBERS` file that keeps them across restarts.
//!
//! Raft knows members only by id. The controller fills this directory from the introductions of its
//! peers, and uses it to dial the members and to name them in messages. An introduction has the
//! sender's own location, and *second-hand* reports of the others.
//!
//! A member that was removed while it was away learns of that when a current member refuses one of
//! its frames. If all the members that it knows have been replaced too, it has nobody to send a
//! frame to. A node that has had no leader for three election timeouts therefore also greets the
//! connected peers that are not in its log. Their refusal of that greeting tells the node of its
//! removal.

use std::{fmt::Write as _, iter, time::Duration};

use crate::base::{
    collections::{self, SmallMap},
    config::address::is_address,
    id::{Lineage, NodeId},
    op::ADDRESS_BYTES_MAX,
};

/// The addresses that an instance announces.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Location {
    /// The preferred `host:port`.
    pub(super) address: String,
    /// Addresses to try if `address` does not lead to the instance.
    pub(super) alternates: Vec<String>,
    /// The address in the configured list of founders that leads to the instance, if one does.
    pub(super) founder: Option<String>,
    /// The number of times that its store has been opened, which orders second-hand reports. 0 if
    /// it is unknown.
    pub(super) boot: u64,
    /// Whether the instance has asked to be removed.
    pub(super) leaves: bool,
}

impl Location {
    pub(super) fn at(address: &str) -> Self {
        Self { address: address.to_owned(), ..Self::default() }
    }

    /// Returns all addresses to dial, the preferred one first.
    pub(super) fn addresses(&self) -> impl Iterator<Item = &String> {
        iter::once(&self.address).chain(&self.alternates)
    }

    /// Returns the name by which an operator knows the instance.
    pub(super) fn name(&self) -> &String {
        self.founder.as_ref().unwrap_or(&self.address)
    }
}

/// The last known location of each member.
#[derive(Debug, Default)]
pub(super) struct Directory {
    locations: SmallMap<NodeId, Location>,
    /// For entries that are not members, the time when that was first noticed.
    unlisted_since: SmallMap<NodeId, Duration>,
    /// The lineage of the cluster that this instance last belonged to.
    lineage: Option<Lineage>,
    version: u64,
}

impl Directory {
    /// Returns a number that increases with every change.
    pub(super) fn version(&self) -> u64 {
        self.version
    }

    pub(super) fn lineage(&self) -> Option<Lineage> {
        self.lineage
    }

    pub(super) fn set_lineage(&mut self, lineage: Lineage) {
        if self.lineage != Some(lineage) {
            self.lineage = Some(lineage);
            self.version += 1;
        }
    }

    /// Records a second-hand report, if it is newer than the known location.
    pub(super) fn merge(&mut self, id: NodeId, location: Location) {
        // A later boot is newer. Within one boot, a report with `leaves` is the newer one, because
        // an instance never takes that request back.
        let is_newer = match self.locations.get(&id) {
            Some(known) => (known.boot, known.leaves) < (location.boot, location.leaves),
            None => true,
        };
        if is_newer {
            self.set(id, location);
        }
    }

    /// Replaces the location of `id`, unless the new one has no usable address.
    pub(super) fn set(&mut self, id: NodeId, mut location: Location) {
        location.alternates.retain(|address| is_usable(address));
        location.alternates.truncate(ALTERNATES_MAX);
        location.founder = location.founder.filter(|address| is_usable(address));

        let known = self.locations.get(&id);
        let has_room = known.is_some() || self.locations.len() < LOCATIONS_MAX;
        if has_room && known != Some(&location) && is_usable(&location.address) {
            self.locations.insert(id, location);
            self.version += 1;
        }
    }

    pub(super) fn get(&self, id: NodeId) -> Option<&Location> {
        self.locations.get(&id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, &Location)> {
        self.locations.iter().map(|(id, location)| (*id, location))
    }

    /// Names members for an operator, as in `a:1, b:1 and c:1`. An id is used only if the address
    /// is unknown.
    pub(super) fn name(&self, ids: &[NodeId]) -> String {
        let mut names = Vec::new();
        for &id in ids {
            names.push(match self.get(id) {
                Some(location) => location.name().clone(),
                None => format!("member {id}"),
            });
        }
        collections::sort(&mut names);
        match names.pop() {
            None => "no member".to_owned(),
            Some(only) if names.is_empty() => only,
            Some(last) => format!("{} and {last}", names.join(", ")),
        }
    }

    /// Drops the entries that have not been members for [`RETENTION`]. Until then they are still
    /// dialed, so that they learn of their removal.
    pub(super) fn expire(&mut self, is_member: impl Fn(NodeId) -> bool, now: Duration) {
        let before = self.locations.len();
        self.unlisted_since.retain(|id, _| !is_member(*id));
        self.locations.retain(|id, _| {
            if is_member(*id) {
                return true;
            }
            let unlisted_since = *self.unlisted_since.entry(*id).or_insert(now);
            now.saturating_sub(unlisted_since) < RETENTION
        });
        self.unlisted_since.retain(|id, _| self.locations.contains_key(id));

        if self.locations.len() != before {
            self.version += 1;
        }
    }

    /// Formats the `MEMBERS` file. Each member's line has its id, its boot counter, its address,
    /// and any founder address.
    pub(super) fn to_text(&self) -> String {
        let mut text = String::new();
        for (id, location) in &self.locations {
            let _ = write!(text, "{id} {} {}", location.boot, location.address);
            if let Some(founder) = &location.founder {
                text.extend([" ", founder]);
            }
            text.push('\n');
        }
        if let Some(lineage) = self.lineage {
            let _ = writeln!(text, "{}", lineage_line(lineage));
        }
        text
    }

    /// Loads the readable lines of a `MEMBERS` file.
    ///
    /// The file may be damaged, so its boot counters are ignored: any report overrides an entry.
    pub(super) fn load(&mut self, text: &str) {
        for line in text.lines() {
            match line.split(' ').collect::<Vec<_>>()[..] {
                // Formatting the line again verifies its checksum.
                ["lineage", hex, _] => {
                    self.lineage =
                        Lineage::from_hex(hex).filter(|lineage| lineage_line(*lineage) == line);
                }
                [id, _, address, ref founder @ ..] => {
                    let founder = founder.first().map(|address| (*address).to_owned());
                    if let Some(id) = id.parse().ok().and_then(NodeId::new) {
                        self.set(id, Location { founder, ..Location::at(address) });
                    }
                }
                _ => {}
            }
        }
    }
}

fn is_usable(address: &str) -> bool {
    address.len() <= ADDRESS_BYTES_MAX && is_address(address)
}

/// Formats the line of the lineage. It has a checksum, because the repair of a damaged store waits
/// for a quorum of the cluster with this lineage. With a wrong one, it would wait forever.
fn lineage_line(lineage: Lineage) -> String {
    format!("lineage {lineage} {:08x}", crc32c::crc32c(lineage.as_bytes()))
}

/// The number of entries in a directory: four times the maximum number of members, which leaves
/// room for former members and for instances that wait to be added.
pub(super) const LOCATIONS_MAX: usize = 256;
/// The number of addresses of one instance beside its preferred one.
pub(super) const ALTERNATES_MAX: usize = 3;
/// The time for which a former member is still dialed.
const RETENTION: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> NodeId {
        NodeId::new(number).expect("not 0")
    }

    fn location(address: &str, boot: u64) -> Location {
        Location { boot, ..Location::at(address) }
    }

    #[test]
    fn a_report_from_a_later_boot_wins() {
        let mut directory = Directory::default();
        directory.merge(id(1), location("a:1", 2));
        // Neither an earlier boot nor the same one replaces the report of boot 2.
        directory.merge(id(1), location("b:1", 1));
        directory.merge(id(1), location("c:1", 2));
        assert_eq!(directory.get(id(1)), Some(&location("a:1", 2)));
        directory.merge(id(1), location("b:1", 3));
        directory.merge(id(1), location("not an address", 4));
        assert_eq!(directory.get(id(1)), Some(&location("b:1", 3)));
    }

    #[test]
    fn no_flipped_bit_in_the_file_outranks_a_report() {
        let lineage = Lineage::from_bytes([7; 16]);
        let mut directory = Directory::default();
        let founder = Some("a:1".to_owned());
        directory.set(id(1), Location { founder, ..location("[::1]:2", 1) });
        directory.set_lineage(lineage);
        let text = directory.to_text();
        assert!(text.starts_with("1 1 [::1]:2 a:1\n"), "{text}");
        let mut intact = Directory::default();
        intact.load(&text);
        assert_eq!(intact.to_text(), text.replacen("1 1 ", "1 0 ", 1));

        for bit in 0..text.len() * 8 {
            let mut bytes = text.clone().into_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let mut loaded = Directory::default();
            loaded.load(&String::from_utf8_lossy(&bytes));
            assert!(loaded.lineage().is_none_or(|it| it == lineage), "bit {bit}");
            // The report of boot 2 must win, even if the flip has raised the counter in the file.
            loaded.merge(id(1), location("moved:1", 2));
            assert_eq!(loaded.get(id(1)), Some(&location("moved:1", 2)), "bit {bit}");
        }
    }

    #[test]
    fn a_message_names_every_member_by_its_address_or_else_by_its_id() {
        let mut directory = Directory::default();
        directory.set(id(1), location("b:1", 1));
        directory.set(id(2), location("a:1", 1));
        assert_eq!(directory.name(&[id(1)]), "b:1");
        assert_eq!(directory.name(&[id(1), id(2), id(3)]), "a:1, b:1 and member 3");
    }
}
