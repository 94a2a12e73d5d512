//! The user's decisions about data that cannot be imported as it is.

use std::sync::atomic::{AtomicBool, Ordering};

use clap::{Args, ValueEnum};

use super::rights::{AclItem, SharedAcl};
use crate::console;

#[derive(Args, Default)]
pub(crate) struct Policy {
    /// Subtree to leave out; may be repeated
    #[arg(long, value_name = "PATH", value_parser = skipped_subtree)]
    skip: Vec<String>,
    /// Replace the ACL entries of FROM (SCHEME or SCHEME:ID) by TO (SCHEME:ID), or remove them if
    /// TO is `none`; may be repeated, and the first match applies
    #[arg(long, num_args = 2, value_names = ["FROM", "TO"])]
    map_acl: Vec<String>,
    /// Losses that do not fail the import
    #[arg(long, value_name = "KIND,..", value_delimiter = ',')]
    pub(super) accept_loss: Vec<Loss>,
    /// Read logs that have no snapshot, as ZooKeeper 3.4 may leave them [zoo.cfg:
    /// snapshot.trust.empty]
    #[arg(long)]
    pub(crate) trust_empty_snapshot: bool,
    #[arg(skip)]
    has_accepted_loss: AtomicBool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Loss {
    /// Znodes that cannot be copied, with their descendants
    Znodes,
    /// Versions and sequence numbers that cannot be reached in a running cluster
    Counters,
    /// Transactions that are missing or damaged, and a tree that differs from ZooKeeper's digest
    Transactions,
}

impl Policy {
    /// Checks what the parser of the arguments cannot.
    pub(crate) fn check(&self) -> Result<(), String> {
        let is_valid = |to: &&String| *to == REMOVE || to.contains(':');
        match self.map_acl.iter().skip(1).step_by(2).find(|to| !is_valid(to)) {
            Some(to) => Err(format!("--map-acl: `{to}` must be SCHEME:ID or `{REMOVE}`")),
            None => Ok(()),
        }
    }

    /// Prints `problem` as a warning if the user accepts `loss`, and otherwise returns the error.
    pub(crate) fn accept(&self, loss: Loss, problem: &str, remedy: &str) -> Result<(), String> {
        if !self.accept_loss.contains(&loss) {
            let name = loss.to_possible_value().expect("no variant is hidden");
            return Err(format!("{problem}; {remedy}, or pass --accept-loss {}", name.get_name()));
        }
        self.has_accepted_loss.store(true, Ordering::Relaxed);
        console::log(format_args!("warning: {problem}"));
        Ok(())
    }

    pub(crate) fn has_accepted_loss(&self) -> bool {
        self.has_accepted_loss.load(Ordering::Relaxed)
    }

    pub(crate) fn skips(&self, path: &str) -> bool {
        self.skip.iter().any(|top| contains(top, path))
    }

    /// Applies `--map-acl`. The entries keep their permissions.
    pub(crate) fn map_acl(&self, acl: &SharedAcl) -> SharedAcl {
        if self.map_acl.is_empty() {
            return acl.clone();
        }
        let map = |item: &AclItem| {
            let matches = |from: &str| match from.split_once(':') {
                Some((scheme, id)) => scheme == item.scheme && id == item.id,
                None => from == item.scheme,
            };
            let Some(rule) = self.map_acl.chunks_exact(2).find(|rule| matches(&rule[0])) else {
                return Some(item.clone());
            };
            let (scheme, id) = rule[1].split_once(':')?;
            Some(AclItem { perms: item.perms, scheme: scheme.to_owned(), id: id.to_owned() })
        };
        acl.iter().filter_map(map).collect()
    }
}

/// Returns `true` if `path` is `top` or one of its descendants.
pub(crate) fn contains(top: &str, path: &str) -> bool {
    let rest = path.strip_prefix(top);
    top == "/" || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Parses the path of a subtree.
pub(super) fn subtree(text: &str) -> Result<String, &'static str> {
    let below_root = text.strip_prefix('/').ok_or("must start with '/'")?;
    Ok(format!("/{}", below_root.trim_end_matches('/')))
}

fn skipped_subtree(text: &str) -> Result<String, &'static str> {
    Some(subtree(text)?).filter(|path| path != "/").ok_or("must not be the root")
}

/// The replacement that removes an ACL entry.
const REMOVE: &str = "none";
