//! Command failures and their exit codes, which cli/README.md lists under "Exit codes".

use std::{fmt, io, path::Path, process::ExitCode};

use quorate::{client::Error, error::SubmitError, tree::OpError};

/// An error message, with the exit code that classifies the error for scripts.
#[derive(Debug)]
pub(crate) struct Failure {
    code: u8,
    why: String,
}

impl Failure {
    /// Creates the error for a rejected request, or any other failure without a code of its own.
    pub(crate) fn failed(why: impl fmt::Display) -> Self {
        Self { code: FAILED, why: why.to_string() }
    }

    /// Creates the error for invalid arguments.
    pub(crate) fn usage(why: impl fmt::Display) -> Self {
        Self { code: USAGE, why: why.to_string() }
    }

    /// Creates the error for an invalid file of options or credentials.
    pub(crate) fn in_file(path: &Path, why: impl fmt::Display) -> Self {
        Self::usage(format!("{}: {why}", path.display()))
    }

    /// Creates the error for a failed operation on a file.
    pub(crate) fn io(path: &Path, error: io::Error) -> Self {
        Self::failed(format!("{}: {error}", path.display()))
    }

    /// Creates the error for a path at which no recipe is in use.
    pub(crate) fn no_job(path: &quorate::Path) -> Self {
        Self {
            code: NOT_FOUND,
            why: format!("there is no job at {path}: `quorate jobs` lists them"),
        }
    }

    /// Creates the error for a search for jobs at a path that does not exist.
    pub(crate) fn no_path(path: &quorate::Path) -> Self {
        let why = format!(
            "{path} does not exist: check its spelling with `quorate jobs`. An idle lock or an \
             election without candidates has no path"
        );
        Self { code: NOT_FOUND, why }
    }

    /// Creates the verdict of `jobs --check` on `count` jobs with problems.
    pub(crate) fn problems(count: usize) -> Self {
        let why = format!("found problems in {}", crate::format::count(count, "job"));
        Self { code: PROBLEMS_FOUND, why }
    }

    /// Creates the error for a search that an ACL has kept from looking at `path`.
    pub(crate) fn unreadable(path: &quorate::Path) -> Self {
        Self::failed(format!(
            "permission denied: the command requires permission 'r' on {}; authenticate with \
             --user, or name a path that you may read",
            crate::print::line(path.as_str())
        ))
    }

    /// Creates the error for a cluster that did not respond.
    pub(crate) fn unreachable(why: impl fmt::Display) -> Self {
        Self { code: UNREACHABLE, why: why.to_string() }
    }

    /// Converts the error of a request that only an administrator may make. `what` names it.
    pub(crate) fn of_superuser(what: &str, error: Error) -> Self {
        match error.op() {
            Some(OpError::NoAuth { .. }) => Self::failed(format!(
                "permission denied: {what} requires a superuser or the members' secret. Pass that \
                 secret in --secret-file, or log in as the superuser with --user and \
                 --password-file, where a wrong password counts as another user"
            )),
            _ => error.into(),
        }
    }

    /// Creates the error for a lock that was lost, or was not acquired in time.
    #[allow(dead_code, reason = "only `lock` and `lead` use it, which some platforms lack")]
    pub(crate) fn not_held(why: impl fmt::Display) -> Self {
        Self { code: NOT_HELD, why: why.to_string() }
    }

    /// Creates the error for a command that cannot be executed. The caller chooses `code`, such as
    /// a shell's 127 for a command that is not found.
    pub(crate) fn not_run(code: u8, why: impl fmt::Display) -> Self {
        Self { code, why: why.to_string() }
    }

    /// Changes the message, and keeps the exit code.
    pub(crate) fn reworded(mut self, reword: impl FnOnce(&str) -> String) -> Self {
        self.why = reword(&self.why);
        self
    }

    pub(crate) fn code(&self) -> ExitCode {
        ExitCode::from(self.code)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let code = match &error {
            error if error.outcome_unknown() => OUTCOME_UNKNOWN,
            Error::Submit(
                SubmitError::Unreachable { .. } | SubmitError::NotAuthenticated { .. },
            ) => UNREACHABLE,
            error if matches!(error.op(), Some(OpError::NoNode { .. })) => NOT_FOUND,
            _ => FAILED,
        };
        Self { code, why: error.to_string() }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Untrusted text in the message must neither control a terminal nor start a line.
        f.write_str(&crate::print::line(&self.why))
    }
}

const FAILED: u8 = 1;
pub(crate) const USAGE: u8 = 2;
const NOT_FOUND: u8 = 3;
const OUTCOME_UNKNOWN: u8 = 4;
const UNREACHABLE: u8 = 5;
const PROBLEMS_FOUND: u8 = 6;
/// The code with which the Unix program `timeout` reports a timeout. The exit codes of the program
/// that `lock` runs are usually far lower.
const NOT_HELD: u8 = 124;
/// The exit code if the processes that run the command of `lock` or `lead` fail. The program
/// `timeout` uses it for its own failures too.
pub(crate) const SUPERVISION_FAILED: u8 = 125;
