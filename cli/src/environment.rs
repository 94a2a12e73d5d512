//! Empty environment variables, which templates and Compose files produce for a missing value.

use std::{env, mem};

use clap::{Arg, Command};

/// Makes `command` and its subcommands treat empty variables as unset, where that is safe. The help
/// omits the values of variables, because a secret may be set in place of its file.
pub(crate) fn ignore_empty(command: Command) -> Command {
    let mut command = command.mut_args(|argument| {
        if counts_as_unset(&argument) {
            return argument.env(None);
        }
        let has_value = argument.get_env().is_some() && argument.get_action().takes_values();
        argument.hide_env_values(has_value)
    });
    for subcommand in command.get_subcommands_mut() {
        *subcommand = ignore_empty(mem::take(subcommand));
    }
    command
}

/// Returns the variables that are empty although they must not be, for a note after a usage error.
/// clap's own message names only the flag, which the user has not typed.
pub(crate) fn wrongly_empty() -> impl Iterator<Item = &'static str> {
    NEVER_EMPTY.into_iter().filter(|name| is_empty(name))
}

/// Returns whether the variable of `argument` is empty, and may be ignored for that reason.
fn counts_as_unset(argument: &Arg) -> bool {
    let Some(name) = argument.get_env().and_then(|name| name.to_str()) else { return false };
    // QUORATE_WORDS lists ZooKeeper's four-letter commands, such as `srvr`. An empty list disables
    // them all, while the default enables them all.
    is_empty(name) && !NEVER_EMPTY.contains(&name) && name != "QUORATE_WORDS"
}

fn is_empty(name: &str) -> bool {
    env::var_os(name).is_some_and(|value| value.is_empty())
}

/// The variables whose absence turns a protection off. If an empty one counted as unset, a mistake
/// in a template would silently remove that protection. The empty value is therefore passed to the
/// parser, which rejects it.
const NEVER_EMPTY: [&str; 9] = [
    "QUORATE_ACCEPT_SECRET_FILE",
    "QUORATE_AUTHORITIES",
    "QUORATE_CERTIFICATE",
    "QUORATE_CLIENT_SECRET_FILE",
    "QUORATE_KEY",
    "QUORATE_MEMBER_TLS",
    "QUORATE_PASSWORD_FILE",
    "QUORATE_SECRET_FILE",
    "QUORATE_SUPER_DIGEST",
];
