//! The `init` command, which asks a running founder for a new cluster through a file in its data
//! directory (docs/design/identity.md, "The request").

use std::{
    fs,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use quorate::internal::numbered::{FOUNDING_ANSWER, FOUNDING_REQUEST};

use crate::{
    cluster::directory,
    failure::Failure,
    print,
    rescue::{remove, submit},
};

#[derive(Args)]
pub(crate) struct Init {
    /// Data directory of one founder, which must be running
    #[arg(long, env = "QUORATE_DATA", value_name = "DIR")]
    data: PathBuf,
}

impl Init {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let answer = directory(&self.data)?.join(FOUNDING_ANSWER);
        remove(&answer)?;
        submit(&self.data.join(FOUNDING_REQUEST), "quorate init\n")?;

        let deadline = Instant::now() + TIMEOUT;
        let is_taken = loop {
            match fs::read_to_string(&answer).map(|text| text.parse()) {
                Ok(Ok(is_taken)) => break is_taken,
                _ if Instant::now() < deadline => thread::sleep(POLL_INTERVAL),
                _ => return Err(Failure::failed("the member does not answer: see its log")),
            }
        };
        remove(&answer)?;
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
