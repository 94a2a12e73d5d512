//! The `acl` command, run by a user who is not a superuser.
//!
//! The letters of an ACL entry are its permissions: read, write, create, delete and admin. Changing
//! an ACL needs `a`, and the recursion of `-r` needs `r` to list children. The entry
//! `password:USER:FILE:LETTERS` admits the user whose password is in that file.

use std::fs;

use crate::{processes::assert_exit, server::Server};

const OPEN: &str = "world:anyone:rwcda\n";

#[test]
fn a_recursive_change_that_would_lock_out_its_own_client_changes_nothing() {
    let server = Server::start();
    server.say(&["set", "/orders/database", "x"]);
    let password = server.path("password");
    // The command is anonymous, so under this ACL it could no longer list `/orders`.
    let entry = format!("password:orders:{password}:rwcd");
    assert_exit(&server.run(&["acl", "-r", "/orders", &entry]), 1, "nothing was changed");
    assert_eq!(server.say(&["acl", "/orders"]), OPEN);

    // The same entry is accepted for a new znode and for a leaf, which the command need not list.
    server.say(&["acl", "-r", "/new", &entry]);
    server.say(&["set", "/leaf", "x"]);
    server.say(&["acl", "-r", "/leaf", &entry]);

    // As the user `orders`, the command keeps its access. Anonymous clients then lose theirs.
    server.say(&["--user", "orders", "--password-file", &password, "acl", "-r", "/orders", &entry]);
    assert_exit(&server.run(&["set", "/orders/database", "y"]), 1, "permission");
}

#[test]
fn a_recursive_change_that_fails_half_way_says_so() {
    let server = Server::start();
    server.say(&["set", "/orders/database", "x"]);
    // Without `a`, the child refuses the change that its parent has already taken.
    server.say(&["acl", "/orders/database", "world:anyone:rw"]);
    let output = server.run(&["acl", "-r", "/orders", "world:anyone:r"]);
    assert_exit(&output, 1, "/orders has the new ACL, but some of its descendants may still");
}

#[test]
fn a_recursive_change_reaches_each_znode_of_a_wide_and_branched_tree() {
    let server = Server::start();
    // This takes several pages of one parent, and several rounds of parents.
    let wide = (0..2_500).map(|number| format!("/tree/wide/{number}"));
    let branched = (0..300).map(|number| format!("/tree/{}/{number}", number / 2));
    let line = |path| format!("{}\n", serde_json::json!({ "path": path, "data": { "text": "" } }));
    let file = server.path("tree");
    fs::write(&file, wide.chain(branched).map(line).collect::<String>()).unwrap();
    server.say(&["load", &file]);
    let said = server.say(&["--json", "acl", "-r", "/tree", "world:anyone:ra"]);
    assert_eq!(serde_json::from_str::<serde_json::Value>(&said).unwrap()["znodes"], 2_952);
    assert_eq!(server.say(&["export", "/tree"]).matches("world:anyone:ra\"").count(), 2_952);
}

#[test]
fn a_listing_keeps_its_format_for_a_child_that_may_not_be_read() {
    let server = Server::start();
    server.say(&["set", "/orders/secret", "x"]);
    server.say(&["acl", "/orders/secret", "world:anyone:w"]);

    let line = server.say(&["ls", "--json", "/orders"]);
    let child: serde_json::Value = serde_json::from_str(&line).expect("a line of JSON");
    assert_eq!(child, serde_json::json!({ "name": "secret", "stat": null }));

    let table = server.say(&["ls", "--long", "/orders"]);
    let row = table.lines().nth(1).expect("a row below the header");
    assert_eq!(row.split_whitespace().collect::<Vec<_>>(), ["-", "-", "-", "-", "secret"]);
}

#[test]
fn an_empty_password_is_refused() {
    let server = Server::start();
    let file = server.path("empty");
    for content in ["", "\n"] {
        fs::write(&file, content).expect("written");
        let output = server.run(&["acl", "/", &format!("password:orders:{file}:rwcda")]);
        assert_exit(&output, 2, "must not be empty");
    }
    assert_eq!(server.say(&["acl", "/"]), OPEN);
}
