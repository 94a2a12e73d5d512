//! The `completions` command.

use clap::{Args, CommandFactory as _};
use clap_complete::Shell;

use crate::{Arguments, failure::Failure, print};

#[derive(Args)]
pub(crate) struct Completions {
    /// Shell to print the script for
    shell: Shell,
}

impl Completions {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        // The generators would also offer hidden subcommands.
        let all = Arguments::command();
        let mut visible = clap::Command::new("quorate")
            .version(env!("CARGO_PKG_VERSION"))
            .args(all.get_arguments().cloned())
            .subcommands(all.get_subcommands().filter(|command| !command.is_hide_set()).cloned());
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut visible, "quorate", &mut script);
        print::data(&script)
    }
}
