//! The `serve` command: a server for ZooKeeper clients that reads an existing `zoo.cfg` and `myid`.

mod dynamic_config;
mod endpoints;
pub(crate) mod server;
pub(crate) mod zoo_cfg;
mod zookeeper_metrics;

use clap::Args;

use crate::{cluster::Cluster, console, failure::Failure};
use dynamic_config::DynamicConfig;
use server::{ListenAddress, Named, Options};
use zoo_cfg::ZooCfg;

#[derive(Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct Serve {
    #[command(flatten)]
    options: Options,
    /// Address to listen on for HTTP requests to /metrics, /alive and /ready
    #[arg(long, env = "QUORATE_HTTP", value_name = "HOST:PORT", help_heading = "Server")]
    #[arg(value_parser = Named(server::address))]
    http: Option<ListenAddress>,
    /// Keys of zoo.cfg to ignore, such as a restriction that this server cannot enforce
    #[arg(long, env = "QUORATE_IGNORE_SETTING", value_name = "KEY,..", value_delimiter = ',')]
    #[arg(help_heading = "Security", allow_hyphen_values = true)]
    ignore_setting: Vec<String>,
}

impl Serve {
    pub(crate) fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let Self { mut options, mut http, ignore_setting } = self;
        let stop = server::process::prepare().map_err(Failure::failed)?;
        if let Some(file) = &cluster.config {
            let cfg = ZooCfg::read(file, &ignore_setting, options)?;
            for remark in &cfg.remarks {
                console::log(format_args!("{}: {remark}", file.display()));
            }
            if http.is_some() && cfg.http.is_some() {
                let warning = "warning: metricsProvider.*: ignored; --http takes precedence";
                console::log(format_args!("{}: {warning}", file.display()));
            }
            http = http.or_else(|| cfg.http.clone());
            // The start fails if the file restricts access in a way that this server cannot
            // enforce. TLS for metrics is such a restriction only if there is an HTTP port.
            let enforced = cfg.check_restrictions(http.is_some());
            enforced.map_err(|why| Failure::in_file(file, why))?;
            // The remaining restrictions concern features that are off, so a warning is enough.
            for warning in cfg.unused_restrictions() {
                console::log(format_args!("{}: {warning}", file.display()));
            }
            options = cfg.options;
        }
        let probes = http
            .map(|address| endpoints::spawn(&address, &stop))
            .transpose()
            .map_err(Failure::failed)?;
        let mut dynamic_config = DynamicConfig::new(&options);
        // The main loop calls this with each status, and with `None` while no member is open.
        // `recorded` has the addresses of the members for `/zookeeper/config`.
        let mut observe = |seen: Option<server::Observation<'_>>| {
            if let Some(probes) = &probes {
                probes.observe(seen);
            }
            if let Some(seen) = seen {
                dynamic_config.update(seen.status, seen.recorded);
            }
        };
        server::run(&options, &stop, &mut observe)
            .map_err(|error| Failure::failed(console::line(&error.to_string())))
    }
}

const AFTER_HELP: &str = "\
Flags override environment variables, which override zoo.cfg.

Start with a zoo.cfg:      quorate serve --config /etc/zookeeper/conf/zoo.cfg
Start a standalone server: quorate serve --id 1 --client 127.0.0.1:2181 --data DIR
Then, on the first start:  quorate init --data DIR";
