//! Child processes that run this benchmark's binary as a member or as a group of clients.

use std::{
    error::Error,
    io::{BufRead as _, BufReader, Write as _},
    process::{Child, ChildStdout, Command, Stdio},
};

/// A child process, which is killed when this is dropped.
pub(crate) struct Role {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Role {
    /// Starts a process, and returns it with the first line of its output.
    pub(crate) fn start(role: &str, words: &[&str]) -> Result<(Self, String), Box<dyn Error>> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(role).args(words).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn()?;
        let output = BufReader::new(child.stdout.take().ok_or("the child has no output")?);
        let mut this = Self { child, output };
        let line = this.read_line().map_err(|error| format!("{role}: {error}"))?;
        Ok((this, line))
    }

    /// Sends an empty line to the process, and returns the line with which it responds.
    pub(crate) fn query(&mut self) -> Result<String, Box<dyn Error>> {
        self.child.stdin.as_mut().ok_or("the child has no input")?.write_all(b"\n")?;
        self.read_line()
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    fn read_line(&mut self) -> Result<String, Box<dyn Error>> {
        let mut line = String::new();
        match self.output.read_line(&mut line)? {
            0 => Err("the child process has exited".into()),
            _ => Ok(line.trim().to_owned()),
        }
    }
}

impl Drop for Role {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Each client has a thread and about five file descriptors.
pub(crate) const CLIENTS_PER_PROCESS: usize = 2_000;
