//! Three servers in separate processes, so that their resource use is separate from the load
//! generator's.

use std::{
    error::Error,
    fs::{self, File},
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use testkit::{example::command_line, ports};

use crate::{clients::Clients, connection, narrow};

/// A server implementation.
pub(crate) enum Software {
    /// This build of the `quorate` program.
    Ours(PathBuf),
    /// Debian's Apache ZooKeeper, with its class path.
    Apache(String),
}

impl Software {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Ours(_) => "quorate",
            Self::Apache(_) => "apache",
        }
    }
}

/// Returns the given program, or builds the quorate server with the benchmark's profile.
pub(crate) fn ours(given: Option<&Path>) -> Result<Software, Box<dyn Error>> {
    if let Some(program) = given {
        return Ok(Software::Ours(program.to_owned()));
    }
    Ok(Software::Ours(command_line()))
}

/// Returns Apache ZooKeeper, if Java and Debian's packages are installed.
pub(crate) fn apache() -> Option<Software> {
    let java = Command::new("java").arg("-version").stderr(Stdio::null()).status();
    let jars = JARS.map(|jar| format!("/usr/share/java/{jar}.jar"));
    let there = java.is_ok_and(|it| it.success()) && jars.iter().all(|it| Path::new(it).exists());
    there.then(|| Software::Apache(jars.join(":")))
}

/// Three servers, which are killed when this is dropped.
pub(crate) struct Servers {
    name: &'static str,
    dir: PathBuf,
    addresses: Vec<SocketAddr>,
    /// The addresses at which quorate's own clients connect.
    members: Vec<String>,
    processes: Vec<Child>,
}

/// The CPU time of the servers and of this process, and the context switches of the servers.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cpu {
    pub(crate) servers: Duration,
    pub(crate) clients: Duration,
    pub(crate) switches: u64,
}

impl Cpu {
    pub(crate) fn since(self, before: Self) -> Self {
        Self {
            servers: self.servers.saturating_sub(before.servers),
            clients: self.clients.saturating_sub(before.clients),
            switches: self.switches.saturating_sub(before.switches),
        }
    }

    pub(crate) fn plus(self, more: Self) -> Self {
        Self {
            servers: self.servers + more.servers,
            clients: self.clients + more.clients,
            switches: self.switches + more.switches,
        }
    }
}

impl Servers {
    /// Starts the servers on free ports, and waits until each accepts clients.
    pub(crate) fn start(software: &Software, dir: &Path) -> Result<Self, Box<dyn Error>> {
        Self::start_with(software, dir, None)
    }

    /// Like [`start`](Self::start). The links from the others to the first server may have only
    /// `megabits` per second.
    pub(crate) fn start_with(
        software: &Software,
        dir: &Path,
        megabits: Option<u32>,
    ) -> Result<Self, Box<dyn Error>> {
        let ports = [(); SERVERS].map(|()| [(); 3].map(|()| ports::port()));
        // The third port of a quorate server is for TLS clients.
        let port = if connection::files().is_some() { 2 } else { 0 };
        let address = |it: &[u16; 3]| SocketAddr::from(([127, 0, 0, 1], it[port]));
        let mut this = Self {
            name: software.name(),
            dir: dir.to_owned(),
            addresses: ports.iter().map(address).collect(),
            members: ports.iter().map(|[_, peer, _]| format!("127.0.0.1:{peer}")).collect(),
            processes: Vec::new(),
        };
        // quorate's servers send on connections that they dial, and each has one address for all.
        let is_ours = matches!(software, Software::Ours(_));
        let first_proxy = megabits.filter(|_| is_ours).map(|rate| narrow::proxy(ports[0][1], rate));
        let first_proxy = first_proxy.transpose()?;
        for id in 1..=ports.len() {
            let dir = dir.join(id.to_string());
            fs::create_dir_all(&dir)?;
            let own = ports[id - 1][1];
            let mut ports = ports;
            for (other, [_, peer, _]) in (1..).zip(&mut ports) {
                let is_narrow = first_proxy.is_none() && (id == 1) != (other == 1);
                if let Some(port) = first_proxy.filter(|_| other == 1) {
                    *peer = port;
                } else if let Some(megabits) = megabits.filter(|_| is_narrow) {
                    *peer = narrow::proxy(*peer, megabits)?;
                }
            }
            let mut command = match software {
                Software::Ours(program) => our_command(program, &dir, (id, own), &ports),
                Software::Apache(jars) => apache_command(jars, &dir, id, &ports)?,
            };
            let log = File::create(dir.join("log"))?;
            command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
            this.processes.push(command.spawn()?);
        }
        let start = Instant::now();
        while let Err(error) = Clients::open(&this.addresses, SERVERS) {
            if start.elapsed() > STARTING_MAX {
                return Err(format!("{} does not serve: {error}", this.name).into());
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        Ok(this)
    }

    pub(crate) fn name(&self) -> &'static str {
        self.name
    }

    pub(crate) fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    pub(crate) fn members(&self) -> &[String] {
        &self.members
    }

    /// Returns the highest resident set that any server has had, in bytes.
    pub(crate) fn peak_bytes(&self) -> Result<f64, Box<dyn Error>> {
        let mut peaks = self.processes.iter().map(|process| memory(process.id(), "VmHWM:"));
        peaks.try_fold(0.0, |highest, peak| Ok(peak?.max(highest)))
    }

    /// Returns the user and system CPU time used so far.
    pub(crate) fn cpu(&self) -> io::Result<Cpu> {
        let mut cpu = Cpu { clients: cpu_of("self")?, ..Cpu::default() };
        for process in &self.processes {
            cpu.servers += cpu_of(&process.id().to_string())?;
            cpu.switches += switches_of(process.id())?;
        }
        Ok(cpu)
    }

    /// Returns the mean memory use of a server in bytes: its live heap, and its resident set. The
    /// live heap needs the JDK's tools, or gdb for quorate; without them, both values are the
    /// resident set.
    pub(crate) fn memory_bytes(&self) -> Result<[f64; 2], Box<dyn Error>> {
        let mut bytes = [0.0; 2];
        for (id, process) in (1..).zip(&self.processes) {
            let resident = memory(process.id(), "VmRSS:")?;
            let live = match self.name {
                "apache" => live_heap(process.id()),
                _ => live_malloc(process.id(), &self.dir.join(format!("{id}/log"))),
            };
            bytes[0] += live.unwrap_or(resident);
            bytes[1] += resident;
        }
        Ok(bytes.map(|it| it / self.processes.len() as f64))
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // It may have exited already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

fn our_command(
    program: &Path,
    dir: &Path,
    (id, peer): (usize, u16),
    ports: &[[u16; 3]],
) -> Command {
    let [client, ..] = ports[id - 1];
    let peers = ports.iter().enumerate().map(|(n, it)| format!("{}=127.0.0.1:{}", n + 1, it[1]));
    let mut command = Command::new(program);
    command.arg("serve");
    command
        .args(["--id", &id.to_string(), "--client", &format!("127.0.0.1:{client}")])
        .args(["--peer", &format!("127.0.0.1:{peer}")])
        .args(["--found-at-once", "yes"])
        .args(["--peers", &peers.collect::<Vec<_>>().join(","), "--data"])
        .arg(dir.join("data"));
    if let Some([certificate, key, authority]) = connection::files() {
        let secure = format!("127.0.0.1:{}", ports[id - 1][2]);
        command.args(["--secure-client", &secure, "--clients-without-certificate", "yes"]);
        command.arg("--certificate").arg(certificate).arg("--key").arg(key);
        command.arg("--authorities").arg(authority);
    }
    command
}

/// Returns the command of the Debian package, with a larger heap and more connections per host.
fn apache_command(jars: &str, dir: &Path, id: usize, ports: &[[u16; 3]]) -> io::Result<Command> {
    let data = dir.join("data");
    fs::create_dir_all(&data)?;
    fs::write(data.join("myid"), id.to_string())?;
    let client = ports[id - 1][0];
    let mut config = format!(
        "tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir={}\nclientPort={client}\n\
         clientPortAddress=127.0.0.1\nmaxClientCnxns=0\nadmin.enableServer=false\n",
        data.display()
    );
    for (n, [_, peer, election]) in ports.iter().enumerate() {
        config += &format!("server.{}=127.0.0.1:{peer}:{election}\n", n + 1);
    }
    let path = dir.join("zoo.cfg");
    fs::write(&path, config)?;
    let mut command = Command::new("java");
    command
        .args(["-Xmx2g", "-Djava.net.preferIPv4Stack=true"])
        .args(["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", jars])
        .arg("org.apache.zookeeper.server.quorum.QuorumPeerMain")
        .arg(path);
    Ok(command)
}

/// Returns the user and system time of a process. Linux reports it in hundredths of a second.
fn cpu_of(process: &str) -> io::Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    // The command name is in parentheses, and may contain any character.
    let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ').skip(11).take(2);
    let ticks: u64 = fields.filter_map(|it| it.parse::<u64>().ok()).sum();
    Ok(Duration::from_millis(ticks * 10))
}

/// Returns the number of context switches of all threads of a process.
fn switches_of(process: u32) -> io::Result<u64> {
    let mut switches = 0;
    for thread in fs::read_dir(format!("/proc/{process}/task"))? {
        // The thread may have exited since the directory was listed.
        let status = fs::read_to_string(thread?.path().join("status")).unwrap_or_default();
        let counts = status.lines().filter(|line| line.contains("_ctxt_switches:"));
        let counts = counts.filter_map(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok());
        switches += counts.sum::<u64>();
    }
    Ok(switches)
}

fn memory(process: u32, field: &str) -> Result<f64, Box<dyn Error>> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|it| it.strip_prefix(field)).ok_or("no such field")?;
    let kib: f64 = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kib * 1024.0)
}

/// Returns the live heap of a JVM, after a garbage collection.
fn live_heap(process: u32) -> Option<f64> {
    let histogram = Command::new("jmap").args(["-histo:live", &process.to_string()]).output();
    let histogram = String::from_utf8(histogram.ok()?.stdout).ok()?;
    let total = histogram.lines().rev().find_map(|it| it.strip_prefix("Total"))?;
    total.split_whitespace().nth(1)?.parse().ok()
}

/// Returns the allocated bytes, which `malloc_stats` prints to the standard error of the process.
fn live_malloc(process: u32, log: &Path) -> Option<f64> {
    let id = process.to_string();
    // The call deadlocks if gdb stops the process inside an allocation.
    let asked = Command::new("timeout")
        .args(["20", "gdb", "--batch", "-p", &id, "-ex", "call (void)malloc_stats()"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    let log = asked.ok().filter(|it| it.success()).and_then(|_| fs::read_to_string(log).ok())?;
    // The last figure is the total of all arenas.
    let total = log.lines().rev().find_map(|it| it.strip_prefix("in use bytes"))?;
    total.trim_start_matches([' ', '=']).parse().ok()
}

const SERVERS: usize = 3;
const STARTING_MAX: Duration = Duration::from_secs(30);
/// The JARs of Debian's libzookeeper-java and its dependencies.
const JARS: [&str; 6] = [
    "zookeeper",
    "slf4j-simple",
    "netty-all",
    "netty-codec",
    "netty-resolver",
    "netty-transport-native-unix-common",
];
