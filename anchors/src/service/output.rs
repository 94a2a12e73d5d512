//! The error within the output of a task.
//!
//! A call such as `lead` returns the output of its job as its `Ok` value. `Lifecycle::spawn`
//! accepts an output of any type, so it finds the job's error only if it knows that type.

use std::{
    any::{Any, type_name},
    convert::Infallible,
    error::Error,
    io,
};

use crate::report::with_causes;

type BoxError = Box<dyn Error + Send + Sync>;

/// Describes `output` if it is an error, or a `Result` of an unknown type.
pub(super) fn describe_error<T: Any>(output: &T) -> Option<String> {
    let known = error_after::<()>(output).or_else(|| error_after::<Infallible>(output));
    match known {
        Some(Ok(())) => None,
        Some(Err(error)) => Some(format!("with the error: {error}; {REMEDY}")),
        None if is_result::<T>() => Some(format!("with a `Result` that may be an error; {REMEDY}")),
        None => None,
    }
}

/// Returns `output` with the text of its error, if it is a `Result` of `T` and a common error type.
fn error_after<T: Any>(output: &dyn Any) -> Option<Result<(), String>> {
    downcast::<T, anyhow::Error>(output, |error| with_causes(&**error))
        .or_else(|| downcast::<T, BoxError>(output, |error| with_causes(&**error)))
        .or_else(|| downcast::<T, Box<dyn Error>>(output, |error| with_causes(&**error)))
        .or_else(|| downcast::<T, io::Error>(output, |error| with_causes(error)))
        .or_else(|| downcast::<T, quorate::Error>(output, |error| with_causes(error)))
        .or_else(|| downcast::<T, String>(output, String::clone))
        .or_else(|| downcast::<T, &str>(output, |error| (*error).to_owned()))
}

fn downcast<T: Any, E: Any>(
    output: &dyn Any,
    describe: fn(&E) -> String,
) -> Option<Result<(), String>> {
    let result = output.downcast_ref::<Result<T, E>>()?;
    Some(result.as_ref().map(drop).map_err(describe))
}

/// Returns whether `T` is a `Result`. The name of a type is good enough to choose a message.
fn is_result<T>() -> bool {
    type_name::<T>().split('<').next() == type_name::<Result<(), ()>>().split('<').next()
}

const REMEDY: &str =
    "a failure policy reports and restarts a job that is wrapped in `Term::fail_on_error`";
