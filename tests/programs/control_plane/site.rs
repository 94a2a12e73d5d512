//! The processes of the control plane, its users, and the check of its records.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    env, fs, mem,
    path::PathBuf,
    process::{Child, Command},
    time::{Duration, Instant},
};

use quorate::{Service, service::Transaction};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

use crate::{
    Result,
    application::{Volume, connect, ensure_volume},
};

pub(crate) struct Site<'a> {
    pub(crate) quorate: PathBuf,
    pub(crate) root: PathBuf,
    /// The address of each controller that should vote.
    pub(crate) controllers: BTreeMap<&'static str, String>,
    pub(crate) processes: BTreeMap<&'static str, Process>,
    pub(crate) users: &'a RefCell<Users>,
}

pub(crate) struct Process(Child);

/// What the API has acknowledged, and how long it has had to wait.
#[derive(Default)]
pub(crate) struct Users {
    service: Option<Service>,
    pub(crate) sizes: BTreeMap<String, i64>,
    writes: u64,
    longest_wait: Duration,
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Site<'_> {
    pub(crate) fn addresses(&self) -> String {
        Vec::from_iter(self.controllers.values().cloned()).join(",")
    }

    pub(crate) fn api(&self) -> Service {
        self.users.borrow().service.clone().expect("it is connected")
    }

    pub(crate) fn start(&mut self, name: &'static str) -> Result {
        let address = self.controllers.get(name);
        let child = Command::new(env::current_exe()?)
            .arg(if address.is_some() { "controller" } else { "node" })
            .env("NAME", name)
            .env("DATA", self.root.join(name))
            .env("LISTEN", address.map_or("", String::as_str))
            .env("FOUNDERS", self.addresses())
            .spawn()?;
        self.processes.insert(name, Process(child));
        Ok(())
    }

    pub(crate) fn kill(&mut self, name: &str) {
        self.processes.remove(name);
    }

    pub(crate) fn signal(&self, name: &str, signal: Signal) -> Result {
        Ok(kill_process(Pid::from_child(&self.processes[name].0), signal)?)
    }

    pub(crate) async fn stop(&mut self, name: &str) -> Result {
        self.signal(name, Signal::TERM)?;
        let mut process = self.processes.remove(name).ok_or("it does not run")?;
        let exit = eventually("an exit", async || Ok(process.0.try_wait()?.ok_or("it runs")?));
        require(exit.await?.success(), &format!("{name} has failed"))
    }

    /// Gives the storage nodes and the users the present addresses.
    pub(crate) fn restart_clients(&mut self) -> Result {
        for node in ["n1", "n2", "n3"] {
            self.kill(node);
            self.start(node)?;
        }
        self.users.borrow_mut().service = Some(Service::new(connect(&self.addresses())?));
        Ok(())
    }

    pub(crate) async fn run(&self, arguments: &str) -> Result {
        let mut command = Command::new(&self.quorate);
        command.env("QUORATE_CONNECT", self.addresses()).env("QUORATE_SECRET_FILE", "secret");
        command.current_dir(&self.root).args(arguments.split(' '));
        let output = tokio::task::spawn_blocking(move || command.output()).await??;
        require(output.status.success(), &String::from_utf8_lossy(&output.stderr))
    }

    pub(crate) fn wipe(&mut self, name: &str) -> Result {
        self.kill(name);
        Ok(fs::remove_dir_all(self.root.join(name))?)
    }

    pub(crate) async fn active_controller(&self) -> Result<String> {
        let leader = self.api().follow_leader("/blocks/controller").await?.latest();
        Ok(String::from_utf8(leader.ok_or("no controller is active")?.to_vec())?)
    }

    /// Waits until the voters are the controllers, and every volume is served by a running node.
    /// Prints the longest wait of a write since the last call.
    pub(crate) async fn settle(&self, step: &str) -> Result {
        let writes = self.users.borrow().writes;
        eventually(step, async || {
            let status = self.api().client().status().await?;
            let voters = status.members.values().filter(|member| member.voter).count();
            require(voters == self.controllers.len(), &format!("there are {voters} voters"))?;
            let active = self.active_controller().await?;
            require(self.processes.contains_key(&*active), "the active controller is dead")?;
            require(self.users.borrow().writes > writes + 1, "no write succeeds")?;
            let acknowledged = self.users.borrow().sizes.clone();
            self.api().transact(async |tx| self.audit(&tx, &acknowledged).await).await
        })
        .await?;
        let wait = mem::take(&mut self.users.borrow_mut().longest_wait);
        println!("{step:<50} the slowest write took {wait:.2?}");
        Ok(())
    }

    /// Panics if the records are inconsistent. Fails if work is outstanding.
    async fn audit(&self, tx: &Transaction, acknowledged: &BTreeMap<String, i64>) -> Result {
        let volumes = tx.list_json::<Volume>("/blocks/volumes").await?;
        for (node, used) in tx.list_json::<i64>("/blocks/usage").await? {
            let own = volumes.iter().filter(|(_, volume)| volume.node.as_ref() == Some(&node));
            assert_eq!(used, own.clone().map(|(_, volume)| volume.size).sum::<i64>());
            let index = tx.list_json::<u64>(format!("/blocks/by-node/{node}")).await?;
            assert_eq!(index, own.map(|(name, it)| (name.clone(), it.generation)).collect());
        }
        let served = tx.list_json::<u64>("/blocks/served").await?;
        for (name, size) in acknowledged {
            let volume = volumes.get(name).filter(|it| it.size >= *size).expect("no lost write");
            let runs = volume.node.as_deref().is_some_and(|node| self.processes.contains_key(node));
            require(
                runs && served.get(name) == Some(&volume.generation),
                "a volume is not served",
            )?;
        }
        Ok(())
    }
}

/// Creates and grows volumes, as the users of the block store would.
pub(crate) async fn use_the_api(users: &RefCell<Users>) {
    for size in 1.. {
        sleep(PAUSE).await;
        let (name, started) = (format!("v{}", size % 30), Instant::now());
        loop {
            let service = users.borrow().service.clone();
            match service {
                Some(service) if ensure_volume(&service, &name, size).await.is_ok() => break,
                _ => sleep(PAUSE).await,
            }
        }
        let mut users = users.borrow_mut();
        users.sizes.insert(name, size);
        users.writes += 1;
        users.longest_wait = users.longest_wait.max(started.elapsed());
    }
}

pub(crate) async fn eventually<T>(
    what: &str,
    mut attempt: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let started = Instant::now();
    loop {
        match attempt().await {
            Err(error) if started.elapsed() > Duration::from_secs(60) => {
                return Err(format!("{what}: {error}").into());
            }
            Err(_) => sleep(Duration::from_millis(100)).await,
            result => return result,
        }
    }
}

pub(crate) fn require(condition: bool, complaint: &str) -> Result {
    if condition { Ok(()) } else { Err(complaint.into()) }
}

const PAUSE: Duration = Duration::from_millis(40);
