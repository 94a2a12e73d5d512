//! The `du` command, which shows what fills the tree.

use std::cmp::Reverse;

use clap::{Args, value_parser};
use quorate::{
    Client, Consistency, Error, Path,
    tree::{List, Stat},
};
use serde_json::json;

use crate::{
    cluster::{Cluster, path},
    failure::Failure,
    format, print, progress,
};

#[derive(Args)]
pub(crate) struct DiskUsage {
    /// Root of the subtree to measure
    #[arg(value_parser = path, default_value = "/")]
    path: Path,
    /// Number of levels to list
    #[arg(long, short, value_name = "N", default_value_t = 2)]
    #[arg(value_parser = value_parser!(u8).range(..=16))]
    depth: u8,
    /// Number of children to list for each znode, largest first
    #[arg(long, value_name = "N", default_value_t = 10)]
    #[arg(value_parser = value_parser!(u16).range(1..))]
    top: u16,
}

/// The size of a subtree.
pub(crate) struct Usage {
    pub(crate) path: Path,
    pub(crate) totals: Totals,
    /// The number of all children, including those that `largest` omits.
    pub(crate) children: u64,
    /// The largest children, largest first. It is empty below the requested depth.
    pub(crate) largest: Vec<Usage>,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Totals {
    pub(crate) znodes: u64,
    /// The size of the paths and values, as in `quorate status`.
    pub(crate) bytes: u64,
    pub(crate) ephemerals: u64,
    /// The znodes whose values and descendants an ACL hides.
    pub(crate) unreadable: u64,
}

impl DiskUsage {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let client = cluster.client()?;
        let measure = || Usage::measure(&client, &self.path, self.depth.into(), self.top.into());
        let usage = progress::report(|| "scanning the tree".to_owned(), measure)?;
        let mut listed = Vec::new();
        usage.flatten(0, &mut listed);
        if cluster.json {
            return listed.into_iter().try_for_each(
                |(depth, Usage { path, totals, children, .. })| {
                    print::say(&print::json(&json!({
                        "path": path.as_str(),
                        "depth": depth,
                        "bytes": totals.bytes,
                        "znodes": totals.znodes,
                        "ephemerals": totals.ephemerals,
                        "unreadable": totals.unreadable,
                        "children": children,
                    })))
                },
            );
        }
        let row = |(depth, Usage { path, totals, children, .. }): (usize, &Usage)| {
            // The path is escaped, and is cut after 200 characters to keep the table readable.
            let path = format!("{}{}", "  ".repeat(depth), format::text(path.as_str(), 200));
            vec![format::bytes(totals.bytes), totals.znodes.to_string(), children.to_string(), path]
        };
        let rows: Vec<_> = listed.into_iter().map(row).collect();
        print::table(&["SIZE", "ZNODES", "CHILDREN", "PATH"], &rows)?;
        print::warn_of_unreadable(usage.totals.unreadable);
        Ok(())
    }
}

impl Usage {
    /// Scans a subtree. It keeps the `top` largest children of each znode, for `depth` levels.
    pub(crate) fn measure(
        client: &Client,
        root: &Path,
        depth: usize,
        top: usize,
    ) -> Result<Self, Error> {
        let (_, stat) = client.get(root, Consistency::Linearizable).wait()?;
        // `open` is the stack of the subtrees whose totals are incomplete. A scan is depth first,
        // so those are the current znode and its ancestors. `close` adds the innermost to its
        // parent.
        let mut open = vec![Self::of(root.clone(), Some(stat))];
        let close = |open: &mut Vec<Self>| {
            let mut child = open.pop().expect("only descendants are closed");
            child.trim(top);
            // After the pop, the number of open subtrees is the child's depth below the root.
            let is_listed = open.len() <= depth;
            open.last_mut().expect("the root stays open").add(child, is_listed, top);
        };
        let list = List::of(root.clone()).recursive().with_stat();
        for child in client.scan(list, Consistency::Linearizable).wait()?.blocking() {
            let child = child?;
            // In a recursive scan, the name is the path relative to the root.
            let level = child.name.split('/').count();
            while open.len() > level {
                close(&mut open);
            }
            open.push(Self::of(child.path(root)?, child.stat));
        }
        while open.len() > 1 {
            close(&mut open);
        }
        let mut usage = open.pop().expect("the root stays open");
        usage.trim(top);
        Ok(usage)
    }

    /// Returns the usage of one znode without its descendants. It has no `stat` if an ACL hides it.
    fn of(path: Path, stat: Option<Stat>) -> Self {
        let totals = Totals {
            znodes: 1,
            bytes: path.as_str().len() as u64 + stat.map_or(0, |stat| stat.data_length),
            ephemerals: stat.is_some_and(|stat| stat.owner.is_some()).into(),
            unreadable: stat.is_none().into(),
        };
        Self { path, totals, children: stat.map_or(0, |stat| stat.children), largest: Vec::new() }
    }

    /// Adds the totals of a complete `child`, and keeps it as a candidate for the list if
    /// `is_listed`.
    fn add(&mut self, child: Self, is_listed: bool, top: usize) {
        self.totals.znodes += child.totals.znodes;
        self.totals.bytes += child.totals.bytes;
        self.totals.ephemerals += child.totals.ephemerals;
        self.totals.unreadable += child.totals.unreadable;
        if is_listed {
            self.largest.push(child);
        }
        // This bounds the memory for a znode with many children, without a sort for each child.
        if self.largest.len() > 2 * top {
            self.trim(top);
        }
    }

    fn trim(&mut self, top: usize) {
        self.largest.sort_by_key(|child| Reverse(child.totals.bytes));
        self.largest.truncate(top);
    }

    /// Appends this subtree and its listed descendants with their depths, parents first.
    fn flatten<'a>(&'a self, depth: usize, listed: &mut Vec<(usize, &'a Self)>) {
        listed.push((depth, self));
        for child in &self.largest {
            child.flatten(depth + 1, listed);
        }
    }
}
