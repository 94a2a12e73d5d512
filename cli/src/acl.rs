//! The `acl` command, which shows and sets ACLs.

use std::path::Path as FilePath;

use clap::Args;
use quorate::{
    Client, Consistency, Error, Path,
    error::RequestError,
    internal::{
        operating::is_reserved,
        zookeeper::{AclEntry, Id, StoreBuilder},
    },
    tree::{
        Acl, Check, DigestId, Grant, Guard, Lifetime, List, Op, OpError, Outcome, Principal,
        Rights, Txn,
    },
};
use serde_json::json;

use crate::{
    cluster::{Cluster, path, read_password},
    failure::Failure,
    format,
    pipeline::send_all,
    print, progress,
};

#[derive(Args)]
pub(crate) struct AclCommand {
    /// Path of the znode. Setting an ACL creates a missing one
    #[arg(value_parser = path)]
    path: Path,
    /// The entries of the new ACL: world:anyone:RIGHTS, password:USER:FILE:RIGHTS,
    /// digest:USER:HASH:RIGHTS, ip:NETWORK:RIGHTS or x509:SUBJECT:RIGHTS. RIGHTS has letters for
    /// read, write, create, delete and admin: rwcda [default: print the ACL]
    #[arg(value_name = "ENTRY")]
    entries: Vec<String>,
    /// Also replace the ACLs of all descendants, which otherwise keep theirs
    #[arg(long, short, requires = "entries")]
    recursive: bool,
}

impl AclCommand {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        if self.entries.is_empty() {
            return self.show(cluster);
        }
        let grants: Result<Vec<Grant>, Failure> =
            self.entries.iter().map(|entry| parse(entry)).collect();
        let acl = Acl::new(grants?).map_err(Failure::usage)?;
        let client = cluster.client()?;
        let has_children = self.set_own_until_unchanged(&client, &acl)?;
        // The count includes the znode itself.
        let mut count = 1;
        if self.recursive && has_children {
            let describe = || "setting the ACLs of the descendants".to_owned();
            count += progress::report(describe, || set_below(&client, &self.path, &acl))
                .map_err(|failure| failure.reworded(|why| self.describe_partial_change(why)))?;
        }
        let result = json!({ "path": self.path.as_str(), "znodes": count });
        let text = format!("set the ACL of {}", format::count(count, "znode"));
        print::result(cluster.json, &result, &text)
    }

    fn show(&self, cluster: &Cluster) -> Result<(), Failure> {
        let (acl, _) = cluster.client()?.get_acl(&self.path, Consistency::Linearizable).wait()?;
        for Grant { principal, rights } in acl.grants() {
            let principal = describe(principal);
            let line = if cluster.json {
                print::json(&json!({ "principal": principal, "rights": rights.to_string() }))
            } else {
                print::line(&format!("{principal}:{rights}"))
            };
            print::say(&line)?;
        }
        Ok(())
    }

    /// Repeats [`set_own`](Self::set_own) while other clients write the znode at the same time.
    fn set_own_until_unchanged(&self, client: &Client, acl: &Acl) -> Result<bool, Failure> {
        for _ in 0..TRIES_MAX {
            if let Some(has_children) = self.set_own(client, acl)? {
                return Ok(has_children);
            }
        }
        Err(Failure::failed(format!(
            "{} was changed during each of {TRIES_MAX} tries, so its ACL was not set; try again",
            self.path
        )))
    }

    /// Sets the ACL of the znode itself. The same transaction creates the znode if it is missing,
    /// and makes a container without data persistent. Returns whether the znode may have children,
    /// or `None` if it has changed since it was read.
    fn set_own(&self, client: &Client, acl: &Acl) -> Result<Option<bool>, Failure> {
        let path = &self.path;
        // `get_acl` is the only read that the `ADMIN` permission allows. The caller may lack
        // `READ`.
        let stat = match client.get_acl(path, Consistency::Linearizable).wait() {
            Ok((_, stat)) => Some(stat),
            Err(error) if matches!(error.op(), Some(OpError::NoNode { .. })) => None,
            Err(error) => return Err(error.into()),
        };
        // A put creates a missing znode, and makes a container persistent. Its guard keeps it from
        // erasing data that another client has written since the read.
        let put_guard = match stat {
            None => Some(Check::Exists(false)),
            // A ZooKeeper client's container would be deleted with its ACL once it is unused. One
            // with data stays, because the put would erase the data.
            Some(stat) if stat.lifetime == Lifetime::Container && stat.data_length == 0 => {
                Some(Check::Version(stat.version))
            }
            Some(_) => None,
        };

        let mut ops = Vec::new();
        if put_guard.is_some() {
            ops.push(Op::Put { path: path.clone(), data: "".into() });
        }
        ops.push(Op::SetAcl { path: path.clone(), acl: acl.clone(), version: None });
        // This check needs the permission to read under the new ACL, so it fails the transaction of
        // a client that would lock itself out. That client could neither list the descendants nor
        // undo the change.
        if self.recursive && stat.is_some_and(|stat| stat.children > 0) {
            ops.push(Op::Check(Guard { path: path.clone(), check: Check::Exists(true) }));
        }
        let mut txn = Txn::all(ops);
        if let Some(check) = put_guard {
            txn = txn.guard(Guard { path: path.clone(), check });
        }
        let written = match client.txn(txn).wait() {
            // The path of a lock is created by its first holder, and deleted after its last use.
            Err(error) if has_changed(&error) => return Ok(None),
            written => written.map_err(|error| self.explain_refusal(error))?,
        };

        // Without the results, assume that there are children. At worst, that costs one listing.
        let Outcome::Txn { results, .. } = written.outcome else { return Ok(Some(true)) };
        let may_expire = |outcome: &Outcome| {
            matches!(outcome, Outcome::AclSet { stat }
                if stat.lifetime != Lifetime::Unlimited || stat.owner.is_some())
        };
        if results.iter().any(may_expire) {
            print::note("warning: the znode is not persistent, and its ACL ends with it");
        }
        Ok(Some(results.iter().any(has_children)))
    }

    /// Converts the error of the transaction in [`set_own`](Self::set_own).
    fn explain_refusal(&self, error: Error) -> Failure {
        let Some(OpError::InTxn { cause, .. }) = error.op() else { return error.into() };
        if matches!(**cause, OpError::NoAuth { right: Rights::READ, .. }) {
            return Failure::failed(format!(
                "permission denied: the new ACL would keep this client from listing the \
                 descendants of {}, so nothing was changed; authenticate with --user as a \
                 superuser, or as a user to whom the new ACL grants 'r'",
                self.path
            ));
        }
        // The user has not asked for a transaction, so the error omits the index of the operation.
        Error::Request(RequestError::Op((**cause).clone())).into()
    }

    fn describe_partial_change(&self, why: &str) -> String {
        format!(
            "{why}; {} has the new ACL, but some of its descendants may still have their old \
             ones: repeat the command, as a superuser if a permission was missing",
            self.path
        )
    }
}

/// Sets the ACLs of the descendants of `root`, which already has `acl`. Returns their number.
///
/// A znode is listed only after it has the ACL, so a child that is created meanwhile is either
/// listed or inherits it.
fn set_below(client: &Client, root: &Path, acl: &Acl) -> Result<usize, Failure> {
    let mut count = 0;
    let mut pages = vec![List::of(root.clone())];
    let mut children: Vec<Path> = Vec::new();
    while !(pages.is_empty() && children.is_empty()) {
        // The children of several small parents share a round of writes.
        if children.len() < WRITES_IN_FLIGHT {
            let next = pages.split_off(pages.len().saturating_sub(LISTS_IN_FLIGHT));
            let listed =
                send_all(&next, |list| client.list(list.clone(), Consistency::Linearizable));
            for (page, mut list) in listed.into_iter().zip(next) {
                let Some(page) = unless_deleted(page)? else { continue };
                for child in &page.children {
                    children.push(child.path(&list.path).map_err(Failure::failed)?);
                }
                list.after = page.resume;
                pages.extend(list.after.is_some().then_some(list));
            }
        }

        let mut next = children.split_off(children.len().saturating_sub(WRITES_IN_FLIGHT));
        // Only members may change a reserved znode, which describes the cluster itself.
        next.retain(|path| !is_reserved(path));
        let writes = send_all(&next, |path| client.set_acl(path, acl.clone(), None));
        for (write, path) in writes.into_iter().zip(next) {
            let Some(written) = unless_deleted(write)? else { continue };
            count += 1;
            if has_children(&written.outcome) {
                pages.push(List::of(path));
            }
        }
    }
    Ok(count)
}

/// Returns `None` for a znode that was deleted after its listing, as a lock's is on release.
fn unless_deleted<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if matches!(error.op(), Some(OpError::NoNode { .. })) => Ok(None),
        result => result.map(Some),
    }
}

/// Returns whether `outcome` is that of setting the ACL of a znode with children.
fn has_children(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::AclSet { stat } if stat.children > 0)
}

/// Returns the `SCHEME:ID` of an entry.
pub(crate) fn describe(principal: &Principal) -> String {
    match principal {
        Principal::World => "world:anyone".to_owned(),
        Principal::Digest(id) => format!("digest:{}:{}", id.user(), id.hash()),
        Principal::Ip { addr, bits } => format!("ip:{addr}/{bits}"),
        Principal::X509(subject) => format!("x509:{}", subject.as_str()),
        other => format!("{other:?}"),
    }
}

/// Parses `SCHEME:ID:RIGHTS`. No error quotes the id, which may be a password by mistake.
pub(crate) fn parse(entry: &str) -> Result<Grant, Failure> {
    let invalid = |why: &str| Failure::usage(format!("invalid ACL entry: {why}"));
    let form = "it must have the form SCHEME:ID:RIGHTS, such as world:anyone:r";
    let (scheme, rest) = entry.split_once(':').ok_or_else(|| invalid(form))?;
    let (id, letters) = rest.rsplit_once(':').ok_or_else(|| invalid(form))?;
    let mut bits = 0u8;
    for letter in letters.chars() {
        // The letters are in the order of ZooKeeper's permission bits, lowest first.
        let position = "rwcda".find(letter);
        bits |= 1 << position.ok_or_else(|| invalid("its rights must be letters from rwcda"))?;
    }
    let rights = Rights::from_bits(bits).expect("each letter stands for a permission");
    let principal = match scheme {
        "password" => {
            let form = "it must have the form password:USER:FILE:RIGHTS";
            let (user, file) = id.split_once(':').ok_or_else(|| invalid(form))?;
            let password = read_password(FilePath::new(file))?;
            // An empty file, as from a template that lacks its secret, would let anybody log in as
            // this user.
            if password.is_empty() {
                return Err(invalid("the password in FILE must not be empty"));
            }
            Principal::Digest(DigestId::of_password(user, &password).map_err(Failure::usage)?)
        }
        // A masked hash (the `x` that a client without `ADMIN` reads), or a password in place of
        // its hash, would lock the user out.
        "digest" if !crate::import::is_digest_id(id) => {
            return Err(invalid(
                "HASH must be the SHA-1 of USER:PASSWORD in Base64; \
                 password:USER:FILE:RIGHTS computes it",
            ));
        }
        _ => {
            // The other schemes have ZooKeeper's syntax, which the import already parses.
            let entry = AclEntry { perms: bits.into(), id: Id { scheme, id } };
            let acl = StoreBuilder::convert_acl(&[entry]).map_err(Failure::usage)?;
            acl.grants()[0].principal.clone()
        }
    };
    Ok(Grant { principal, rights })
}

/// The number of writes that a recursive change sends before it waits for their results.
const WRITES_IN_FLIGHT: usize = 1_024;
/// The same number for its listings, each of which returns up to a page of names.
const LISTS_IN_FLIGHT: usize = 64;

/// Returns whether a transaction has failed because its znode was created, written or deleted since
/// it was read.
fn has_changed(error: &Error) -> bool {
    match error.op() {
        Some(OpError::GuardFailed { .. }) => true,
        Some(OpError::InTxn { cause, .. }) => matches!(**cause, OpError::NoNode { .. }),
        _ => false,
    }
}

/// The most tries to set the ACL of one znode. On the path of a lock in constant use, about three
/// in four fail, so all fail less than once in a billion times.
const TRIES_MAX: u32 = 100;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_parsed_and_an_error_does_not_quote_a_password() {
        let grant = parse("ip:fe80::/64:rc").unwrap();
        let principal = Principal::Ip { addr: "fe80::".parse().unwrap(), bits: 64 };
        assert_eq!(grant, Grant { principal, rights: Rights::READ | Rights::CREATE });
        // The hash is the SHA-1 of `ann:pw` in Base64.
        let hashed = parse("digest:ann:RYbu6l5aZwqon8VWmkcGvezdzfc=:rwcda").unwrap();
        assert_eq!(
            hashed.principal,
            Principal::Digest(DigestId::of_password("ann", "pw").unwrap())
        );
        // All of these are invalid. `hunter2` is a password in the place of a hash.
        for entry in [
            "",
            "world:anyone",
            "world:ann:r",
            "digest:ann:hunter2",
            "digest:ann:hunter2:r",
            "password:ann:r",
        ] {
            let error = parse(entry).unwrap_err().to_string();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }
}
