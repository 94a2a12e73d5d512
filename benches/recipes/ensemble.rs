//! Three ZooKeeper servers, and Java programs that use them through Curator.

use std::{
    fs::{self, File},
    path::Path,
    process::{Child, Command, Stdio},
};

use crate::Outcome;

/// The servers, which are killed when this is dropped.
pub(crate) struct Ensemble {
    class_path: String,
    addresses: Vec<String>,
    _servers: Vec<Server>,
}

struct Server(Child);

impl Ensemble {
    /// Starts the servers on nine `ports`. Returns `None` if a package is missing.
    pub(crate) fn start(dir: &Path, ports: &[u16]) -> Outcome<Option<Self>> {
        let jars = JARS.map(|jar| format!("/usr/share/java/{jar}.jar"));
        let has_javac = Command::new("javac").arg("-version").output().is_ok();
        if !has_javac || !jars.iter().all(|jar| Path::new(jar).exists()) {
            return Ok(None);
        }
        let class_path = jars.join(":");
        let ports: Vec<_> = ports.chunks(3).collect();
        let servers = (1..=3).map(|id| Server::start(&class_path, dir, id, &ports));
        let servers = servers.collect::<Outcome<Vec<_>>>()?;
        let addresses = ports.iter().map(|ports| format!("127.0.0.1:{}", ports[0])).collect();
        Ok(Some(Self { class_path, addresses, _servers: servers }))
    }

    /// Returns the command that runs `source`, with the servers' addresses as its first argument.
    pub(crate) fn program(&self, source: &Path) -> Command {
        let mut command = java(&self.class_path);
        command.arg(source).arg(self.addresses.join(","));
        command
    }
}

impl Server {
    /// Starts the server `id`. Each server has a port for clients, peers and elections.
    fn start(class_path: &str, dir: &Path, id: usize, ports: &[&[u16]]) -> Outcome<Self> {
        let dir = dir.join(id.to_string());
        fs::create_dir(&dir)?;
        fs::write(dir.join("myid"), id.to_string())?;
        let mut config = format!(
            "tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir={}\nclientPort={}\n\
             clientPortAddress=127.0.0.1\nadmin.enableServer=false\n",
            dir.display(),
            ports[id - 1][0],
        );
        for (other, ports) in (1..).zip(ports) {
            config += &format!("server.{other}=127.0.0.1:{}:{}\n", ports[1], ports[2]);
        }
        fs::write(dir.join("zoo.cfg"), config)?;
        let log = File::create(dir.join("log"))?;
        let mut command = java(class_path);
        command.arg("org.apache.zookeeper.server.quorum.QuorumPeerMain").arg(dir.join("zoo.cfg"));
        Ok(Self(command.stdout(log.try_clone()?).stderr(log).spawn()?))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn java(class_path: &str) -> Command {
    let mut command = Command::new("java");
    command.args(["-Xmx1g", "-Djava.net.preferIPv4Stack=true", "-cp", class_path]);
    command.stdin(Stdio::null());
    command
}

/// The binding of slf4j comes first, so that it replaces any that the others name.
const JARS: [&str; 7] = [
    "slf4j-nop",
    "slf4j-api",
    "zookeeper",
    "guava",
    "curator-client",
    "curator-framework",
    "curator-recipes",
];
