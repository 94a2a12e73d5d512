//! One member in a process of its own.
//!
//! The process is `tests/programs/member`. A request is a line `#ID COMMAND` on its standard input,
//! and its response is a line `#ID ok TEXT` or an error. Responses can come in any order. A
//! `member` is an index from 0, and the member's id is one more.

use std::{
    collections::BTreeMap,
    io::{self, BufRead, BufReader, Write},
    path::Path,
    process::{Child, ChildStdin, Command, Stdio},
    sync::mpsc::Sender,
    thread,
    time::{Instant, SystemTime},
};

use testkit::wait::DEADLINE;

/// A line of output, with the member and the `life` of its process. The line is empty when the pipe
/// closes.
pub(crate) struct Output {
    pub(crate) member: usize,
    pub(crate) life: u64,
    pub(crate) line: String,
}

/// A running process; dropping it kills it.
pub(crate) struct Process {
    pub(crate) child: Child,
    stdin: ChildStdin,
    /// A number that is unique to this start, and distinguishes this process's output from that of
    /// earlier processes of the member.
    pub(crate) life: u64,
}

/// The parameters for starting a process.
pub(crate) struct Start<'a> {
    pub(crate) executable: &'a Path,
    pub(crate) member: usize,
    pub(crate) life: u64,
    pub(crate) listen: &'a str,
    /// The addresses of all members, as `1=HOST:PORT,2=..`.
    pub(crate) peers: &'a str,
    /// The parent of the members' data directories.
    pub(crate) data: &'a Path,
    /// The command-line options for authentication between members.
    pub(crate) trust: &'a [String],
    /// The channel that gets each line of the process's output.
    pub(crate) said: Sender<Output>,
}

impl Process {
    pub(crate) fn start(start: Start<'_>) -> Self {
        let Start { executable, member, life, listen, peers, data, trust, said } = start;
        let id = (member + 1).to_string();
        let mut child = Command::new(executable)
            .args(["--id", &id, "--listen", listen, "--peers", peers])
            .arg("--data")
            .arg(data.join(&id))
            .args(trust)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the member starts");
        let stdin = child.stdin.take().expect("piped");
        let stdout = BufReader::new(child.stdout.take().expect("piped"));
        thread::spawn(move || {
            for line in stdout.lines().map_while(Result::ok) {
                if said.send(Output { member, life, line }).is_err() {
                    break;
                }
            }
            let _ = said.send(Output { member, life, line: String::new() });
        });
        Self { child, stdin, life }
    }

    /// Sends the command `what` with the tag `id`.
    pub(crate) fn ask(&mut self, id: u64, what: &str) -> io::Result<()> {
        writeln!(self.stdin, "#{id} {what}")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Splits a line into the request id and the response.
pub(crate) fn answer(line: &str) -> (u64, Result<String, String>) {
    let (id, rest) = line.split_once(' ').expect("an id and an answer");
    let id = id.strip_prefix('#').and_then(|it| it.parse().ok()).expect("an id");
    match rest.split_once(' ').expect("a kind and a text") {
        ("ok", text) => (id, Ok(text.to_owned())),
        (_, why) => (id, Err(why.to_owned())),
    }
}

/// Blocking requests to three members. Responses to other requests are handled in the meantime.
pub(crate) trait Requests {
    /// Sends a request, and returns its id.
    fn request(&mut self, member: usize, what: &str) -> u64;

    /// Waits briefly for responses, and handles them.
    fn listen(&mut self);

    /// Returns the response to a request, if it has arrived.
    fn take_response(&mut self, id: u64) -> Option<Result<String, String>>;

    fn wait_for(&mut self, id: u64) -> Result<String, String> {
        let since = Instant::now();
        loop {
            if let Some(response) = self.take_response(id) {
                return response;
            }
            assert!(since.elapsed() < DEADLINE, "request {id} is not answered");
            self.listen();
        }
    }

    /// Repeats an idempotent request until it succeeds.
    fn retry(&mut self, member: usize, what: &str) -> String {
        testkit::wait::until_ok(what, || {
            let id = self.request(member, what);
            match self.wait_for(id) {
                // An earlier attempt to create the znode was applied.
                Err(why) if why.contains("exists") => Ok(why),
                response => response,
            }
        })
    }

    /// Asks each member for its applied log index and the checksum of its whole state, until all
    /// three have reported a common log index. Checks that the checksums at each log index are
    /// equal.
    fn compare_states(&mut self) {
        let since = Instant::now();
        let mut reported: BTreeMap<String, [Option<String>; 3]> = BTreeMap::new();
        loop {
            let ids = [0, 1, 2].map(|member| self.request(member, "checksum"));
            for (member, id) in ids.into_iter().enumerate() {
                let state = self.wait_for(id).unwrap_or_else(|_| self.retry(member, "checksum"));
                let (index, checksum) = state.split_once(' ').expect("an index and a checksum");
                let all = reported.entry(index.to_owned()).or_default();
                all[member] = Some(checksum.to_owned());
                let mut known = all.iter().flatten();
                assert!(known.all(|it| it == checksum), "states differ at {index}: {all:?}");
                if all.iter().all(Option::is_some) {
                    return;
                }
            }
            assert!(since.elapsed() < DEADLINE, "never at the same index: {reported:?}");
        }
    }
}

/// Returns the seed of this run, from the environment or the current time.
pub(crate) fn seed() -> u64 {
    let seed = std::env::var("QUORATE_SEED").ok().and_then(|it| it.parse().ok());
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let seed = seed.unwrap_or_else(|| now.expect("after 1970").as_nanos() as u64);
    println!("seed {seed}");
    // The seed becomes the state of testkit's random generator `XorShift`, which must not be 0.
    seed | 1
}
