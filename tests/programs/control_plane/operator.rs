//! The steps of the operator, as docs/deploying.md and docs/operating.md describe them.

use std::{cell::RefCell, collections::BTreeMap, fs, path::PathBuf};

use rustix::process::Signal;

use crate::{
    Result,
    application::MEMBER_SECRET,
    site::{Site, eventually, require, use_the_api},
};

pub(crate) async fn run(quorate: PathBuf) -> Result {
    let root = tempfile::tempdir()?;
    fs::write(root.path().join("secret"), MEMBER_SECRET)?;
    let users = RefCell::default();
    let mut site = Site {
        quorate,
        root: root.path().to_owned(),
        controllers: BTreeMap::new(),
        processes: BTreeMap::new(),
        users: &users,
    };
    tokio::select! {
        result = operate(&mut site) => result,
        () = use_the_api(&users) => Err("the users have stopped".into()),
    }
}

async fn operate(site: &mut Site<'_>) -> Result {
    add(site, &["c1"])?;
    eventually("the request", async || site.run("init --data c1").await).await?;
    site.restart_clients()?;
    site.settle("start one controller").await?;

    add(site, &["c2", "c3"])?;
    set_voters(site, "grow to three").await?;
    site.restart_clients()?;

    for name in controllers(site) {
        site.kill(name);
        eventually("a takeover", async || require(site.active_controller().await? != name, "none"))
            .await?;
        site.start(name)?;
        site.settle(&format!("kill {name}")).await?;
    }

    let frozen = site.active_controller().await?;
    site.signal(&frozen, Signal::STOP)?;
    site.kill("n2");
    site.settle("freeze the active controller, and kill a node").await?;
    site.signal(&frozen, Signal::CONT)?;
    site.start("n2")?;
    site.settle("thaw it").await?;

    site.wipe("c3")?;
    site.settle("lose a founder").await?;
    site.controllers.remove("c3");
    add(site, &["c4"])?;
    set_voters(site, "replace it at another address").await?;

    add(site, &["c5", "c6"])?;
    set_voters(site, "grow to five").await?;
    site.restart_clients()?;
    site.settle("restart the clients").await?;

    site.controllers.retain(|name, _| !["c1", "c2"].contains(name));
    set_voters(site, "shrink to three").await?;
    site.stop("c1").await?;
    site.stop("c2").await?;
    site.settle("stop the former founders").await?;

    for name in controllers(site) {
        site.stop(name).await?;
        site.controllers.insert(name, free_address());
    }
    controllers(site).into_iter().try_for_each(|name| site.start(name))?;
    site.restart_clients()?;
    site.settle("move all controllers while they are down").await?;
    set_voters(site, "list their new addresses").await?;

    let in_backup = site.users.borrow().sizes.clone();
    site.run("backup backup").await?;
    controllers(site).into_iter().try_for_each(|name| site.wipe(name))?;
    site.run("restore backup --data c4").await?;
    site.users.borrow_mut().sizes = in_backup;
    controllers(site).into_iter().try_for_each(|name| site.start(name))?;
    site.restart_clients()?;
    site.settle("lose all disks, and restore a backup").await
}

fn controllers(site: &Site<'_>) -> Vec<&'static str> {
    site.controllers.keys().copied().collect()
}

fn free_address() -> String {
    let [address] = testkit::ports::addresses();
    address
}

/// Starts new controllers, with empty directories.
fn add(site: &mut Site<'_>, names: &[&'static str]) -> Result {
    site.controllers.extend(names.iter().map(|name| (*name, free_address())));
    names.iter().try_for_each(|name| site.start(name))
}

async fn set_voters(site: &Site<'_>, step: &str) -> Result {
    site.run(&format!("members set-voters {}", site.addresses())).await?;
    site.settle(step).await
}
