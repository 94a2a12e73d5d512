//! The choice and the creation of a drain's markers (docs/design/operating.md, "The authority for a
//! drain").
//!
//! Each job gets the widest scope that its instances obey and in which the caller may create a
//! znode, so that the drain also covers jobs that start later. Only the cluster knows what the
//! caller may do, so a scope that it refuses is excluded, and the choice is made again.
//!
//! A marker in the job's own path is the last choice. It would not cover jobs that start later, and
//! Curator would list it among the participants of an election. On a cluster with ACLs, a superuser
//! usually gets one marker in the root, and a tenant one at the top of its subtree.

use std::collections::BTreeSet;

use quorate::{
    Bytes, Client, Error, Path,
    internal::operating::{DrainScope, drain_markers},
    tree::{Acl, CreateMode, Grant, Op, OpError, Principal, Rights, Txn},
};

use super::is_within;
use crate::{
    failure::Failure,
    survey::{Acls, Survey},
};

/// The path of a job to drain.
pub(super) enum Target<'a> {
    /// The instance contends for it.
    Current(&'a Path),
    /// The instance may contend for it later. It is left out if the caller may not drain it.
    Possible(&'a Path),
}

/// The search for the scopes in which to create the markers for the instance `name`.
pub(super) struct Placement<'a> {
    client: &'a Client,
    name: &'a str,
    /// The subtree to which the drain is limited.
    root: &'a Path,
    /// A cache of ACLs, from which it follows whether the instances of a job obey a scope.
    acls: Acls<'a>,
    /// The scopes that already have a marker for the name.
    marked: BTreeSet<DrainScope>,
    /// The scopes in which no marker can be created.
    refused: BTreeSet<DrainScope>,
    /// The cause of the latest refusal, for the error if no scope remains.
    last_refusal: Option<OpError>,
}

impl<'a> Placement<'a> {
    /// Starts with the existing markers in `survey`, which is a reading of all jobs below `root`.
    pub(super) fn new(client: &'a Client, name: &'a str, root: &'a Path, survey: &Survey) -> Self {
        let markers = survey.markers.iter().filter(|marker| marker.name == name);
        Self {
            client,
            name,
            root,
            acls: Acls::new(client),
            marked: markers.map(|marker| marker.scope.clone()).collect(),
            refused: BTreeSet::new(),
            last_refusal: None,
        }
    }

    /// Creates the missing markers for `targets` in one transaction, and returns all their markers.
    pub(super) fn create(mut self, targets: &[Target<'_>]) -> Result<Vec<Path>, Failure> {
        // Each repetition adds a scope to `marked` or to `refused`, so there are finitely many.
        loop {
            let scopes = self.choose(targets)?;
            let missing: Vec<&DrainScope> = scopes.difference(&self.marked).collect();
            let Some((index, cause)) = self.try_create(&missing)? else {
                return scopes.iter().map(|scope| self.marker(scope)).collect();
            };
            let scope = missing[index].clone();
            debug_assert!(!self.refused.contains(&scope), "a refused scope is not chosen again");
            // A marker that exists already serves as well as a new one.
            if matches!(cause, OpError::NodeExists { .. }) {
                self.marked.insert(scope);
            } else {
                self.refused.insert(scope);
                self.last_refusal = Some(cause);
            }
        }
    }

    /// Returns the scopes that cover `targets`, among those that have not been refused.
    fn choose(&mut self, targets: &[Target<'_>]) -> Result<BTreeSet<DrainScope>, Failure> {
        let mut scopes = BTreeSet::new();
        for target in targets {
            match *target {
                Target::Current(job) => {
                    let scope = self.widest_scope(job)?;
                    scopes.insert(scope.ok_or_else(|| self.denial(job))?);
                }
                Target::Possible(job) => scopes.extend(self.widest_scope(job)?),
            }
        }
        if scopes.is_empty() {
            return Err(self.denial(self.root));
        }
        Ok(scopes)
    }

    /// Returns the widest scope within `root` that the instances of `job` obey, and that has not
    /// been refused. `DrainScope::all_for` lists the scopes that cover a job, widest first.
    fn widest_scope(&mut self, job: &Path) -> Result<Option<DrainScope>, Error> {
        for scope in DrainScope::all_for(job) {
            let is_candidate = is_within(&scope, self.root) && !self.refused.contains(&scope);
            if is_candidate && self.acls.is_obeyed(&scope, job)? {
                return Ok(Some(scope));
            }
        }
        Ok(None)
    }

    /// Creates a marker in all `scopes` or in none. Returns the index of the scope that has
    /// prevented that, with the cause.
    fn try_create(&self, scopes: &[&DrainScope]) -> Result<Option<(usize, OpError)>, Failure> {
        if scopes.is_empty() {
            return Ok(None);
        }
        if let Some(index) = scopes.iter().position(|scope| **scope == DrainScope::Open) {
            if let Some(cause) = self.create_open_parents()? {
                return Ok(Some((index, cause)));
            }
        }
        // Every instance must be able to read a marker. The right to delete the marker comes from
        // the ACL of its parent, so none is granted here.
        let everyone = Grant { principal: Principal::World, rights: Rights::READ };
        let acl = Acl::new([everyone]).expect("one entry is a valid ACL");
        let mut ops = Vec::new();
        for scope in scopes {
            ops.push(Op::Create {
                path: self.marker(scope)?.into(),
                data: Bytes::new(),
                mode: CreateMode::Persistent,
                acl: Some(acl.clone()),
            });
        }
        let Err(error) = self.client.txn(Txn::all(ops)).wait() else { return Ok(None) };
        if let Some(OpError::InTxn { index, cause }) = error.op() {
            let is_about_scope = matches!(
                **cause,
                OpError::NoAuth { .. } | OpError::NoNode { .. } | OpError::NodeExists { .. }
            );
            // The index comes from the member, and the caller uses it in a slice.
            if is_about_scope && *index < scopes.len() as u64 {
                return Ok(Some((*index as usize, (**cause).clone())));
            }
        }
        Err(error.into())
    }

    /// Creates `/quorate/drained` if it is missing. Returns the cause if an ACL refuses that.
    fn create_open_parents(&self) -> Result<Option<OpError>, Error> {
        let directory = drain_markers();
        for path in directory.parent().into_iter().chain([directory]) {
            // A creation is refused without the permission, even if the znode exists. It is
            // therefore tried only if the znode is known to be missing, and not after a failed
            // read.
            if self.client.exists(&path, quorate::Consistency::Linearizable).wait() != Ok(None) {
                continue;
            }
            if let Err(error) = self.client.create(&path, "", CreateMode::Persistent).wait() {
                match error.op() {
                    Some(OpError::NodeExists { .. }) => {}
                    Some(cause @ OpError::NoAuth { .. }) => return Ok(Some(cause.clone())),
                    _ => return Err(error),
                }
            }
        }
        Ok(None)
    }

    fn marker(&self, scope: &DrainScope) -> Result<Path, Failure> {
        scope.marker(self.name).map_err(Failure::failed)
    }

    /// Returns the error for a job that no scope can cover.
    fn denial(&self, job: &Path) -> Failure {
        let cause = match &self.last_refusal {
            Some(cause) => cause.to_string(),
            None => {
                // Without a refusal, `is_obeyed` has ruled out every scope: the caller may not read
                // an ACL, or the job's instances may not read that of the scope.
                "permission denied: its ACL is hidden, or keeps its instances from reading".into()
            }
        };
        Failure::failed(format!(
            "cannot drain {job}, so nothing was drained: {cause}. To drain only some jobs, add \
             their path to the command"
        ))
    }
}
