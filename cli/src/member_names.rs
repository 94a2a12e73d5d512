//! The addresses by which an operator knows the members.
//!
//! The id of a `Member` is a random number, so the output adds its address. A server of `quorate
//! serve` has a small *server number* as its id, which the operator has chosen.

use std::collections::{BTreeMap, BTreeSet};

use quorate::{NodeId, status::Status};

use crate::format;

/// The addresses that messages add to the ids of members.
#[derive(Clone, Default)]
pub(crate) struct MemberNames {
    addresses: BTreeMap<NodeId, String>,
}

impl MemberNames {
    /// Collects the addresses at which these members reach their peers. A member's status does not
    /// have its own address.
    pub(crate) fn of_peers<'a>(statuses: impl IntoIterator<Item = &'a Status>) -> Self {
        let mut names = Self::default();
        for (id, peer) in statuses.into_iter().flat_map(|status| &status.peers) {
            names.add(*id, &peer.address);
        }
        names
    }

    /// Adds the address of a member that has none yet.
    pub(crate) fn add(&mut self, member: NodeId, address: &str) {
        if !address.is_empty() {
            self.addresses.entry(member).or_insert_with(|| address.to_owned());
        }
    }

    pub(crate) fn address(&self, member: NodeId) -> Option<&str> {
        self.addresses.get(&member).map(String::as_str)
    }

    /// Returns the id, which the operator needs as an argument of commands, followed by the
    /// address. The text is escaped for a terminal.
    pub(crate) fn label(&self, member: NodeId) -> String {
        match self.address(member) {
            Some(address) => format!("{member} ({})", format::text(address, ADDRESS_CHARS)),
            None => member.to_string(),
        }
    }

    /// Like [`label`](Self::label), but adds no address to a server number. The operator knows that
    /// number, and scripts match the lines that have it.
    pub(crate) fn brief(&self, member: NodeId) -> String {
        if is_server_number(member) { member.to_string() } else { self.label(member) }
    }

    pub(crate) fn list(&self, members: &BTreeSet<NodeId>) -> String {
        Vec::from_iter(members.iter().map(|id| self.label(*id))).join(", ")
    }

    pub(crate) fn brief_list(&self, members: &BTreeSet<NodeId>) -> String {
        Vec::from_iter(members.iter().map(|id| self.brief(*id))).join(", ")
    }

    /// Adds the addresses to a message from a member, such as `waiting for members 1, 2 and 3`.
    /// Parsing the text works with members of any release.
    pub(crate) fn annotate(&self, message: &str) -> String {
        let mut words = Vec::new();
        // A number is an id only after a word such as `member`, or within the list that it starts.
        let mut expects_id = false;
        for word in message.split(' ') {
            let number = word.trim_end_matches([',', ':', ';', '.', ')']);
            let punctuation = &word[number.len()..];
            match number.parse().ok().and_then(NodeId::new) {
                Some(id) if expects_id => {
                    words.push(self.label(id) + punctuation);
                    expects_id = matches!(punctuation, "" | ",");
                }
                _ => {
                    words.push(word.to_owned());
                    expects_id = matches!(word, "member" | "members" | "learner")
                        || (expects_id && word == "and");
                }
            }
        }
        words.join(" ")
    }
}

/// Returns whether an operator has chosen this id, as the `myid` of a server.
pub(crate) fn is_server_number(member: NodeId) -> bool {
    member.as_u64() <= SERVER_NUMBER_MAX
}

/// The highest `myid` that ZooKeeper's manual allows.
const SERVER_NUMBER_MAX: u64 = 255;
/// The longest DNS name, with a port.
const ADDRESS_CHARS: usize = 260;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_numbers_that_are_members_get_an_address() {
        let mut names = MemberNames::default();
        names.add(NodeId::new(1).unwrap(), "a:1");
        names.add(NodeId::new(3).unwrap(), "c\n:1");
        assert_eq!(
            names.annotate("without members 1, 2 and 3: 1 of 3 voters"),
            "without members 1 (a:1), 2 and 3 (c\\n:1): 1 of 3 voters"
        );
        assert_eq!(names.annotate("learner 1 is 3 behind"), "learner 1 (a:1) is 3 behind");
    }
}
