//! Remote clients: their calls time out, their connection lasts, and their exit frees their locks.
//!
//! These use real members and sockets. Sessions have a TTL that outlasts the test, so a znode that
//! disappears was released and has not expired.

use std::net::TcpListener;

use quorate::{
    client::{Client, Completion, Error},
    service::Service,
    tree::Filter,
};
use testkit::log::LogCapture;

use super::fixture::{DEADLINE, Members, concurrently, connect, path};

#[derive(Clone, Copy, Debug)]
enum Outage {
    /// The only address accepts connections, and never responds.
    SilentListener,
    /// The only member stops after the client has used it.
    StoppedMember,
}

#[test]
fn calls_time_out_when_no_member_answers() {
    /// Returns a function that waits for the error of `call`. All calls then time out together.
    fn error_of<T: 'static>(mut call: Completion<T>) -> Box<dyn FnOnce() -> Option<Error>> {
        Box::new(move || call.wait_timeout(DEADLINE)?.err())
    }

    concurrently([Outage::SilentListener, Outage::StoppedMember], |outage| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let service = match outage {
            Outage::SilentListener => {
                Service::new(Client::connect([listener.local_addr().unwrap()]).start().unwrap())
            }
            Outage::StoppedMember => {
                let (_cluster, member) = Members::single();
                let service = connect(&member);
                service.put("/a", "1").wait().unwrap();
                service
            }
        };
        let client = service.client();
        let calls = [
            ("get", error_of(service.get("/a"))),
            ("put", error_of(service.put("/a", "2"))),
            ("delete", error_of(service.delete("/a"))),
            ("status", error_of(client.status())),
            ("follow", error_of(service.follow("/a"))),
            ("follow_tree", error_of(service.follow_tree("/a"))),
            ("living", error_of(service.living("/a"))),
            ("watch", error_of(client.watch(Filter::Subtree(path("/a")), None))),
        ];
        for (name, error) in calls {
            let error = error().unwrap_or_else(|| panic!("{name} did not fail"));
            assert!(error.is_transient(), "{name}: {error:?}");
        }
    });
}

#[test]
fn one_connection_serves_any_number_of_status_calls() {
    let (_cluster, member) = Members::single();
    let log = LogCapture::default();
    let logger = log.logger();
    let client = Client::connect([member.transport().local_addr()]).logger(logger).start().unwrap();
    for _ in 0..300 {
        for status in [(); 5].map(|()| client.status()) {
            status.wait().unwrap();
        }
    }
    Service::new(client).put("/a", "1").wait().unwrap();
    // The client logs this message for each connection that it makes, so it has never reconnected.
    assert_eq!(log.levels_of("connected to").len(), 1);
}

#[test]
// On these targets, a process cannot wait for another thread after `main` has returned.
#[cfg(not(any(windows, target_env = "musl")))]
fn a_worker_that_returns_from_main_releases_its_lock_before_the_ttl() {
    use std::{
        io::{BufRead as _, BufReader},
        process::{Command, Stdio},
    };

    use quorate::{Consistency, tree::List};
    use testkit::example;

    use super::fixture::{LONG_TTL, wait_until};

    let worker = example::executable("returning_worker");
    let (_cluster, member) = Members::single();
    let address = member.transport().local_addr().to_string();
    // A style selects what owns the worker's znode: a lock's guard, a task on a tokio runtime, or a
    // registration beside a blocking job. A client that did not wait at its exit would still close
    // its session in time now and then, so each style is tried five times.
    concurrently(["guard", "task", "blocking"], |style| {
        for round in 0..5 {
            let parent = format!("/{style}-{round}");
            let mut child = Command::new(&worker)
                .args([style, &address, &parent, &LONG_TTL.as_secs().to_string()])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            let ephemerals = || {
                let list = List::of(path(&parent));
                member.client().list(list, Consistency::Linearizable).wait().unwrap().children.len()
            };
            let mut line = String::new();
            BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
            assert_eq!(line, "holding\n");
            assert_eq!(ephemerals(), 1);
            // `wait` closes the worker's standard input, which makes it return.
            assert!(child.wait().unwrap().success());
            wait_until(|| ephemerals() == 0);
        }
    });
}
