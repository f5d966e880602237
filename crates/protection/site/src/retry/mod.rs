//! Retries with exponential backoff and jitter.

mod backend;

use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBuilder};
use runtime::Clock;
use tracing::warn;
use types::ErrorKind;

pub(crate) use self::backend::Retrying;

const DELAY_MAX: Duration = Duration::from_mins(1);

/// A retry policy.
#[derive(Clone, Debug)]
pub struct Retry {
    clock: Clock,
    times: u32,
    times_before_contact: u32,
    first: Duration,
    any_error: bool,
}

impl Retry {
    /// Retries transient errors up to `times` times. The mean delay doubles from `first` up to a minute.
    pub fn new(clock: &Clock, times: u32, first: Duration) -> Self {
        Self { clock: clock.clone(), times, times_before_contact: times, first, any_error: false }
    }

    /// Retries permanent errors too, for a step that must not be abandoned.
    #[must_use]
    pub fn after_any_error(self) -> Self {
        Self { any_error: true, ..self }
    }

    /// Retries only `times` times until a request to the site has succeeded, so that a wrong address fails early.
    #[must_use]
    pub fn before_contact(self, times: u32) -> Self {
        Self { times_before_contact: times, ..self }
    }

    pub(crate) fn given_contact(&self, contacted: bool) -> Self {
        Self { times: if contacted { self.times } else { self.times_before_contact }, ..self.clone() }
    }

    pub(crate) const fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Runs `attempt` until it succeeds, fails permanently, or the retries are used up.
    pub async fn run<T, E: std::fmt::Display, F: Future<Output = Result<T, E>>>(
        &self,
        step: &str,
        kind: impl Fn(&E) -> ErrorKind,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, E> {
        let backoff = ExponentialBuilder::new().with_min_delay(self.first).with_max_delay(DELAY_MAX).with_jitter();
        // The jitter adds half on average.
        let mut delays = backoff.with_max_times(self.times as usize).build().map(|delay| delay * 2 / 3);
        loop {
            let error = match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            let transient = matches!(kind(&error), ErrorKind::Unavailable | ErrorKind::NotLeader | ErrorKind::NoSpace);
            let Some(delay) = delays.next().filter(|_| transient || self.any_error) else { return Err(error) };
            warn!(step, ?delay, %error, "retrying");
            self.clock.sleep(delay).await;
        }
    }
}
