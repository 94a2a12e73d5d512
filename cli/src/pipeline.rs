//! Sends many independent requests without waiting for each.

use quorate::{Error, client::Completion, error::SubmitError};

/// Sends a request for each of `items`, and returns the results in the same order.
///
/// A member may admit fewer requests at once, because of its limits or of its other clients. Those
/// that it refuses are sent again in ever smaller groups, so they may take effect out of order. The
/// result is a refusal only if the request was also refused alone.
pub(crate) fn send_all<I, T>(
    items: &[I],
    send: impl Fn(&I) -> Completion<T>,
) -> Vec<Result<T, Error>> {
    let requests = Vec::from_iter(items.iter().map(&send));
    let mut results = Vec::from_iter(requests.into_iter().map(Completion::wait));
    let mut group_size = items.len() / 2;
    while group_size > 0 {
        let refused = Vec::from_iter((0..items.len()).filter(|&index| is_refused(&results[index])));
        for group in refused.chunks(group_size) {
            let requests = Vec::from_iter(group.iter().map(|&index| send(&items[index])));
            for (&index, request) in group.iter().zip(requests) {
                results[index] = request.wait();
            }
        }
        group_size /= 2;
    }
    results
}

fn is_refused<T>(result: &Result<T, Error>) -> bool {
    matches!(result, Err(Error::Submit(SubmitError::Overloaded { .. })))
}
