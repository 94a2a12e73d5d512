//! The outputs of the jobs that move between instances (docs/jobs.md, "Failures").

use std::{convert::Infallible, error::Error, iter};

use super::Term;

/// What the job of a leader, a partition or a schedule may return: `()` or a `Result`.
///
/// An `Err` is a failure of the job, which a [failure policy](crate::Service::with_failure_policy)
/// reports together with its sources, and retries. Without a policy, the call fails with
/// [`Error::JobFailed`](crate::Error::JobFailed). After notice or the loss of the term, an `Err` is
/// only logged, and the job counts as interrupted.
///
/// ```no_run
/// # async fn example(service: quorate::Service, hourly: quorate::service::Schedule)
/// # -> Result<(), quorate::Error> {
/// type AnyError = Box<dyn std::error::Error + Send + Sync>;
///
/// async fn import_prices(term: quorate::Term) -> Result<(), AnyError> {
///     let prices = std::fs::read_to_string("prices.csv")?;
///     term.put("/prices", prices).await?;
///     Ok(())
/// }
/// service.schedule("/import", hourly, |_due, term| import_prices(term)).await
/// # }
/// ```
///
/// A closure that uses `?` must name its type of error, as in `Ok::<_, quorate::Error>(())`.
#[diagnostic::on_unimplemented(
    message = "a job cannot return `{Self}`",
    note = "return `()`, or a `Result` whose error converts to `Box<dyn Error + Send + Sync>`"
)]
pub trait JobOutput {
    /// The value with which a successful job ends its call.
    type Value;

    /// Separates a success from a failure.
    ///
    /// # Errors
    ///
    /// Returns the error with which the job has failed.
    fn into_result(self) -> Result<Self::Value, Box<dyn Error + Send + Sync>>;
}

impl JobOutput for () {
    type Value = ();

    fn into_result(self) -> Result<(), Box<dyn Error + Send + Sync>> {
        Ok(())
    }
}

impl<T, E: Into<Box<dyn Error + Send + Sync>>> JobOutput for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, Box<dyn Error + Send + Sync>> {
        self.map_err(Into::into)
    }
}

impl JobOutput for Infallible {
    type Value = Self;

    fn into_result(self) -> Result<Self, Box<dyn Error + Send + Sync>> {
        Ok(self)
    }
}

/// A job that loops for ever has the type `!`, which stable Rust cannot name directly.
impl JobOutput for <fn() -> ! as Function>::Output {
    type Value = ();

    fn into_result(self) -> Result<(), Box<dyn Error + Send + Sync>> {
        self
    }
}

/// Names the return type of a function pointer.
pub trait Function {
    /// The return type.
    type Output;
}

impl<T> Function for fn() -> T {
    type Output = T;
}

impl Term {
    /// Returns the value of a job's `output`, or ends the term with its error.
    pub(in crate::service) fn accept<O: JobOutput>(&self, output: O) -> Option<O::Value> {
        output.into_result().map_err(|error| self.fail_unless_stopping(&*error)).ok()
    }

    fn fail_unless_stopping(&self, error: &(dyn Error + 'static)) {
        // Notice makes the job's calls fail, even if it has never looked. This look turns such an
        // error into an interruption.
        let _ = self.is_stopping();
        self.fail(describe(error));
    }
}

/// Returns the messages of an error and of its sources, separated by colons.
fn describe(error: &(dyn Error + 'static)) -> String {
    let chain = iter::successors(Some(error), |&error| error.source());
    let messages: Vec<String> = chain.take(CHAIN_MAX).map(ToString::to_string).collect();
    messages.join(": ")
}

/// The most errors in one message. An error can name itself as its source.
const CHAIN_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use std::{fmt, io};

    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("cannot send the invoice")]
    struct Unsent(#[source] io::Error);

    #[derive(Debug)]
    struct Cyclic;

    impl fmt::Display for Cyclic {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("again")
        }
    }

    impl Error for Cyclic {
        fn source(&self) -> Option<&(dyn Error + 'static)> {
            Some(self)
        }
    }

    #[test]
    fn a_message_names_a_bounded_number_of_sources() {
        let error = Unsent(io::Error::other("no route"));
        assert_eq!(describe(&error), "cannot send the invoice: no route");
        assert_eq!(describe(&Cyclic).matches("again").count(), CHAIN_MAX);
    }
}
