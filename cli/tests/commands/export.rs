//! `export`, `load` and `ls -r`, and the commands that must not destroy data by accident.

use std::{fs, process::Output, time::Duration};

use quorate::{
    Client, Service,
    tree::{Acl, CreateMode, DigestId, Grant, Principal, Rights},
};

use crate::{Server, processes::assert_exit};

fn as_super(server: &Server, arguments: &[&str]) -> Output {
    let login = ["--user", "super", "--password-file", &server.path("password")];
    server.run(&[&login[..], arguments].concat())
}

fn export(server: &Server, arguments: &[&str]) -> String {
    let output = as_super(server, &[&["export"], arguments].concat());
    assert_exit(&output, 0, "");
    String::from_utf8(output.stdout).expect("JSON is text")
}

fn service(server: &Server) -> Service {
    let client = Client::connect([format!("127.0.0.1:{}", server.peer)]).user("super", "test");
    Service::new(client.start().expect("the address is valid"))
}

#[test]
fn an_export_and_a_labelled_backup_of_0_10_are_read_whole() {
    let stored = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/stores/0.10/commands");
    let [backup, file] = ["backup", "export.jsonl"].map(|name| format!("{stored}/{name}"));
    let lines = fs::read_to_string(&file).unwrap();
    let server = Server::start();
    assert_exit(&as_super(&server, &["load", &file]), 0, "");
    assert_eq!(export(&server, &["/app"]), lines);
    assert_eq!(export(&server, &["/app", "--backup", &backup]), lines);
    // Only the label has the cluster's name.
    assert_exit(&server.run(&["restore", &backup, "--data", &server.path("new")]), 0, "orders");
}

#[test]
fn a_round_trip_keeps_values_acls_and_ttls() {
    let [from, to] = [Server::start(), Server::start()];
    let service = service(&from);
    let create = |path: &str, data: &'static [u8], mode| {
        let path: quorate::Path = path.parse().unwrap();
        service.client().create(&path, data, mode).wait().unwrap();
    };
    let writes = (0..300).map(|number| service.put(format!("/app/eu/many/{number}"), "\u{1b}\n"));
    Vec::from_iter(writes).into_iter().for_each(|write| write.wait().unwrap());
    create("/app/eu/binary", &[0, 200, 255], CreateMode::Persistent);
    create("/app/eu/cache", b"x", CreateMode::Ttl(Duration::from_secs(3_600)));
    create("/app/eu/box", b"", CreateMode::Container);
    create("/app/eu/box/secret", b"s", CreateMode::Persistent);
    let _registration = service.register("/app/eu/box", "alive").wait().unwrap();
    let reader = Grant { principal: Principal::World, rights: Rights::READ };
    let owner = Principal::Digest(DigestId::of_password("ann", "x").unwrap());
    let acl = Acl::new([reader, Grant { principal: owner, rights: Rights::ALL }]).unwrap();
    service.client().set_acl(&"/app/eu/box/secret".parse().unwrap(), acl, None).wait().unwrap();

    assert_eq!(from.say(&["ls", "-r", "/app/eu/many"]).lines().next(), Some("/app/eu/many/0"));
    assert_exit(&from.run(&["ls", "-r", "/missing"]), 3, "/missing");
    assert_exit(&from.run(&["export", "/missing"]), 3, "/missing");
    assert_exit(&from.run(&["export", "/app"]), 1, "requires permission 'a'");
    let lines = export(&from, &["/app/eu"]);
    assert_eq!(lines.lines().count(), 306);
    for part in [r#""base64":"AMj/""#, r#""ttl_ms":3600000"#, r#""container":true"#, "digest:ann:"]
    {
        assert!(lines.contains(part), "{part}");
    }
    assert_exit(&as_super(&from, &["backup", &from.path("backup")]), 0, "wrote");
    assert_eq!(export(&to, &["/app/eu", "--backup", &from.path("backup")]), lines);

    let file = to.path("lines");
    fs::write(&file, format!("\u{feff}{}\r\n", lines.replace('\n', "\r\n"))).unwrap();
    for said in ["created 307 znodes, replaced 0, left 0", "created 0 znodes, replaced 0, left 306"]
    {
        let output = as_super(&to, &["load", &file]);
        assert!(String::from_utf8_lossy(&output.stdout).starts_with(said), "{output:?}");
        assert_eq!(export(&to, &["/app/eu"]), lines);
    }

    to.say(&["rm", "/app/eu/binary"]);
    to.say(&["set", "/app/eu/cache", "x"]);
    to.say(&["acl", "/app/eu/many/9", "world:anyone:ra"]);
    assert_exit(&as_super(&to, &["load", &file]), 1, "line 5: /app/eu/cache exists with another");
    assert_exit(&to.run(&["get", "/app/eu/binary"]), 3, "");
    assert_exit(&as_super(&to, &["load", "--overwrite", &file]), 0, "");
    assert_eq!(export(&to, &["/app/eu"]), lines);
}

#[test]
fn a_bad_line_is_reported_before_anything_is_written() {
    let server = Server::start();
    let line = |path: &str| format!(r#"{{"path":"{path}","data":{{"text":""}}}}"#);
    let good: String = (0..200).map(|number| line(&format!("/a/b/{number}")) + "\n").collect();
    let huge = line("/c").replace(r#""""#, &format!("\"{}\"", "x".repeat(2 << 20)));
    for (bad, cause) in [
        (line("/c")[..20].to_owned(), "middle of JSON"),
        (line("c"), "invalid path"),
        (line("/a/b/7"), "listed twice"),
        (line("/a"), "after one of its descendants"),
        (line("/zookeeper/config"), "belongs to the cluster"),
        (line(&"/d".repeat(1_025)), "1025 levels"),
        (huge, "the cluster's limit is"),
    ] {
        fs::write(server.path("lines"), format!("{good}{bad}")).unwrap();
        let output = server.run(&["load", &server.path("lines")]);
        assert_exit(&output, 1, "line 201: ");
        assert_exit(&output, 1, cause);
    }
    fs::write(server.path("lines"), b"\xff\xfe{\0").unwrap();
    assert_exit(&server.run(&["load", &server.path("lines")]), 1, "UTF-16");
    assert_exit(&server.run(&["get", "/a"]), 3, "");
}

#[test]
fn rm_spares_the_claim_of_a_running_job() {
    let server = Server::start();
    let service = service(&server);
    let held = service.lock("/locks/report").acquire().wait().unwrap();
    let claim = server.say(&["ls", "-r", "/locks/report"]);
    for arguments in
        [&["rm", "-r", "/locks"][..], &["rm", claim.trim()], &["rm", "-r", claim.trim()]]
    {
        assert_exit(&server.run(arguments), 1, "quorate evict");
    }
    assert!(held.term().is_held());

    server.say(&["acl", "/hidden/inner", "world:anyone:cdw"]);
    assert_exit(&server.run(&["rm", "-r", "/hidden"]), 1, "--force");
    server.say(&["rm", "-r", "--force", "/locks"]);
}

#[test]
fn set_needs_a_value() {
    let server = Server::start();
    server.say(&["set", "/price", "12"]);
    assert_exit(&server.run(&["set", "/price"]), 2, "--file -");
    assert_eq!(server.say(&["get", "/price"]), "12");
}
