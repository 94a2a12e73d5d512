//! The advisory locks of one PostgreSQL server, under load from `pgbench` over TCP.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::Duration,
};

use tempfile::TempDir;

use crate::{
    Outcome,
    handlers::{Load, Row, Stopwatch, Throughput},
    load::Figures,
    memory,
};

/// A server, which is stopped when this is dropped.
struct Server {
    programs: PathBuf,
    /// It is outside `--dir`, which the user `postgres` may not reach. The locks use no disk.
    data: TempDir,
    port: String,
    is_root: bool,
}

pub(crate) fn measure(dir: &Path, window: Duration) -> Outcome<Figures> {
    let server = Server::start(3)?;
    Ok(Figures {
        used_ns: server.lock(dir, "0", 1, window)?.samples_ns,
        new_ns: server.lock(dir, NEW_KEY, 1, window)?.samples_ns,
        handovers: server.lock(dir, "0", 3, window)?.per_second(),
    })
}

pub(crate) fn handlers(dir: &Path, load: Load) -> Outcome<Row> {
    let server = Server::start(load.handlers)?;
    thread::scope(|scope| {
        // The process of each connection ends with it, so the memory must be read during the run.
        let reading = scope.spawn(|| {
            thread::sleep(load.window * 4 / 5);
            memory::total_of_processes_in(server.data.path())
        });
        let throughput = server.lock(dir, NEW_KEY, load.handlers, load.window)?;
        let memory_bytes = reading.join().map_err(|_| "reading the memory has panicked")??;
        Ok(Row { throughput, memory_bytes })
    })
}

impl Server {
    fn start(clients: usize) -> Outcome<Self> {
        let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let newest = versions.map(|version| version.path()).max();
        let server = Self {
            programs: newest.ok_or("install Debian's postgresql")?.join("bin"),
            data: tempfile::tempdir()?,
            port: testkit::ports::port().to_string(),
            is_root: run(Command::new("id").arg("-u"))?.trim() == "0",
        };
        if server.is_root {
            run(Command::new("chown").arg("postgres").arg(server.data.path()))?;
        }
        run(server.admin("initdb").args(["--no-sync", "-A", "trust", "-U", "postgres"]))?;
        // A lock occupies its connection, and the default allows only 100 of those.
        let connections = (clients + 10).max(100);
        let options = format!("-h 127.0.0.1 -p {} -k '' -N {connections}", server.port);
        run(server.admin("pg_ctl").args(["start", "-l", "log", "-o", &options]))?;
        Ok(server)
    }

    /// Returns a command for the data directory. PostgreSQL refuses to run as root.
    fn admin(&self, program: &str) -> Command {
        let program = self.programs.join(program);
        let mut command = Command::new(&program);
        if self.is_root {
            command = Command::new("runuser");
            command.args(["-u", "postgres", "--"]).arg(program);
        }
        command.current_dir(self.data.path()).args(["-D", "data"]);
        command
    }

    /// Measures each acquisition and release. `key` is an expression of pgbench.
    fn lock(&self, dir: &Path, key: &str, clients: usize, window: Duration) -> Outcome<Throughput> {
        let script = dir.join("lock.sql");
        let statements = "select pg_advisory_lock(:key);\nselect pg_advisory_unlock(:key);";
        fs::write(&script, format!("\\set key {key}\n{statements}\n"))?;
        let logs = tempfile::tempdir_in(dir)?;
        let stopwatch = Stopwatch::start()?;
        run(Command::new(self.programs.join("pgbench"))
            .args(["-h", "127.0.0.1", "-p", &self.port, "-U", "postgres"])
            .env("PGDATABASE", "postgres")
            .args(["--no-vacuum", "--protocol=prepared", "--log"])
            .args([format!("--client={clients}"), format!("--time={}", window.as_secs())])
            .arg(format!("--log-prefix={}/log", logs.path().display()))
            .arg(format!("--file={}", script.display())))?;
        let elapsed = stopwatch.stop()?;
        let mut samples = Vec::new();
        for log in fs::read_dir(logs.path())? {
            for line in fs::read_to_string(log?.path())?.lines() {
                let micros = line.split(' ').nth(2).ok_or("a line of the log has no latency")?;
                samples.push(micros.parse::<u64>()? * 1_000);
            }
        }
        Ok(Throughput { elapsed, samples_ns: samples })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // It may never have started.
        let _ = run(self.admin("pg_ctl").args(["stop", "-m", "immediate"]));
    }
}

fn run(command: &mut Command) -> Outcome<String> {
    let output = command.output().map_err(|error| format!("cannot run {command:?}: {error}"))?;
    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{command:?} failed: {why}").into());
    }
    Ok(String::from_utf8(output.stdout)?)
}

const NEW_KEY: &str = "random(1, 1000000000000)";
