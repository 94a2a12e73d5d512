//! The `import` command: copies ZooKeeper's data into a new store, or into a running cluster.

mod fetch;
mod importer;
mod offline;
mod state;

use std::{
    net::TcpListener,
    path::{Path, PathBuf},
};

use clap::Args;
use quorate::NodeId;

use crate::{
    cluster::{Cluster, read_password},
    console,
    failure::Failure,
    platform, properties,
    serve::{
        server::{self, Named, exposure::ANONYMOUS_STEPS, listen::look_up, trust::SECRET_STEPS},
        zoo_cfg::ZooCfg,
    },
};
use importer::{ends::Source, files};
pub(crate) use importer::{files::last_change, policy::is_digest_id};

#[derive(Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct Import {
    #[command(flatten)]
    importer: importer::Options,
    /// User at --from, if that is not the one in --user; requires --from-password-file
    #[arg(long, value_name = "NAME", requires = "from_password_file")]
    from_user: Option<String>,
    /// File with the password for --from-user
    #[arg(long, value_name = "FILE", requires = "from_user")]
    from_password_file: Option<PathBuf>,
    /// Data directory to create instead of writing to --to [zoo.cfg: dataDir, plus /quorate]
    #[arg(long, env = "QUORATE_DATA", value_name = "DIR")]
    data: Option<PathBuf>,
    /// Id of the server that will use that directory [zoo.cfg: the file myid]
    #[arg(long, env = "QUORATE_ID", value_name = "N", value_parser = Named(server::id))]
    id: Option<NodeId>,
    /// Name of the new ensemble, as for `serve` [default: zookeeper]
    #[arg(long, value_name = "NAME", conflicts_with = "to")]
    #[arg(value_parser = server::Named(server::cluster_name))]
    cluster_name: Option<String>,
    /// Maximum size of a znode's data in that directory [default: 1048575]
    #[arg(long, env = "QUORATE_JUTE_MAXBUFFER", value_name = "BYTES")]
    #[arg(value_parser = Named(server::packet_bytes))]
    jute_maxbuffer: Option<usize>,
    /// Whether `serve` will get this option, if it is not in zoo.cfg [default: no]
    #[arg(long, env = "QUORATE_ALLOW_ANONYMOUS_CLIENTS", value_name = "yes|no")]
    #[arg(value_parser = Named(server::values::yes), num_args = 0..=1)]
    #[arg(default_missing_value = "yes")]
    allow_anonymous_clients: Option<bool>,
}

impl Import {
    pub(crate) fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let Self { mut importer, data, id, cluster_name, jute_maxbuffer, .. } = self;
        importer.policy.check().map_err(Failure::usage)?;
        importer.to_login = cluster.login()?.map(|(user, password)| format!("{user}:{password}"));
        importer.from_login = match self.from_user.zip(self.from_password_file) {
            Some((user, file)) => Some(format!("{user}:{}", read_password(&file)?)),
            None => importer.to_login.clone(),
        };
        if importer.to.is_some() {
            return importer.run().map_err(Failure::failed);
        }
        // The new store must be one that `quorate serve` opens, so its options are read in the same
        // way.
        let mut options =
            server::Options { id, data, cluster_name, jute_maxbuffer, ..Default::default() };
        options.allow_anonymous_clients = self.allow_anonymous_clients;
        options.secret_file.clone_from(&cluster.secret_file);
        options.certificate.clone_from(&cluster.certificate);
        if let Some(file) = &cluster.config {
            // No key of the file is ignored, and the options above take precedence over it.
            let cfg = ZooCfg::read(file, &[], options)?;
            // This is no error, because `serve` may get the option that the message names.
            if let Err(refusal) = cfg.check_restrictions(cfg.http.is_some()) {
                console::log(format_args!("warning: `quorate serve` refuses this file: {refusal}"));
            }
            options = cfg.options;
            importer.policy.trust_empty_snapshot |= trusts_empty_snapshot(file)?;
            // The operator must learn of this before stopping ZooKeeper, and not from `serve`.
            options.check_ports().map_err(Failure::failed)?;
        } else {
            note_requirements(&options);
        }
        let Some((id, data)) = options.id.zip(options.data.as_deref()) else {
            return Err(Failure::usage("name the target with --config, --data and --id, or --to"));
        };
        // The importing server becomes the new cluster's first voter, so it must not be an
        // observer, which is ZooKeeper's word for a learner.
        if options.is_observer(id) {
            return Err(Failure::usage("this server is an observer: import on a participant"));
        }
        // The owner of ZooKeeper's `dataDir`, if there is one, shows which user runs the server.
        warn_of_other_owner(options.zoo_cfg.data_dir.as_deref().unwrap_or(data));
        // Without `--from` or `--from-data`, the source is the ZooKeeper that the zoo.cfg
        // describes.
        let source = || match (&options.zoo_cfg.data_dir, &importer.from, &importer.from_data) {
            (Some(data_dir), None, None) => {
                check_stopped(&options)?;
                let log = importer.from_log.as_ref().or(options.zoo_cfg.data_log_dir.as_ref());
                Ok(Source::Files(files::read_server(
                    data_dir,
                    log.unwrap_or(data_dir),
                    &importer.policy,
                )?))
            }
            _ => importer.source(),
        };
        offline::import(&importer, source, data, options.cluster(), id, options.limits())
            .map_err(Failure::failed)?;
        console::log(format_args!(
            "imported into {}: start `quorate serve` on all servers, and do not import on the \
             others, which join this one",
            data.display()
        ));
        Ok(())
    }
}

/// Names the settings that `serve` may demand, for an import that has no `zoo.cfg` to check.
fn note_requirements(options: &server::Options) {
    if !options.has_member_credentials() {
        console::log(format_args!(
            "note: the servers of an ensemble need a secret or certificates. {SECRET_STEPS}"
        ));
    }
    if options.allow_anonymous_clients != Some(true) {
        console::log(format_args!(
            "note: by default, a client port beyond loopback must require the certificates of \
             clients. {ANONYMOUS_STEPS}"
        ));
    }
}

/// Warns if `dir` belongs to another user, who is probably the one that runs the server.
fn warn_of_other_owner(dir: &Path) {
    if let Some((owner, user)) = platform::file::other_owner(dir) {
        console::log(format_args!(
            "warning: {} belongs to user {owner}, but the import runs as user {user}: change the \
             owner of the new store, or import as the user of the server",
            dir.display()
        ));
    }
}

/// Returns the value of ZooKeeper's setting for logs without a snapshot.
fn trusts_empty_snapshot(zoo_cfg: &Path) -> Result<bool, Failure> {
    // As in Java, the last line with a key counts.
    let setting =
        properties::read(zoo_cfg)?.into_iter().rfind(|(key, _)| key == "snapshot.trust.empty");
    Ok(setting.is_some_and(|(_, value)| value.trim().eq_ignore_ascii_case("true")))
}

/// Fails if a client port is in use, because a running ZooKeeper may still accept writes.
fn check_stopped(options: &server::Options) -> Result<(), String> {
    for port in options.client.iter().chain(&options.secure_client) {
        let is_taken = |address| {
            TcpListener::bind(address)
                .is_err_and(|error| error.kind() == std::io::ErrorKind::AddrInUse)
        };
        if look_up(&port.value).unwrap_or_default().into_iter().any(is_taken) {
            return Err(format!(
                "{} {} is in use: stop the server first, or name a copy of its files with \
                 --from-data",
                port.name, port.value
            ));
        }
    }
    Ok(())
}

const AFTER_HELP: &str = "\
Replace a stopped ZooKeeper: quorate import --config /etc/zookeeper/conf/zoo.cfg
Copy into a running cluster: quorate import --from-data DIR --to HOST:PORT";
