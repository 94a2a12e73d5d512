//! An anchor in a row of a PostgreSQL table.
//!
//! Each call is one simple query, which the server runs as one transaction. That protocol has no
//! parameters, so values are quoted. A transaction of several messages would keep the row locked if
//! its client were cut off, and settings of the session would leak through a pooler.

mod hosts;

use std::{
    error::Error as StdError,
    fmt,
    future::{pending, ready},
    io::{self, ErrorKind},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures_util::{
    TryFutureExt as _,
    future::{BoxFuture, select},
};
use postgres_protocol::escape::escape_literal;
use quorate::member::Anchor;
use tokio::time::sleep;
use tokio_postgres::{
    Client, Config, Error, SimpleQueryMessage, Socket,
    config::TargetSessionAttrs,
    error::SqlState,
    tls::{MakeTlsConnect, TlsConnect},
};

use crate::{
    link::{Link, Slot, Task},
    refusals::{Refusals, UNCHANGED},
    report::with_causes,
};

/// An [`Anchor`] that keeps its record in a row of the table `quorate_anchors`.
///
/// Create the table in a schema on the user's search path, and grant `SELECT`, `INSERT` and
/// `UPDATE` on it:
///
/// ```sql
/// CREATE TABLE quorate_anchors (name text PRIMARY KEY, record text NOT NULL);
/// ```
///
/// Calls fail with [`ErrorKind::NotFound`] while the table is missing. It is never created here,
/// because an instance with the wrong database would then found a second cluster.
///
/// The anchor has one connection. It connects at the first call, and again after a lost connection,
/// an error or a dropped call. Connecting may take up to 30 s, even if the call is dropped, and the
/// next call makes a second attempt meanwhile. Once connected, each call is one round trip. Behind
/// a pooler, the anchor needs a pool that the application does not use, because a call fails if it
/// waits for 5 s behind the application's queries.
///
/// **The row must never return to an earlier value**, so a standby that can be promoted must be
/// synchronous. Writes use `synchronous_commit = on`, whatever the server's default is.
///
/// ```no_run
/// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
/// use quorate_anchors::PostgresRow;
///
/// let config = "host=database user=orders".parse()?;
/// let member = quorate::Member::builder("orders")
///     .data("/data")
///     .listen("0.0.0.0:7001")
///     .secret(quorate::tcp::ClusterSecret::from_file("/etc/orders.secret")?)
///     .anchor(PostgresRow::new(config, tokio_postgres::NoTls, "orders"), tokio::spawn, &[])
///     .start()?;
/// # Ok(()) }
/// ```
///
/// # TLS
///
/// In place of `NoTls`, pass a connector, such as `MakeRustlsConnect` of `tokio-postgres-rustls`
/// 0.13. Build its configuration with `ClientConfig::builder_with_provider`, because
/// `ClientConfig::builder` panics if the build has two crypto providers and no default.
///
/// # pgbouncer
///
/// pgbouncer pools by database entry and user, so add an entry, and name that in the anchor's URL:
///
/// ```ini
/// [databases]
/// orders = host=database dbname=orders
/// orders_anchor = host=database dbname=orders pool_mode=transaction pool_size=2
/// ```
///
/// Leave room for this pool in pgbouncer's `max_user_connections` and the server's
/// `max_connections`. The pool modes `session`, `transaction` and `statement` are tested. In
/// `session` mode, the pool needs two connections for each instance, because a slow attempt to
/// connect is followed by a second one.
pub struct PostgresRow {
    name: String,
    /// Returns a future that opens a connection. It does nothing until it is polled.
    connect: Box<dyn Fn() -> Connecting + Send + Sync>,
    /// Keeps the connection between calls. It opens a new one in a task, which goes on if the
    /// member drops the call.
    link: Link<Connection>,
    /// The latest error of connecting that no call has returned. An attempt to connect can outlive
    /// its call, and then leaves its error here.
    unreported: Slot<Failure>,
    /// Its conditions are records.
    refusals: Refusals<Option<String>>,
}

impl PostgresRow {
    /// Uses the row `name`, which all instances of one cluster must share, and no others.
    ///
    /// `tls` is any connector that [`Config::connect`] accepts. Of several hosts in `config`, the
    /// first that accepts writes is used. A host that hangs delays the other hosts by at most 2 s,
    /// and an address that hangs delays the other addresses of its host by as much. The default of
    /// `connect_timeout` is 2 s.
    ///
    /// If the password can change or expire, use [`from_fn`](Self::from_fn).
    pub fn new<T>(config: Config, tls: T, name: impl Into<String>) -> Self
    where
        T: MakeTlsConnect<Socket> + Clone + Send + Sync + 'static,
        T::Stream: Send,
        T::TlsConnect: Send,
        <T::TlsConnect as TlsConnect<Socket>>::Future: Send,
    {
        Self::from_fn(move || ready(Ok(config.clone())), tls, name)
    }

    /// Calls `config` for each new connection, and is otherwise like [`new`](Self::new).
    ///
    /// Use this for a password that is rotated, or a token that expires. Every configuration must
    /// lead to the same table. If `config` fails, the member reports its error and tries again, so
    /// the error must not contain a secret. Its future may be dropped, and two may run at once.
    ///
    /// ```no_run
    /// # async fn fetch_token() -> std::io::Result<String> { unimplemented!() }
    /// use quorate_anchors::PostgresRow;
    /// use tokio_postgres::{Config, NoTls};
    ///
    /// let current = || async {
    ///     let mut config: Config = "host=database user=orders".parse()?;
    ///     config.password(fetch_token().await?);
    ///     Ok(config)
    /// };
    /// let anchor = PostgresRow::from_fn(current, NoTls, "orders");
    /// ```
    pub fn from_fn<C, F, T>(config: C, tls: T, name: impl Into<String>) -> Self
    where
        C: Fn() -> F + Send + Sync + 'static,
        F: Future<Output = Result<Config, Box<dyn StdError + Send + Sync>>> + Send + 'static,
        T: MakeTlsConnect<Socket> + Clone + Send + Sync + 'static,
        T::Stream: Send,
        T::TlsConnect: Send,
        <T::TlsConnect as TlsConnect<Socket>>::Future: Send,
    {
        let unreported = Slot::new(None);
        let failures = unreported.clone();
        let source = Arc::new(config);
        let connect = move || -> Connecting {
            let source = Arc::clone(&source);
            let tls = tls.clone();
            let failures = failures.clone();
            Box::pin(async move {
                let result = match source().await {
                    Ok(config) => Connection::open(config, tls, &failures).await,
                    Err(error) => Err(Failure::of_configuration(&*error)),
                };
                match &result {
                    // The errors of the hosts that were tried first no longer matter.
                    Ok(_) => drop(failures.take()),
                    Err(failure) => failures.put(failure.clone()),
                }
                result
            })
        };
        Self {
            name: name.into(),
            connect: Box::new(connect),
            link: Link::new(),
            unreported,
            refusals: Refusals::None,
        }
    }

    /// Runs `statement`, and returns the first column of its row, if it has one.
    async fn query(&mut self, statement: &str) -> Result<Option<String>, Failure> {
        let statements = format!("{SETTINGS} {statement}");
        let request = move |connection: Connection| async move {
            let messages = connection.client.simple_query(&statements).await?;
            Ok((connection, messages))
        };
        let is_open = |connection: &Connection| !connection.client.is_closed();
        let call = self.link.call(is_open, (self.connect)(), request);
        // Shortly before the member drops the call, return any known error of connecting, which
        // says more than a timeout. Without one, the call goes on.
        let report = async {
            sleep(REPORT_DELAY).await;
            let Some(failure) = self.unreported.take() else { return pending().await };
            Err(failure)
        };
        let result = select(pin!(call), pin!(report)).await.factor_first().0;
        // An earlier error must not be reported after this newer result.
        self.unreported.take();
        for message in result? {
            if let SimpleQueryMessage::Row(row) = message {
                return Ok(row.try_get(0)?.map(str::to_owned));
            }
        }
        Ok(None)
    }

    fn explain(&self, verb: &str, failure: &Failure) -> io::Error {
        let (kind, remedy) = match failure.code.as_ref() {
            Some(&SqlState::UNDEFINED_TABLE) => (
                ErrorKind::NotFound,
                "; run CREATE TABLE quorate_anchors (name text PRIMARY KEY, record text NOT NULL)",
            ),
            Some(&SqlState::INSUFFICIENT_PRIVILEGE) => (
                ErrorKind::PermissionDenied,
                "; the user must have SELECT, INSERT and UPDATE on the table",
            ),
            _ => (ErrorKind::Other, ""),
        };
        let name = &self.name;
        let cause = &failure.cause;
        io::Error::new(kind, format!("cannot {verb} the PostgreSQL row {name:?}: {cause}{remedy}"))
    }
}

impl Anchor for PostgresRow {
    async fn read(&mut self) -> io::Result<Option<String>> {
        let name = escape_literal(&self.name);
        let statement = format!("SELECT record FROM quorate_anchors WHERE name = {name}");
        let record = self.query(&statement).await.map_err(|error| self.explain("read", &error))?;
        self.refusals.note_read(record.clone());
        Ok(record)
    }

    async fn replace(&mut self, old: Option<&str>, new: &str) -> io::Result<bool> {
        let name = escape_literal(&self.name);
        let new = escape_literal(new);
        let statement = match old.map(escape_literal) {
            Some(old) => format!(
                "UPDATE quorate_anchors SET record = {new} \
                 WHERE name = {name} AND record = {old} RETURNING name"
            ),
            // `ON CONFLICT (name)` fails in a table that lacks the primary key. In such a table,
            // every founder could otherwise insert a row of its own.
            None => format!(
                "INSERT INTO quorate_anchors (name, record) VALUES ({name}, {new}) \
                 ON CONFLICT (name) DO NOTHING RETURNING name"
            ),
        };
        // `RETURNING` yields a row only if the statement has changed one.
        let row = self.query(&statement).await.map_err(|error| self.explain("write", &error))?;
        if row.is_some() {
            self.refusals.note_write();
            return Ok(true);
        }
        if self.refusals.may_be_race(old.map(str::to_owned)) {
            return Ok(false);
        }
        // The server skips such a row without an error.
        let cause = format!("{UNCHANGED}; check the table for row-level security and triggers");
        Err(self.explain("write", &Failure { code: None, cause }))
    }
}

impl fmt::Debug for PostgresRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresRow").field("name", &self.name).finish_non_exhaustive()
    }
}

type Connecting = BoxFuture<'static, Result<Connection, Failure>>;

struct Connection {
    client: Client,
    /// The task that owns the socket. It is aborted on drop, because it would otherwise keep the
    /// socket open until it has received all responses.
    _task: Task,
}

impl Connection {
    /// Puts the error of each host in `failures` at once, because another host may hang.
    async fn open<T>(mut config: Config, tls: T, failures: &Slot<Failure>) -> Result<Self, Failure>
    where
        T: MakeTlsConnect<Socket> + Clone,
        T::Stream: Send + 'static,
    {
        config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        if config.get_connect_timeout().is_none() {
            config.connect_timeout(CONNECT_TIMEOUT);
        }
        let attempt = |host: Config| {
            let tls = tls.clone();
            async move { host.connect(tls).await }.inspect_err(|error| {
                // This text is reported only while another host still hangs. That host may be the
                // real cause, if the one that has failed is only a standby.
                let cause = with_causes(error) + "; another host does not answer";
                failures.put(Failure { code: error.code().cloned(), cause });
            })
        };
        let (client, socket) = hosts::connect(&config, attempt).await?;
        Ok(Self { client, _task: Task(tokio::spawn(socket).abort_handle()) })
    }
}

/// The reason why a call has failed.
#[derive(Clone)]
struct Failure {
    code: Option<SqlState>,
    cause: String,
}

impl Failure {
    fn of_configuration(error: &dyn StdError) -> Self {
        Self { code: None, cause: format!("cannot get the configuration: {}", with_causes(error)) }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self { code: error.code().cloned(), cause: with_causes(&error) }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self { code: None, cause: with_causes(&error) }
    }
}

/// The time after which a call that is still connecting returns the error of a host. A member drops
/// a call after 5 s, and would then report only a timeout.
const REPORT_DELAY: Duration = Duration::from_millis(4500);

/// A member drops a call after 5 s, so an unreachable host must fail sooner to be reported.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The start of every transaction. Its three settings prevent these failures, in order:
///
/// - At a stricter isolation level, the loser of a race would get an error.
/// - A crash of the server could roll back an asynchronous commit.
/// - A server process that waits for a lock does not notice that its client has gone, so dropped
///   calls would use up the database's connections. The 4 s end before a member drops its call.
const SETTINGS: &str = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; \
    SET LOCAL synchronous_commit = on; \
    SET LOCAL lock_timeout = '4s';";
