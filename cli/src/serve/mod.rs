//! The `serve` command: a server for ZooKeeper clients that reads an existing `zoo.cfg` and `myid`.

#[path = "../../../examples/zookeeper_server/server/mod.rs"]
mod server;
mod zoo_cfg;

use std::{env, path::Path};

use clap::Args;

use crate::{cluster::Cluster, ended::Failure, properties};
use zoo_cfg::ZooCfg;

#[derive(Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct Serve {
    /// Server options. They override the environment, which overrides zoo.cfg
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "OPTION")]
    options: Vec<String>,
}

impl Serve {
    pub(crate) fn run(mut self, cluster: &Cluster) -> Result<(), Failure> {
        let usage = server::usage();
        if self.options.iter().any(|it| it == "--help" || it == "-h") {
            return crate::print::say(&usage);
        }
        // clap does not parse a `--config` that follows a server option.
        let behind = take(&mut self.options, "--config")?;
        let config = behind.as_deref().map(Path::new).or(cluster.config.as_deref());
        let mut all = Vec::new();
        if let Some(file) = config {
            let ZooCfg { options, remarks } = ZooCfg::read(file)?;
            remarks.iter().for_each(|it| eprintln!("{}: {it}", file.display()));
            all.extend(options);
        }
        for name in usage.split([' ', '[']).filter_map(|it| it.strip_prefix("--")) {
            let variable = format!("QUORATE_{}", name.to_uppercase().replace('-', "_"));
            if let Ok(value) = env::var(variable) {
                all.extend([format!("--{name}"), value]);
            }
        }
        all.extend(cluster.trust());
        all.extend(self.options);
        server::run(&all).map_err(Failure::failed)
    }
}

/// Removes the option `name` from the server's options, and returns its value.
fn take(options: &mut Vec<String>, name: &str) -> Result<Option<String>, Failure> {
    let is_it =
        |it: &String| it == name || it.strip_prefix(name).is_some_and(|it| it.starts_with('='));
    let Some(at) = options.iter().position(is_it) else { return Ok(None) };
    let option = options.remove(at);
    match option.split_once('=') {
        Some((_, value)) => Ok(Some(value.to_owned())),
        None if at < options.len() => Ok(Some(options.remove(at))),
        None => Err(Failure::usage(format!("{name} requires a value"))),
    }
}

const AFTER_HELP: &str = "\
Start with a zoo.cfg:      quorate serve --config /etc/zookeeper/conf/zoo.cfg
Start a standalone server: quorate serve --id 1 --client 127.0.0.1:2181 --data DIR
List all server options:   quorate serve -- --help";
