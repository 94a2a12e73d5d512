//! Secures a cluster with the commands of docs/securing.md, and checks the table of permissions in
//! cli/docs/jobs.md.
//!
//! The commands and the table are read from the guide, so the tests fail if it is wrong. The users
//! are the superuser `admin`, the tenants `orders` and `billing`, which each own the subtree of
//! their name, `reader`, and `anonymous`, which has no credentials. A `line` is the arguments of a
//! command, separated by spaces. The commands of the table act on the jobs of `orders`.

use std::{
    collections::BTreeSet,
    env, fs,
    future::pending,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::Path as FilePath,
    process::Command,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use fixtures::cluster::Founders;
use quorate::{
    Client, Consistency, Member, Path, Service,
    service::{Schedule, Term},
    tree::{Acl, CreateMode, DigestId, Identity, List, Op, Quota},
};
use serde_json::Value;
use tempfile::TempDir;
use testkit::wait;

use crate::{
    processes::{Background, assert_exit},
    server::quorate,
};

/// A cluster that was secured after its jobs had started. Both tenants have an instance `web-1`.
struct Secured {
    member: Member,
    folder: TempDir,
    /// `web-1` of `billing`, and then `web-1` and `web-2` of `orders`.
    instances: Vec<Service>,
    /// The terms of each tenant's leaders.
    orders: Terms,
    billing: Terms,
}

type Terms = Arc<Mutex<Vec<Term>>>;

impl Secured {
    fn start() -> Self {
        let folder = TempDir::new().expect("a directory");
        for user in ["admin", "orders", "billing", "reader"] {
            fs::write(folder.path().join(format!("{user}.password")), password(user))
                .expect("written");
        }
        let admin =
            Identity::Digest(DigestId::of_password("admin", &password("admin")).expect("short"));
        let founders = Founders::new("secured", 1, folder.path());
        let member = founders.start(|builder| builder.superuser(admin.clone())).remove(0);
        member.ready().wait().expect("it is alone");
        let mut cluster = Self {
            member,
            folder,
            instances: Vec::new(),
            orders: Terms::default(),
            billing: Terms::default(),
        };
        cluster.start_instance("billing", "web-1");
        cluster.start_instance("orders", "web-1");
        cluster.start_instance("orders", "web-2");
        // The commands of the table read and write this znode.
        cluster.instances[1].put("/orders/mode", "off").wait().expect("it is open");
        let line = r#"{"path":"/orders/loaded","data":{"text":"1"}}"#;
        fs::write(cluster.folder.path().join("orders.jsonl"), line).expect("written");

        // Run the first shell block of the guide, with the program under test on the `PATH`.
        let script = GUIDE.split("```sh\n").nth(1).and_then(|rest| rest.split("```").next());
        let programs = FilePath::new(env!("CARGO_BIN_EXE_quorate")).parent().expect("a directory");
        let search = format!("{}:{}", programs.display(), env::var("PATH").unwrap_or_default());
        let mut shell = Command::new("sh");
        shell.args(["-ec", script.expect("the guide has commands")]).current_dir(&cluster.folder);
        let output = shell.env("PATH", search).env("QUORATE_CONNECT", cluster.address()).output();
        assert_exit(&output.expect("it runs"), 0, "");
        cluster
    }

    /// Starts a leader and a schedule, and waits until both have a candidate of this name.
    fn start_instance(&mut self, tenant: &'static str, name: &str) {
        let service = Service::with_ttl(self.client(tenant), TTL);
        service.set_name(name).expect("it is valid");
        let terms = Arc::clone(if tenant == "orders" { &self.orders } else { &self.billing });
        let lead = service.lead(format!("/{tenant}/leader"), move |term| {
            terms.lock().expect("no panic").push(term);
            pending::<()>()
        });
        thread::spawn(move || lead.wait());
        let scheduler = service.clone();
        let hourly = Schedule::every(Duration::from_secs(3_600));
        thread::spawn(move || {
            scheduler.schedule_blocking(format!("/{tenant}/report"), hourly, |_, _| {})
        });
        self.instances.push(service);
        self.await_instance(tenant, name);
    }

    /// Waits until `name` has a claim at both jobs of `tenant`.
    fn await_instance(&self, tenant: &str, name: &str) {
        let subtree = format!("/{tenant}");
        // `jobs` fails for a missing path, and only the tenant's first job creates this one.
        wait::until("the tenant's subtree", || {
            let output = self.command("admin", &format!("get {subtree}")).output();
            output.expect("it runs").status.success()
        });
        wait::until("the instance", || self.names(&subtree).matches(name).count() == 2);
    }

    /// Returns the names of the holders and waiters of the jobs at and below `path`.
    fn names(&self, path: &str) -> String {
        let mut names = Vec::new();
        for line in self.succeed("admin", &format!("jobs --json {path}")).lines() {
            let job: Value = serde_json::from_str(line).expect("JSON");
            let claims = [&job["holders"], &job["waiters"]].into_iter().filter_map(Value::as_array);
            names.extend(
                claims.flatten().map(|claim| claim["name"].as_str().unwrap_or("?").to_owned()),
            );
        }
        names.join(" ")
    }

    fn address(&self) -> String {
        self.member.transport().local_addr().to_string()
    }

    fn client(&self, user: &str) -> Client {
        let mut connect = Client::connect([self.address()]).request_timeout(wait::DEADLINE);
        if user != "anonymous" {
            connect = connect.user(user, password(user));
        }
        connect.start().expect("the address is valid")
    }

    fn command(&self, user: &str, line: &str) -> Command {
        let mut command = quorate();
        command.current_dir(&self.folder).args(["--connect", &self.address()]);
        if user != "anonymous" {
            command.args(["--user", user, "--password-file", &format!("{user}.password")]);
        }
        command.args(line.split(' '));
        command
    }

    fn succeed(&self, user: &str, line: &str) -> String {
        let output = self.command(user, line).output().expect("it runs");
        assert!(output.status.success(), "{line} as {user}: {output:?}");
        String::from_utf8(output.stdout).expect("text")
    }

    fn spawn(&self, user: &str, line: &str) -> Background {
        Background::start(&mut self.command(user, line), self.folder.path().join("output"))
    }

    fn assert_result(&self, user: &str, line: &str, is_allowed: bool) {
        // The guide's example names member 1, but the id of a `Member` is random.
        let id = self.member.client().status().wait().expect("it runs").id;
        let line = &line.replace("transfer-leader 1", &format!("transfer-leader {id}"));
        if is_allowed {
            self.assert_allowed(user, line);
        } else {
            self.assert_denied(user, line);
        }
    }

    fn assert_allowed(&self, user: &str, line: &str) {
        match line.split(' ').next().expect("a command") {
            // These three commands never exit, so their output must show that they work. Every user
            // may run `ui`, but only `reader` sees all znodes in it.
            "lead" => self.spawn(user, line).wait_for("held"),
            "ui" => assert_eq!(self.hidden_znodes(user) == 0, user == "reader", "{user}"),
            "watch" => {
                let watch = self.spawn(user, line);
                wait::until("an event", || {
                    self.instances[1].put("/orders/mode", "watched").wait().expect("it is its own");
                    watch.output().contains("watched")
                });
            }
            _ => drop(self.succeed(user, line)),
        }
    }

    fn assert_denied(&self, user: &str, line: &str) {
        let mut command = self.spawn(user, line);
        // `lead` keeps trying after any error, so it never exits.
        if line.starts_with("lead ") {
            command.wait_for("permission denied");
            return;
        }
        let code = command.wait().code();
        let output = command.output();
        // `rm` first reads the znode, which `--force` skips. The deletion is then denied.
        if line.starts_with("rm ") && output.contains("--force") && !line.contains("--force") {
            return self.assert_denied(user, &format!("{line} --force"));
        }
        // The error must not suggest `--force`, which cannot overcome an ACL.
        let is_explained = output.contains("permission denied") && !output.contains("--force");
        assert!(code == Some(1) && is_explained, "{line} as {user}: {code:?}: {output}");
    }

    /// Runs `check` while the command `line` has something to undo. Without that, a command changes
    /// nothing, and so needs no permission to do so.
    fn with_reason_for(&self, line: &str, check: impl FnOnce()) {
        if let Some(target) = line.strip_prefix("undrain ") {
            self.succeed("admin", &format!("drain {target}"));
            check();
            self.succeed("admin", line);
            self.await_instance("orders", "web-2");
        } else if line.starts_with("schedule resume ") {
            self.succeed("admin", "schedule pause /orders/report");
            check();
            self.succeed("admin", line);
        } else {
            check();
        }
    }

    /// Returns the metric of `quorate ui` for the znodes that `user` may not read.
    fn hidden_znodes(&self, user: &str) -> u64 {
        let page = self.spawn(user, "ui");
        let url = wait::until_some("the URL", || {
            let output = page.output();
            Some(output.split_once("http://")?.1.split_once('\n')?.0.to_owned())
        });
        // The path of the URL is a token, with which every request must begin.
        let (address, token) = url.split_once('/').expect("a token");
        wait::until_some("a survey", || {
            let mut stream = TcpStream::connect(address).expect("it listens");
            let request = format!(
                "GET /{token}metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n"
            );
            stream.write_all(request.as_bytes()).expect("it reads");
            let mut response = String::new();
            stream.read_to_string(&mut response).expect("it responds");
            response
                .lines()
                .find_map(|line| line.strip_prefix("quorate_jobs_hidden_znodes ")?.parse().ok())
        })
    }

    /// Tries each kind of write on every znode outside the subtree of `user`. `/zookeeper` is left
    /// out too, because the guide does not set its ACLs.
    fn assert_writes_are_denied(&self, user: &str) {
        let all = List::of(Path::root()).recursive();
        let mut scan =
            self.client("admin").scan(all, Consistency::Linearizable).wait().expect("a leader");
        let paths =
            scan.blocking().map(|child| child.expect("a page").path(&Path::root()).expect("valid"));
        let client = self.client(user);
        for path in paths.chain([Path::root()]) {
            if [&format!("/{user}"), "/zookeeper"].iter().any(|own| path.as_str().starts_with(own))
            {
                continue;
            }
            let quota = Some(Quota { nodes_hard: Some(1), ..Quota::default() });
            // Creating a child of this name would drain `web-1` from the jobs below `path`.
            let child = path.join("quorate-drained-web-1.marker").expect("valid").into();
            let mode = CreateMode::Persistent;
            let mut ops = vec![
                Op::Create { path: child, data: "".into(), mode, acl: None },
                Op::Delete { path: path.clone(), version: None },
                Op::DeleteTree { path: path.clone() },
                Op::SetAcl { path: path.clone(), acl: Acl::open(), version: None },
                Op::SetQuota { path: path.clone(), quota },
            ];
            // A tenant may write the data of `/quorate/sessions`. The guide grants that so that the
            // children, in which instances publish their names, inherit the permission.
            if user != "billing" || path.as_str() != "/quorate/sessions" {
                ops.push(Op::Put { path: path.clone(), data: "".into() });
            }
            for op in ops {
                assert!(client.txn(op.clone().into()).wait().is_err(), "{op:?} as {user}");
            }
        }
    }
}

impl Drop for Secured {
    fn drop(&mut self) {
        for service in &self.instances {
            drop(service.close());
        }
    }
}

fn password(user: &str) -> String {
    format!("password-of-{user}")
}

/// Returns the number of terms, after checking that the last has not been asked to stop.
fn undisturbed_terms(terms: &Terms) -> usize {
    let terms = terms.lock().expect("no panic");
    assert!(terms.last().is_some_and(|term| !term.is_stopping()), "{terms:?}");
    terms.len()
}

/// Returns each command of the guide's table, with whether each of [`USERS`] may run it.
fn table() -> Vec<(&'static str, [bool; 4])> {
    let heads = "| command | needs | `orders` | `billing` | `reader` | anonymous |\n";
    // The line under the heads is skipped. In a row, cell 0 is the empty text before the first bar,
    // cell 1 has the commands in backticks, and the cells 3 to 6 are those of the users.
    let lines = JOBS.split_once(heads).expect("the page has the table").1.lines().skip(1);
    let mut commands = Vec::new();
    for line in lines.take_while(|line| line.starts_with('|')) {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        assert!(cells[3..7].iter().all(|cell| ["yes", "no"].contains(cell)), "{line}");
        let allowed = [3, 4, 5, 6].map(|column| cells[column] == "yes");
        commands.extend(cells[1].split('`').skip(1).step_by(2).map(|command| (command, allowed)));
    }
    commands
}

#[test]
fn the_table_of_the_guide_has_every_command_that_uses_a_cluster() {
    let help =
        String::from_utf8(quorate().arg("--help").output().expect("it runs").stdout).expect("text");
    let lines = help
        .split_once("Commands:\n")
        .expect("a list")
        .1
        .lines()
        .take_while(|line| !line.is_empty());
    let names = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    // The table omits these. The empty name comes from a continuation line of the help.
    let local =
        ["init", "inspect", "restore", "rescue", "completions", "serve", "import", "help", ""];
    let commands: BTreeSet<&str> = names.filter(|name| !local.contains(name)).collect();
    let listed = table().into_iter().filter_map(|(line, _)| line.split(' ').next());
    assert_eq!(commands, listed.collect());
}

#[test]
fn a_cluster_that_is_secured_as_the_guide_says_allows_what_its_table_says() {
    let cluster = Secured::start();
    // `orders` comes last, because its commands do disturb its jobs. Those of the others must not.
    for (line, allowed) in table() {
        cluster.with_reason_for(line, || {
            for (user, is_allowed) in USERS.into_iter().zip(allowed).skip(1) {
                cluster.assert_result(user, line, is_allowed);
            }
        });
    }
    for user in &USERS[1..] {
        cluster.assert_writes_are_denied(user);
    }
    // `--force` does not overcome an ACL, even for `web-9`, which does not exist.
    for user in ["reader", "anonymous"] {
        for line in ["drain web-1 --force", "drain web-9 --force", "evict --instance web-2 --force"]
        {
            cluster.assert_denied(user, line);
        }
    }
    // The first leader of `orders` is still in its first term.
    assert_eq!(undisturbed_terms(&cluster.orders), 1);

    for (line, allowed) in table() {
        cluster.with_reason_for(line, || cluster.assert_result("orders", line, allowed[0]));
    }
    // Without a path, a drain covers what its author may change.
    cluster.succeed("orders", "drain web-1");
    assert_eq!(cluster.names("/orders/leader"), "web-2");
    assert!(cluster.succeed("reader", "jobs").ends_with("drained: web-1 in /orders\n"));
    for user in ["billing", "reader", "anonymous"] {
        cluster.assert_denied(user, "undrain web-1");
    }
    cluster.succeed("orders", "undrain web-1");
    assert_eq!(undisturbed_terms(&cluster.billing), 1);

    // The superuser's drain also covers the `web-1` of `billing`, which is its only instance.
    let refusal = cluster.command("admin", "drain web-1").output().expect("it runs");
    assert_exit(&refusal, 1, "no other instance can run /billing/leader");
    let drain = cluster.succeed("admin", "drain web-1 --force --json");
    // The marker applies to the jobs below its parent, here the root.
    assert!(drain.contains(r#""markers":["/quorate-drained-web-1.marker"]"#), "{drain}");
    assert_eq!(cluster.names("/billing/leader"), "");
    cluster.assert_denied("billing", "undrain web-1");
    cluster.succeed("admin", "undrain web-1");
    wait::until("the return", || cluster.names("/billing/leader") == "web-1");
}

const GUIDE: &str = include_str!("../../../docs/securing.md");
const JOBS: &str = include_str!("../../docs/jobs.md");
/// The users in the order of the table's columns.
const USERS: [&str; 4] = ["orders", "billing", "reader", "anonymous"];
/// The TTL of the instances: short, because an eviction waits for it, but long enough that a busy
/// machine does not interrupt the jobs.
const TTL: Duration = Duration::from_secs(8);
