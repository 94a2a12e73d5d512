//! Curator's semaphore on three ZooKeeper servers, under the load of the row `saturated`.

use std::{
    fs::{self, File},
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use crate::{
    Outcome, free_ports,
    recipe::{JOB, LIMITS, contenders},
};

/// A server process, which is killed when this is dropped.
struct Server(Child);

/// Prints one row for each limit, after measuring it for `time`.
pub(crate) fn measure(dir: &Path, time: Duration) -> Outcome {
    let jars = JARS.map(|jar| format!("/usr/share/java/{jar}.jar"));
    let has_javac = Command::new("javac").arg("-version").output().is_ok();
    if !has_javac || !jars.iter().all(|jar| Path::new(jar).exists()) {
        println!("curator: skipped; it needs zookeeper, libcurator-recipes-java and a JDK");
        return Ok(());
    }
    let class_path = jars.join(":");
    let ports = free_ports(9)?;
    let ports: Vec<_> = ports.chunks(3).collect();
    let servers = (1..=3).map(|id| Server::start(&class_path, dir, id, &ports));
    let _servers = servers.collect::<Outcome<Vec<_>>>()?;

    let source = dir.join("Permits.java");
    fs::write(&source, include_str!("Permits.java"))?;
    let addresses: Vec<_> = ports.iter().map(|ports| format!("127.0.0.1:{}", ports[0])).collect();
    println!("curator: a job of 50 ms under one permit of InterProcessSemaphoreV2, on ZooKeeper");
    let status = java(&class_path)
        .arg(source)
        .arg(addresses.join(","))
        .args([JOB, time].map(|time| time.as_millis().to_string()))
        .args(LIMITS.map(|limit| format!("{limit}:{}", contenders(limit))))
        .status()?;
    if status.success() { Ok(()) } else { Err(format!("Curator failed: {status}").into()) }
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
