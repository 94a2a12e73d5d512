//! Connects to one of several hosts, of which some may hang.
//!
//! tokio-postgres tries the hosts in turn, and its timeout covers only the TCP handshake, which the
//! kernel of a frozen server still completes. Here, each address gets an attempt of its own. The
//! attempts overlap, so that a slow host is not given up, and the last host is still reached within
//! the 5 s for which a member waits for a call to its anchor.

use std::{
    hash::{BuildHasher as _, RandomState},
    ops::Range,
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::{net::lookup_host, time::timeout};
use tokio_postgres::{
    Config,
    config::{Host, LoadBalanceHosts},
};

/// Calls `attempt` for the addresses of `config`, and returns the first success or the last error.
pub(super) async fn connect<T, E, F>(config: &Config, attempt: impl Fn(Config) -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let try_host = |host| async { race(addresses(host).await, &attempt).await };
    race(hosts(config), try_host).await
}

/// Returns the first success of `attempt` among `configs`, or the last error. The next attempt
/// starts when one fails, or after its share of [`SPREAD`], while the earlier ones go on.
async fn race<T, E, F>(mut configs: Vec<Config>, attempt: impl Fn(Config) -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let first = configs.first().expect("`hosts` and `addresses` return at least one");
    // The first attempt starts at once, so `SPREAD` is divided among the gaps between attempts.
    let share = SPREAD.div_f64((configs.len() - 1).max(1) as f64);
    let delay = first.get_connect_timeout().map_or(share, |limit| share.min(*limit));
    if first.get_load_balance_hosts() == LoadBalanceHosts::Random {
        // Sorting by a random key shuffles the hosts, as tokio-postgres would.
        configs.sort_by_cached_key(|_| RandomState::new().hash_one(()));
    }

    let mut waiting = configs.into_iter();
    let mut running = FuturesUnordered::new();
    loop {
        running.extend(waiting.next().map(&attempt));
        // `None` means that the delay has passed, and the next attempt is due.
        let ended = if waiting.len() > 0 {
            timeout(delay, running.next()).await.unwrap_or(None)
        } else {
            running.next().await
        };
        match ended {
            Some(Ok(connection)) => return Ok(connection),
            Some(Err(last)) if waiting.len() == 0 && running.is_empty() => return Err(last),
            Some(Err(_)) | None => {}
        }
    }
}

/// Returns a configuration for each host. If `config` cannot be split, it is returned whole, so
/// that tokio-postgres uses it or reports its error.
fn hosts(config: &Config) -> Vec<Config> {
    let names = config.get_hosts().len();
    let addresses = config.get_hostaddrs().len();
    let ports = config.get_ports().len();
    let count = names.max(addresses);
    // These are tokio-postgres's rules: names and addresses come in pairs if both are given, and
    // there is no port, one for all hosts, or one for each.
    let is_valid =
        count > 0 && [0, count].contains(&names.min(addresses)) && [0, 1, count].contains(&ports);
    // A later tokio-postgres may have a setting that `without_hosts` does not copy, such as one for
    // TLS. A copy with all hosts then differs from the original.
    if !is_valid || with_hosts(config, 0..count) != *config {
        return vec![config.clone()];
    }
    (0..count).map(|index| with_hosts(config, index..index + 1)).collect()
}

/// Returns a configuration for each address of a single host. Each keeps the name, for TLS.
async fn addresses(config: Config) -> Vec<Config> {
    let mut resolved = Vec::new();
    if let ([Host::Tcp(name)], []) = (config.get_hosts(), config.get_hostaddrs()) {
        // The lookup needs a port, which is not used.
        for address in lookup_host((name.as_str(), 0)).await.into_iter().flatten() {
            let mut single = config.clone();
            single.hostaddr(address.ip());
            resolved.push(single);
        }
    }
    // After a failed lookup, tokio-postgres repeats it and reports the error.
    if resolved.is_empty() { vec![config] } else { resolved }
}

/// Copies a valid `config` with only these hosts. `Config` has no method that removes one.
fn with_hosts(config: &Config, range: Range<usize>) -> Config {
    let mut copy = without_hosts(config);
    for host in config.get_hosts().get(range.clone()).unwrap_or_default() {
        match host {
            Host::Tcp(name) => copy.host(name),
            #[cfg(unix)]
            Host::Unix(path) => copy.host_path(path),
        };
    }
    for address in config.get_hostaddrs().get(range.clone()).unwrap_or_default() {
        copy.hostaddr(*address);
    }
    // A single port applies to all hosts.
    for port in config.get_ports().get(range).unwrap_or(config.get_ports()) {
        copy.port(*port);
    }
    copy
}

/// Copies all settings of `config` but its hosts, addresses and ports.
fn without_hosts(config: &Config) -> Config {
    let mut copy = Config::new();
    copy.ssl_mode(config.get_ssl_mode())
        .ssl_negotiation(config.get_ssl_negotiation())
        .channel_binding(config.get_channel_binding())
        .keepalives(config.get_keepalives())
        .keepalives_idle(config.get_keepalives_idle())
        .target_session_attrs(config.get_target_session_attrs())
        .load_balance_hosts(config.get_load_balance_hosts());
    config.get_user().map(|user| copy.user(user));
    config.get_password().map(|password| copy.password(password));
    config.get_dbname().map(|name| copy.dbname(name));
    config.get_options().map(|options| copy.options(options));
    config.get_application_name().map(|name| copy.application_name(name));
    config.get_connect_timeout().map(|limit| copy.connect_timeout(*limit));
    config.get_tcp_user_timeout().map(|limit| copy.tcp_user_timeout(*limit));
    config.get_keepalives_interval().map(|interval| copy.keepalives_interval(interval));
    config.get_keepalives_retries().map(|count| copy.keepalives_retries(count));
    copy
}

/// The time within which all hosts are tried, and likewise all addresses of a host. The last
/// address of the last host is thus tried after twice this time. That must be less than
/// [`REPORT_DELAY`](super::REPORT_DELAY), the time at which a call that is still connecting returns
/// the errors so far.
const SPREAD: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use tokio::time::sleep;

    use super::*;

    #[test]
    fn each_host_keeps_all_settings() {
        let settings = "user=u password=p dbname=d options=o application_name=a sslmode=require \
            sslnegotiation=direct channel_binding=require connect_timeout=1 tcp_user_timeout=2 \
            keepalives=0 keepalives_idle=3 keepalives_interval=4 keepalives_retries=5 \
            target_session_attrs=read-write load_balance_hosts=random";
        let parse = |hosts| format!("{hosts} {settings}").parse::<Config>().unwrap();
        // Each row has the settings for two hosts, and those that each host must get.
        for (both, each) in [
            ("host=a,/run", ["host=a", "host=/run"]),
            ("host=a,b port=1", ["host=a port=1", "host=b port=1"]),
            ("hostaddr=::1,::2 port=1,2", ["hostaddr=::1 port=1", "hostaddr=::2 port=2"]),
            ("host=a,b hostaddr=::1,::2", ["host=a hostaddr=::1", "host=b hostaddr=::2"]),
        ] {
            assert_eq!(hosts(&parse(both)), each.map(parse));
        }
        for invalid in ["", "host=a,b hostaddr=::1", "host=a,b,c port=1,2"] {
            assert_eq!(hosts(&parse(invalid)), [parse(invalid)]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_earlier_host_is_preferred_and_a_slow_one_is_not_given_up() {
        // Of two hosts, the second is tried after `SPREAD`, which is 2 s.
        assert_eq!(winner("", &[Ok(1), Ok(0)]).await, Ok(0));
        assert_eq!(winner("", &[Ok(20), Err(0)]).await, Ok(0));
        // The last of five is also tried after 2 s, which is before the first succeeds.
        assert_eq!(winner("", &[Ok(3), Ok(3), Ok(3), Ok(3), Ok(0)]).await, Ok(4));
        assert_eq!(winner("", &[Err(0), Err(0)]).await, Err(1));
    }

    #[tokio::test(start_paused = true)]
    async fn load_balancing_reaches_every_host() {
        let mut winners = BTreeSet::new();
        for _ in 0..100 {
            winners.insert(winner("load_balance_hosts=random", &[Ok(0), Ok(0)]).await);
        }
        assert_eq!(winners.len(), 2);
    }

    /// Connects to one mock host for each of `outcomes`, which succeeds or fails after that number
    /// of seconds. Returns the index of the host whose result `connect` has returned. The index
    /// travels as the host's port.
    async fn winner(settings: &str, outcomes: &[Result<u64, u64>]) -> Result<u16, u16> {
        let mut config: Config = settings.parse().unwrap();
        for index in (0..).take(outcomes.len()) {
            config.host("127.0.0.1").port(index);
        }
        let attempt = |config: Config| async move {
            let index = config.get_ports()[0];
            let outcome = outcomes[usize::from(index)];
            let (Ok(seconds) | Err(seconds)) = outcome;
            sleep(Duration::from_secs(seconds)).await;
            outcome.map(|_| index).map_err(|_| index)
        };
        connect(&config, attempt).await
    }
}
