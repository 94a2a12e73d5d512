//! Measures the cost of thousands of connected clients to one member. The member runs in its own
//! process, and the clients in several others.

use std::{
    error::Error,
    fs,
    io::{Read as _, Write as _},
    path::Path,
    time::Duration,
};

use quorate::client::Client;

use crate::role::{CLIENTS_PER_PROCESS, Role};

/// Connects `count` clients with one session each, and prints the resource use of the member's
/// process.
pub(crate) fn run(dir: &Path, count: usize) -> Result<(), Box<dyn Error>> {
    let dir = dir.join("crowd").display().to_string();
    let (member, address) = Role::start("--member", &[&dir])?;
    let (before, _) = used(member.id())?;
    let each = count.min(CLIENTS_PER_PROCESS);
    let clients = (0..count.div_ceil(each)).map(|_| {
        let (clients, _) = Role::start("--clients", &[&each.to_string(), &address])?;
        Ok(clients)
    });
    let clients: Vec<Role> = clients.collect::<Result<_, Box<dyn Error>>>()?;
    let (_, began) = used(member.id())?;
    std::thread::sleep(SETTLE);
    let (after, ended) = used(member.id())?;
    println!(
        "{} clients with sessions: the member's process has {:.0} MiB, {:.0} of them more than \
         before, and takes {:.1} % of a processor",
        clients.len() * each,
        after / MIB,
        (after - before) / MIB,
        (ended - began) / SETTLE.as_secs_f64() * 100.0,
    );
    drop(clients);
    Ok(())
}

/// Runs the role of a child process. Returns `false` if `role` is not of this scenario.
pub(crate) fn run_role(role: &str, rest: &[String]) -> Result<bool, Box<dyn Error>> {
    let (_member, _clients);
    match (role, rest) {
        ("--member", [dir]) => {
            let members = crate::members(Path::new(dir), 1)?;
            crate::leader(&members)?;
            println!("{}", members[0].transport().local_addr());
            _member = members;
        }
        ("--clients", [count, address]) => {
            let mut clients = Vec::new();
            for _ in 0..count.parse::<usize>()? {
                let client = Client::connect([address]).start()?;
                clients.push(client.open_session(Duration::from_secs(30)));
            }
            _clients = clients.into_iter().map(|it| it.wait()).collect::<Result<Vec<_>, _>>()?;
            println!("connected");
        }
        _ => return Ok(false),
    }
    std::io::stdout().flush()?;
    // Run until the parent process exits.
    std::io::stdin().read_to_end(&mut Vec::new())?;
    std::process::exit(0);
}

/// Returns the resident bytes of a process, and its CPU time in seconds.
fn used(process: u32) -> Result<(f64, f64), Box<dyn Error>> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split(' ').collect();
    let number = |at: usize| fields.get(at).and_then(|it| it.parse::<f64>().ok());
    let ticks = number(12).zip(number(13)).ok_or("unexpected format in /proc")?;
    let pages = number(22).ok_or("unexpected format in /proc")?;
    Ok((pages * 4_096.0, (ticks.0 + ticks.1) / 100.0))
}

const SETTLE: Duration = Duration::from_secs(20);
const MIB: f64 = (1 << 20) as f64;
