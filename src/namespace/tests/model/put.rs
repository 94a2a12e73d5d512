//! `Put` and `DeleteIfPresent`, expressed through the model's create, set and delete.

use bytes::Bytes;

use super::{Change, Model, before};
use crate::{
    op::{CreateMode, Identities, Lifetime, LimitName, Op, OpError, Outcome, Rights},
    path::Path,
};

impl Model {
    pub(super) fn put(
        &mut self,
        path: &Path,
        data: &Bytes,
        who: &Identities,
        done: &mut Vec<Change>,
    ) -> Result<Outcome, OpError> {
        if self.nodes.contains_key(path.as_str()) {
            return self.overwrite(path, data, who, done);
        }
        let mut missing = vec![path.as_str()];
        while !self.nodes.contains_key(before(missing[0])) {
            missing.insert(0, before(missing[0]));
        }
        let base = before(missing[0]);
        let count = missing.len() as u64;
        if count - 1 > self.nodes_left {
            let max = self.parameters.subtree_nodes_max;
            return Err(OpError::Limit { limit: LimitName::SubtreeNodes, value: max + 1, max });
        }
        let value = self.nodes.len() as u64 + count;
        let max = self.parameters.nodes_max;
        if value > max {
            return Err(OpError::Limit { limit: LimitName::Nodes, value, max });
        }
        self.right(base, who, Rights::CREATE)?;
        if self.nodes[base].stat.owner.is_some() {
            return Err(OpError::NoChildrenForEphemerals { path: base.parse().unwrap() });
        }
        self.quotas(base, (count, data.len() as u64), who)?;
        self.nodes_left -= count - 1;
        let mut outcome = None;
        for text in missing {
            let create = Op::Create {
                path: text.parse::<Path>().unwrap().into(),
                data: if text == path.as_str() { data.clone() } else { Bytes::new() },
                mode: CreateMode::Persistent,
                acl: None,
            };
            let created = self.step(&create.into(), None, who, done);
            outcome = Some(created.expect("a put must not fail after its first change"));
        }
        Ok(outcome.unwrap())
    }

    fn overwrite(
        &mut self,
        path: &Path,
        data: &Bytes,
        who: &Identities,
        done: &mut Vec<Change>,
    ) -> Result<Outcome, OpError> {
        let set = Op::Set { path: path.clone(), data: data.clone(), version: None };
        self.step(&set.into(), None, who, done)?;
        let stat = &mut self.nodes.get_mut(path.as_str()).unwrap().stat;
        if stat.lifetime == Lifetime::Container {
            stat.lifetime = Lifetime::Unlimited;
        }
        done.last_mut().unwrap().after = self.image(path.as_str());
        Ok(Outcome::Set { stat: self.stat(path.as_str()).unwrap() })
    }

    pub(super) fn delete_if_present(
        &mut self,
        path: &Path,
        who: &Identities,
        done: &mut Vec<Change>,
    ) -> Result<Outcome, OpError> {
        if self.nodes.contains_key(path.as_str()) {
            let delete = Op::Delete { path: path.clone(), version: None };
            return self.step(&delete.into(), None, who, done);
        }
        self.right(before(path.as_str()), who, Rights::DELETE)?;
        Ok(Outcome::Absent)
    }
}
