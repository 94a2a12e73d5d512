//! Checks that a command which the product or its manual suggests makes a private file.
//!
//! OpenSSL restricts the files to which it writes a key, but a shell's `>` and `keytool` do not.

use crate::{Finding, source::Source};

/// Finds commands that make a secret without setting the umask, in their line or just before it.
pub(super) fn readable_by_all(file: &Source) -> Vec<Finding> {
    let lines = Vec::from_iter(file.text.lines());
    let mut found = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        let makes_secret = line.contains("openssl rand") || line.contains("-importkeystore");
        let makes_no_file = line.contains("| kubectl") || line.contains("$(openssl");
        let is_private = lines[at.saturating_sub(1)..=at].concat().contains("umask 077");
        if makes_secret && !makes_no_file && !is_private {
            let what = "show the whole command, as `(umask 077; COMMAND > FILE)`".to_owned();
            found.push(Finding { file: file.path.clone(), line: at + 1, what });
        }
    }
    found
}

#[test]
fn a_command_without_a_umask_is_found() {
    let count = |text| readable_by_all(&Source::new("x.md", text)).len();
    assert_eq!(count("Run `openssl rand -hex 32 > secret`."), 1);
    assert_eq!(count("Use the output of `openssl rand -hex 32`."), 1);
    assert_eq!(count("Run `(umask 077;\nopenssl rand -hex 32 > secret)`."), 0);
    assert_eq!(count("openssl rand -hex 32 | kubectl create secret"), 0);
}
