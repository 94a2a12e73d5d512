//! `PostgresRow` against the server that tests/deploy/test_anchors.py starts.
//!
//! Each test has a `Schema` of its own. Each further `host` and `port` of a `Config` adds a server
//! to try. Nothing listens at a `ports::socket_address`.
#![cfg(test)]

mod proxy;

use std::{
    env,
    io::ErrorKind,
    sync::{Arc, Mutex},
    time::Duration,
};

use quorate::{Member, member::Anchor};
use quorate_anchors::{PostgresRow, check};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use testkit::wait::DEADLINE;
use tokio::{
    io::{AsyncReadExt as _, copy_bidirectional},
    net::{TcpListener, TcpStream},
    select,
    time::timeout,
};
use tokio_postgres::{Client, Config, NoTls, config::SslMode};
use tokio_postgres_rustls::MakeRustlsConnect;

use self::proxy::{CALL_TIMEOUT, Proxy, SLOW, read_until};

#[tokio::test]
async fn it_conforms_with_any_name_and_leaves_other_rows_alone() {
    let schema = Schema::create("conforms").await;
    assert!(schema.anchor().replace(None, "neighbor").await.unwrap());
    schema.check(|| PostgresRow::new(schema.config(port()), NoTls, "it's a \\' name; --")).await;
    assert_eq!(schema.anchor().read().await.unwrap().unwrap(), "neighbor");
}

#[tokio::test]
async fn it_conforms_over_tls() {
    let schema = Schema::create("tls").await;
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(variable("TEST_POSTGRES_CA")).unwrap()).unwrap();
    #[expect(deprecated, reason = "kube uses ring, and a second provider takes long to build")]
    let provider = rustls::crypto::ring::default_provider();
    let tls = rustls::ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let mut config = schema.config(port());
    config.ssl_mode(SslMode::Require);
    let tls = MakeRustlsConnect::new(tls);
    schema.check(|| PostgresRow::new(config.clone(), tls.clone(), "checked")).await;
}

#[tokio::test]
async fn updates_that_the_database_skips_are_reported() {
    let schema = Schema::create("skipped").await;
    let mut anchor = schema.anchor();
    assert!(anchor.replace(None, "first").await.unwrap());
    // The row can be read, but no policy allows an update, which then finds no row.
    let setup = "ALTER TABLE quorate_anchors ENABLE ROW LEVEL SECURITY;
        CREATE POLICY reading ON quorate_anchors FOR SELECT USING (true)";
    schema.run(setup).await;
    assert!(!anchor.replace(Some("first"), "second").await.unwrap());
    assert_eq!(anchor.read().await.unwrap().unwrap(), "first");
    let error = anchor.replace(Some("first"), "second").await.unwrap_err().to_string();
    assert!(error.contains("although the record has not changed"), "{error}");
    assert!(error.contains("row-level security"), "{error}");
}

#[tokio::test]
async fn it_conforms_and_commits_synchronously_under_other_defaults() {
    let schema = Schema::create("other_defaults").await;
    // The constraint fails every write for which the anchor has not turned synchronous commits on.
    let setup = "ALTER ROLE other_defaults SET default_transaction_isolation = serializable;
        ALTER ROLE other_defaults SET standard_conforming_strings = off;
        ALTER ROLE other_defaults SET synchronous_commit = off;
        ALTER TABLE quorate_anchors ADD CHECK (current_setting('synchronous_commit') = 'on')";
    schema.run(setup).await;
    schema.check(|| PostgresRow::new(schema.config(port()), NoTls, "checked")).await;
}

#[tokio::test]
async fn it_conforms_through_pgbouncer_in_each_pool_mode() {
    let schema = Schema::create("pooled").await;
    let mut config = schema.config(variable("TEST_PGBOUNCER_PORT").parse().unwrap());
    // The script gives PgBouncer one database for each pool mode, with the name of that mode.
    for mode in ["session", "transaction", "statement"] {
        config.dbname(mode);
        schema.check(|| PostgresRow::new(config.clone(), NoTls, mode)).await;
    }
}

#[tokio::test]
async fn a_pool_of_its_own_is_not_starved_by_the_application() {
    // PgBouncer's databases `application` and `anchor` each have a pool of one connection. The open
    // transaction occupies that of `application`.
    let schema = Schema::create("crowded").await;
    let mut config = schema.config(variable("TEST_PGBOUNCER_PORT").parse().unwrap());
    let (application, connection) = config.dbname("application").connect(NoTls).await.unwrap();
    tokio::spawn(connection);
    application.batch_execute("BEGIN").await.unwrap();

    let mut starved = PostgresRow::new(config.clone(), NoTls, "orders");
    assert!(timeout(Duration::from_secs(1), starved.read()).await.is_err());
    config.dbname("anchor");
    let mut anchor = PostgresRow::new(config, NoTls, "orders");
    assert!(timeout(DEADLINE, anchor.replace(None, "first")).await.unwrap().unwrap());
}

#[tokio::test]
async fn each_call_is_one_round_trip() {
    let schema = Schema::create("round_trips").await;
    let proxy = Proxy::start(port(), Duration::ZERO).await;
    let mut anchor = PostgresRow::new(schema.config(proxy.port), NoTls, "orders");
    anchor.read().await.unwrap();
    proxy.take_round_trips();
    assert!(anchor.replace(None, "first").await.unwrap());
    assert!(anchor.replace(Some("first"), "second").await.unwrap());
    assert_eq!(anchor.read().await.unwrap().unwrap(), "second");
    assert_eq!(proxy.take_round_trips(), 3);
}

#[tokio::test]
async fn a_connection_is_established_even_if_that_outlasts_a_call() {
    let schema = Schema::create("slow").await;
    let proxy = Proxy::start(port(), SLOW).await;
    let mut anchor = PostgresRow::new(schema.config(proxy.port), NoTls, "orders");
    read_until(&mut anchor, Result::is_ok).await;
}

#[tokio::test]
async fn a_slow_host_is_not_given_up_because_another_refuses() {
    let schema = Schema::create("slow_second").await;
    let proxy = Proxy::start(port(), SLOW).await;
    let mut config = schema.config(testkit::ports::socket_address().port());
    config.host("127.0.0.1").port(proxy.port);
    read_until(&mut PostgresRow::new(config, NoTls, "orders"), Result::is_ok).await;
}

#[tokio::test]
async fn a_refusal_is_reported_even_if_it_outlasts_a_call() {
    // With this delay, not even the server's first response fits into a call.
    let proxy = Proxy::start(port(), 2 * SLOW).await;
    let mut anchor = PostgresRow::new(config("unknown", proxy.port), NoTls, "orders");
    read_until(&mut anchor, |result| {
        let Err(error) = result else { return false };
        error.to_string().ends_with("role \"unknown\" does not exist")
    })
    .await;
}

#[tokio::test]
async fn a_connection_that_hangs_in_its_handshake_does_not_delay_the_next() {
    let schema = Schema::create("handshake").await;
    let proxy = Proxy::start(port(), Duration::ZERO).await;
    let mut anchor = PostgresRow::new(schema.config(proxy.port), NoTls, "orders");
    proxy.freeze();
    for _ in 0..3 {
        assert!(timeout(Duration::from_millis(100), anchor.read()).await.is_err());
    }
    proxy.thaw();
    assert_eq!(timeout(DEADLINE, anchor.read()).await.unwrap().unwrap(), None);
}

#[tokio::test]
async fn each_connection_gets_the_current_password() {
    let schema = Schema::create("with_password").await;
    let password = Arc::new(Mutex::new(Ok("first")));
    let source = Arc::clone(&password);
    let current = move || {
        let password: Result<&str, &str> = *source.lock().unwrap();
        async move { Ok(config("with_password", port()).password(password?).clone()) }
    };
    let mut anchor = PostgresRow::from_fn(current, NoTls, "orders");
    schema.run("ALTER ROLE with_password PASSWORD 'first'").await;
    assert!(anchor.replace(None, "first").await.unwrap());

    // An open connection needs no password.
    *password.lock().unwrap() = Err("no token");
    schema.run("ALTER ROLE with_password PASSWORD 'second'").await;
    anchor.read().await.unwrap();

    // This ends the anchor's one connection, and waits up to 60 s until it is gone.
    let end = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = $1";
    assert_eq!(schema.admin.execute(end, &[&"with_password"]).await.unwrap(), 1);
    // This call may still use the lost connection.
    anchor.read().await.unwrap_err();
    let error = anchor.read().await.unwrap_err().to_string();
    assert!(error.contains("cannot get the configuration: no token"), "{error}");

    *password.lock().unwrap() = Ok("first");
    let error = anchor.read().await.unwrap_err().to_string();
    assert!(error.contains("password authentication failed"), "{error}");
    *password.lock().unwrap() = Ok("second");
    assert!(anchor.replace(Some("first"), "second").await.unwrap());
}

#[tokio::test]
async fn it_gets_past_hosts_that_hang_or_refuse() {
    let schema = Schema::create("hosts").await;
    // The kernel accepts the connections, as it does for a server that is frozen.
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let hangs = frozen.local_addr().unwrap().port();
    let refuses = testkit::ports::socket_address().port();
    // The first host always hangs, and the real server comes last, after `others`.
    for others in [vec![], vec![hangs, refuses, hangs, hangs]] {
        let mut config = schema.config(hangs);
        for port in others.into_iter().chain([port()]) {
            config.host("localhost").port(port);
        }
        // With this timeout, the read succeeds in time only if the anchor tries the next host while
        // an earlier one still hangs.
        config.connect_timeout(DEADLINE);
        let mut anchor = PostgresRow::new(config, NoTls, "orders");
        let read = async {
            loop {
                if let Ok(record) = timeout(CALL_TIMEOUT, anchor.read()).await {
                    return record.unwrap();
                }
            }
        };
        assert_eq!(timeout(DEADLINE, read).await.unwrap(), None);
    }
}

#[tokio::test]
async fn a_host_that_hangs_does_not_hide_the_error_of_another() {
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let hangs = frozen.local_addr().unwrap().port();
    for [first, second] in [[hangs, port()], [port(), hangs]] {
        let mut config = config("mistyped", first);
        config.host("127.0.0.1").port(second);
        let mut anchor = PostgresRow::new(config, NoTls, "orders");
        let error = timeout(DEADLINE, anchor.read()).await.unwrap().unwrap_err().to_string();
        assert!(error.contains("role \"mistyped\" does not exist"), "{error}");
        assert!(error.contains("another host does not answer"), "{error}");
    }
}

#[tokio::test]
async fn it_keeps_its_connection_and_replaces_a_lost_one() {
    let schema = Schema::create("lost").await;
    let mut anchor = schema.anchor();
    assert!(anchor.replace(None, "first").await.unwrap());
    // This ends the anchor's connection, and waits up to 60 s until it is gone. The count of 1
    // shows that the connection was kept after the call.
    let end = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = $1";
    assert_eq!(schema.admin.execute(end, &[&"lost"]).await.unwrap(), 1);
    // This call fails if the anchor has not noticed the loss yet.
    let _ = anchor.read().await;
    assert!(anchor.replace(Some("first"), "second").await.unwrap());
}

#[tokio::test]
async fn a_dropped_call_closes_its_silent_connection() {
    let schema = Schema::create("silent").await;
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let config = schema.config(proxy.local_addr().unwrap().port());
    let mut anchor = PostgresRow::new(config, NoTls, "orders");
    // After the read, nothing forwards this connection, so the next call gets no response.
    let mut silent = read_through(&proxy, &mut anchor).await;
    assert!(timeout(Duration::from_millis(100), anchor.read()).await.is_err());
    // The anchor must close it, and make a new connection for the next call.
    timeout(DEADLINE, silent.read_to_end(&mut Vec::new())).await.unwrap().unwrap();
    read_through(&proxy, &mut anchor).await;
}

#[tokio::test]
async fn the_server_ends_a_wait_for_a_lock() {
    let schema = Schema::create("blocked").await;
    let mut anchor = schema.anchor();
    schema.run("BEGIN; LOCK TABLE quorate_anchors").await;
    let error = timeout(DEADLINE, anchor.replace(None, "first")).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("lock timeout"), "{error}");
    schema.run("COMMIT").await;
    assert!(anchor.replace(None, "second").await.unwrap());
}

#[tokio::test]
async fn a_wrong_setup_is_an_error_with_its_cause() {
    let schema = Schema::create("setup").await;
    // The changes accumulate. The second restores the unique index that the first has dropped.
    for (change, kind, cause) in [
        (
            "ALTER TABLE quorate_anchors DROP CONSTRAINT quorate_anchors_pkey",
            ErrorKind::Other,
            "no unique",
        ),
        (
            "REVOKE INSERT ON quorate_anchors FROM setup;
            ALTER TABLE quorate_anchors ADD UNIQUE (name)",
            ErrorKind::PermissionDenied,
            "must have SELECT, INSERT and UPDATE",
        ),
        ("DROP TABLE quorate_anchors", ErrorKind::NotFound, "run CREATE TABLE"),
        (
            "ALTER ROLE setup SET default_transaction_read_only = on",
            ErrorKind::Other,
            "does not allow writes",
        ),
    ] {
        schema.run(change).await;
        let error = schema.anchor().replace(None, "first").await.unwrap_err();
        assert_eq!(error.kind(), kind, "{error}");
        assert!(error.to_string().contains(cause), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_finds_its_cluster_through_the_row_and_takes_it_over() {
    let schema = Schema::create("members").await;
    let data = tempfile::tempdir().unwrap();
    let start = |directory: &str| {
        Member::builder("orders")
            .data(data.path().join(directory))
            .listen(testkit::ports::socket_address())
            .anchor(schema.anchor(), tokio::spawn, &["/"])
            .start()
            .unwrap()
    };
    let first = start("first");
    timeout(DEADLINE, first.ready()).await.unwrap().unwrap();
    first.put("/setting", "kept").await.unwrap();
    let second = start("second");
    timeout(DEADLINE, second.ready()).await.unwrap().unwrap();
    // The stopping member hands its vote and its data over to the second.
    first.shutdown().await.unwrap();
    assert_eq!(second.get("/setting").await.unwrap().unwrap(), "kept");
    second.shutdown().await.unwrap();
}

/// A schema with the table, and a user of the same name with only the documented privileges.
struct Schema {
    name: &'static str,
    admin: Client,
}

impl Schema {
    async fn create(name: &'static str) -> Self {
        let (admin, connection) = config("postgres", port()).connect(NoTls).await.unwrap();
        tokio::spawn(connection);
        let setup = format!(
            "CREATE USER {name};
            CREATE SCHEMA {name};
            SET search_path = {name};
            CREATE TABLE quorate_anchors (name text PRIMARY KEY, record text NOT NULL);
            GRANT USAGE ON SCHEMA {name} TO {name};
            GRANT SELECT, INSERT, UPDATE ON quorate_anchors TO {name}"
        );
        admin.batch_execute(&setup).await.unwrap();
        Self { name, admin }
    }

    fn config(&self, port: u16) -> Config {
        config(self.name, port)
    }

    fn anchor(&self) -> PostgresRow {
        PostgresRow::new(self.config(port()), NoTls, "orders")
    }

    async fn run(&self, statements: &str) {
        self.admin.batch_execute(statements).await.unwrap();
    }

    /// Runs the conformance check on a row other than that of [`Self::anchor`].
    async fn check(&self, open: impl Fn() -> PostgresRow) {
        let delete = async || {
            self.run("DELETE FROM quorate_anchors WHERE name <> 'orders'").await;
            Ok(())
        };
        check(async || Ok(open()), delete).await.unwrap();
    }
}

/// Forwards a new connection for the time of one read, and returns it.
async fn read_through(proxy: &TcpListener, anchor: &mut PostgresRow) -> TcpStream {
    let mut accepted = None;
    let forward = async {
        let client = accepted.insert(proxy.accept().await?.0);
        let mut server = TcpStream::connect(("127.0.0.1", port())).await?;
        copy_bidirectional(client, &mut server).await
    };
    select! {
        read = timeout(DEADLINE, anchor.read()) => assert_eq!(read.unwrap().unwrap(), None),
        ended = forward => panic!("the connection has ended: {ended:?}"),
    }
    accepted.unwrap()
}

fn config(user: &str, port: u16) -> Config {
    format!("host=127.0.0.1 port={port} user={user} dbname=postgres").parse().unwrap()
}

/// Returns the port of the server itself, without a proxy or a pooler.
fn port() -> u16 {
    variable("TEST_POSTGRES_PORT").parse().unwrap()
}

fn variable(name: &str) -> String {
    env::var(name).expect("run this through tests/deploy/test_anchors.py")
}
