//! The adapters for jobs that return a `Result`.

use std::{error::Error, iter};

use super::Term;

impl Term {
    /// Runs `work`, and passes its error to [`fail`](Self::fail). This lets a job of any kind use
    /// the `?` operator.
    ///
    /// Without this adapter, an `Err` is an output like any other: `lead` and a lock return it, a
    /// partition under a failure policy discards it, and a schedule does not accept a job that
    /// returns a `Result`. With this adapter, a
    /// [failure policy](crate::Service::with_failure_policy) reports the error together with its
    /// sources, and restarts the job. If there is no policy, or the job is that of a lock, the call
    /// that runs the job fails with [`Error::JobFailed`](crate::Error::JobFailed). If the job has
    /// already seen its notice or lost its term, the error is logged and has no such effect.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// # async fn send_invoices() -> std::io::Result<String> { Ok(String::new()) }
    /// use std::time::Duration;
    /// use quorate::service::Schedule;
    /// let hourly = Schedule::every(Duration::from_secs(3600));
    /// service
    ///     .schedule("/invoices", hourly, |_due, term| {
    ///         term.fail_on_error(async |term| {
    ///             let last = send_invoices().await?;
    ///             term.put("/last-invoice", last).await?;
    ///             Ok(())
    ///         })
    ///     })
    ///     .await
    /// # }
    /// ```
    ///
    /// Without the adapter, that job does not compile:
    ///
    /// ```compile_fail,E0271
    /// # fn example(service: quorate::Service, hourly: quorate::service::Schedule) {
    /// # async fn send_invoices() -> std::io::Result<String> { Ok(String::new()) }
    /// let call = service.schedule("/invoices", hourly, |_due, _term| send_invoices());
    /// # }
    /// ```
    #[doc(alias = "try_lead", alias = "try_schedule", alias = "fallible")]
    pub async fn fail_on_error<J>(self, work: impl FnOnce(Self) -> J)
    where
        J: Future<Output = Result<(), Box<dyn Error + Send + Sync>>>,
    {
        if let Err(error) = work(self.clone()).await {
            self.fail(describe(&*error));
        }
    }

    /// Like [`fail_on_error`](Self::fail_on_error), for a blocking job.
    ///
    /// ```no_run
    /// # fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// service.with_lock_blocking("/locks/import", |term| {
    ///     term.fail_on_error_blocking(|term| {
    ///         let prices = std::fs::read_to_string("prices.csv")?;
    ///         term.put("/prices", prices).wait()?;
    ///         Ok(())
    ///     })
    /// })
    /// # }
    /// ```
    pub fn fail_on_error_blocking(
        self,
        work: impl FnOnce(Self) -> Result<(), Box<dyn Error + Send + Sync>>,
    ) {
        if let Err(error) = work(self.clone()) {
            self.fail(describe(&*error));
        }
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
