//! The `init` command, which asks a running founder for a new cluster through files in its data
//! directory (docs/design/identity.md, "The request").

use std::{
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use quorate::internal::numbered::FoundingCommand;

use crate::{
    cluster::directory,
    failure::Failure,
    print,
    rescue::{cannot_request, wait_until_taken},
};

#[derive(Args)]
pub(crate) struct Init {
    /// Data directory of one founder, which must be running
    #[arg(long, env = "QUORATE_DATA", value_name = "DIR")]
    data: PathBuf,
}

impl Init {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let dir = directory(&self.data)?;
        let request = FoundingCommand::submit(dir).map_err(|error| cannot_request(dir, &error))?;
        wait_until_taken(dir, || request.is_taken())?;

        let deadline = Instant::now() + TIMEOUT;
        let is_taken = loop {
            match request.answer().map_err(|error| cannot_request(dir, &error))? {
                Some(is_taken) => break is_taken,
                None if Instant::now() < deadline => thread::sleep(POLL_INTERVAL),
                None => return Err(Failure::failed("the member does not answer: see its log")),
            }
        };
        if is_taken {
            print::note("the cluster starts once all founders run, if that is within 10 minutes");
            return Ok(());
        }
        Err(Failure::failed(format!(
            "nothing has changed: the member in {} has the data of a cluster, has met one, or is \
             not a founder. `quorate status` shows its state",
            self.data.display()
        )))
    }
}

const TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
