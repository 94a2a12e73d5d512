//! The user's decisions about data that cannot be imported as it is.
//!
//! A *rule* is one `--skip` or `--map-acl`. The values of the latter are stored flat, so rule `n`
//! has its FROM at `2 * n` and its TO at `2 * n + 1`.

use std::{
    collections::BTreeSet,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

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
    // With this flag, the import assumes that the tree was empty before the first transaction in
    // the logs.
    /// Read logs that have no snapshot, as ZooKeeper 3.4 may leave them [zoo.cfg:
    /// snapshot.trust.empty]
    #[arg(long)]
    pub(crate) trust_empty_snapshot: bool,
    #[arg(skip)]
    has_accepted_loss: AtomicBool,
    #[arg(skip)]
    used: Mutex<UsedRules>,
}

/// The positions of the rules that have matched something.
#[derive(Default)]
struct UsedRules {
    skip: BTreeSet<usize>,
    map_acl: BTreeSet<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Loss {
    /// Znodes that cannot be copied, with their descendants
    Znodes,
    // No request can set these counters, so an import with `--to` raises each by repeated writes.
    // That is impossible if it takes more than `--counters-max`, or if the copy's version is
    // already higher. An import into a new store sets them directly.
    /// Versions and sequence numbers that cannot be reached in a running cluster
    Counters,
    /// Transactions that are missing or damaged, and a tree that differs from ZooKeeper's digest
    Transactions,
}

impl Policy {
    /// Checks the TO of each `--map-acl`, which clap cannot tell from a FROM.
    pub(crate) fn check(&self) -> Result<(), String> {
        for to in self.map_acl.iter().skip(1).step_by(2).filter(|to| *to != REMOVE) {
            match to.split_once(':') {
                None => return Err(format!("--map-acl: `{to}` must be SCHEME:ID or `{REMOVE}`")),
                // The message omits the id, which may contain a password.
                Some(("digest", id)) if !is_digest_id(id) => return Err(NOT_A_HASH.to_owned()),
                Some(_) => {}
            }
        }
        Ok(())
    }

    /// Warns of each `--skip` and `--map-acl` that has had no effect.
    pub(crate) fn warn_of_unused_rules(&self) {
        let used = self.used();
        for path in &self.skip {
            // A rule also counts as used if one for an ancestor has matched, because nothing is
            // read below a skipped znode.
            if !used.skip.iter().any(|rule| contains(&self.skip[*rule], path)) {
                console::log(format_args!("warning: --skip {path} matches no znode"));
            }
        }
        for (rule, from) in self.map_acl.iter().step_by(2).enumerate() {
            if !used.map_acl.contains(&rule) {
                console::log(format_args!("warning: --map-acl {from} matches no ACL entry"));
            }
        }
    }

    fn used(&self) -> MutexGuard<'_, UsedRules> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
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
        let Some(rule) = self.skip.iter().position(|top| contains(top, path)) else { return false };
        self.used().skip.insert(rule);
        true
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
            let Some(rule) = self.map_acl.iter().step_by(2).position(|from| matches(from)) else {
                return Some(item.clone());
            };
            self.used().map_acl.insert(rule);
            // After `check`, only `REMOVE` lacks a colon. The `?` then drops the entry.
            let (scheme, id) = self.map_acl[2 * rule + 1].split_once(':')?;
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

/// Returns `true` if `id` is a user name and a SHA-1 hash in Base64.
pub(crate) fn is_digest_id(id: &str) -> bool {
    let digits = id.split_once(':').and_then(|(_, hash)| hash.strip_suffix('='));
    let is_digit = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/');
    // The 20 bytes of a SHA-1 take 27 digits and one `=`.
    digits.is_some_and(|digits| digits.len() == 27 && digits.bytes().all(is_digit))
}

const NOT_A_HASH: &str = "--map-acl: a digest id must be USER:HASH, where HASH is the output of \
    `printf %s USER:PASSWORD | openssl sha1 -binary | base64`";
/// The replacement that removes an ACL entry.
const REMOVE: &str = "none";
