//! Starts three instances of a service, kills the one that runs the job, and checks that another
//! takes over and that no write is lost.
//!
//! `cargo run -p quickstart`
//!
//! `instance` and `take_orders` are the service. The rest of this file stands in for an operator.

use std::{
    env,
    error::Error as StdError,
    io::{self, BufRead as _, BufReader},
    path::Path,
    process::{self, Child, Command, ExitCode, Stdio},
    sync::mpsc::{self, Sender},
    thread,
    time::Duration,
};

use quorate::{
    Client, Error, Member, Service,
    service::{FailurePolicy, Term},
};

type BoxError = Box<dyn StdError>;

/// Runs one instance of the service. `founds` is set once, on one of them, for a new cluster.
#[tokio::main(flavor = "current_thread")]
async fn instance(listen: &str, data: &str, founders: &str, founds: bool) -> Result<(), BoxError> {
    let member = Member::builder("quickstart")
        .data(data)
        .listen(listen)
        .founders(founders.split(','))
        .session_ttl(Duration::from_secs(3))
        .start()?;
    if founds {
        member.found();
    }
    let jobs = &member.with_failure_policy(FailurePolicy::restart(|why| eprintln!("{why}")));
    // Every instance makes this call, and one of them at a time runs the job.
    let job = |term: Term| async move { take_orders(jobs, &term).await };
    Ok(jobs.lead("/leader", job).await?)
}

/// Saves an order five times a second, and prints the path of each.
async fn take_orders(service: &Service, term: &Term) -> Result<(), Error> {
    let numbers = service.counter("/order-number");
    loop {
        let path = format!("/orders/{}", numbers.add(1).await?);
        // The cluster refuses this write if another instance has taken over.
        term.put(&path, "one coffee").await?;
        println!("{path}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

fn main() -> ExitCode {
    let result = match &env::args().skip(1).collect::<Vec<_>>()[..] {
        [listen, data, founders, rest @ ..] => exit_with_parent()
            .map_err(BoxError::from)
            .and_then(|()| instance(listen, data, founders, rest == ["init"])),
        _ => demonstrate(),
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn demonstrate() -> Result<(), BoxError> {
    let data = tempfile::tempdir()?;
    let founders = free_addresses()?;
    let (sender, orders) = mpsc::channel();
    let mut instances = Vec::new();
    for index in 0..founders.len() {
        instances.push(Process::start(index, &founders, data.path(), sender.clone())?);
    }
    println!("Started three instances. They form a cluster, and elect one to take orders.");

    let mut saved = Vec::new();
    let mut next_order = || {
        let (index, path) = orders.recv_timeout(ORDER_TIMEOUT).map_err(|_| "no order arrived")?;
        println!("  instance {index} saved {path}");
        saved.push(path);
        Ok::<_, BoxError>(index)
    };
    next_order()?;
    next_order()?;
    let leader = next_order()?;

    println!("Killing instance {leader}. Another takes over when its 3 s session has expired.");
    instances[leader].0.kill()?;
    while next_order()? == leader {}
    next_order()?;
    next_order()?;

    let reader = Service::new(Client::connect(&founders).start()?);
    for path in &saved {
        reader.get(path).wait()?.ok_or_else(|| format!("{path} was lost"))?;
    }
    println!("Read all {} orders back. No write was lost.", saved.len());
    Ok(reader.close().wait()?)
}

/// A running instance, which is killed when this is dropped.
struct Process(Child);

impl Process {
    /// Starts the instance at `founders[index]`, and sends each line that it prints to `lines`.
    fn start(
        index: usize,
        founders: &[String],
        data: &Path,
        lines: Sender<(usize, String)>,
    ) -> io::Result<Self> {
        let mut child = Command::new(env::current_exe()?)
            .arg(&founders[index])
            .arg(data.join(index.to_string()))
            .arg(founders.join(","))
            .args((index == 0).then_some("init"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let output = BufReader::new(child.stdout.take().expect("it is piped"));
        let process = Self(child);
        thread::Builder::new().spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| lines.send((index, line)))
        })?;
        Ok(process)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Exits when standard input closes, so that no instance outlives a demonstration that is killed.
fn exit_with_parent() -> io::Result<()> {
    thread::Builder::new().spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        process::exit(0)
    })?;
    Ok(())
}

#[expect(clippy::disallowed_types, reason = "asks the system for free ports")]
fn free_addresses() -> io::Result<Vec<String>> {
    let listeners = [(); 3].map(|()| std::net::TcpListener::bind("127.0.0.1:0"));
    listeners.into_iter().map(|listener| Ok(listener?.local_addr()?.to_string())).collect()
}

const ORDER_TIMEOUT: Duration = Duration::from_secs(60);
