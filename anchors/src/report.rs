//! The text of the errors of other libraries.

use std::error::Error;

/// Returns the messages of `error` and its sources.
///
/// A member logs only the message of an anchor's error, and client libraries such as kube leave the
/// cause out of theirs.
pub(crate) fn with_causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let message = cause.to_string();
        // Some errors already include the message of their source.
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        source = cause.source();
    }
    text
}
