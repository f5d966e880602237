//! S3 Object Lock: until its retention ends, the store lets nobody remove a version of an object.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use types::problem::{Span, Text};
use types::{ErrorKind, Timestamp, text};

use crate::{Operation, Result, Site, SiteError};

/// Who can lift a lock. The stronger mode is the greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Display)]
pub enum LockMode {
    /// Holders of `s3:BypassGovernanceRetention`.
    #[display("governance")]
    Governance,
    /// Nobody.
    #[display("compliance")]
    Compliance,
}

/// The retention of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lock {
    /// Who can lift it.
    pub mode: LockMode,
    /// When it ends, which may be in the past.
    pub until: Timestamp,
}

/// The retention that a bucket gives to each new object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefaultLock {
    /// Who can lift it.
    pub mode: LockMode,
    /// How long it lasts.
    pub period: Duration,
}

impl DefaultLock {
    /// Returns whether neither its mode nor its period is weaker than that of `other`.
    pub fn covers(self, other: Self) -> bool {
        self.mode >= other.mode && self.period >= other.period
    }
}

impl Site {
    /// Returns the bucket's default retention; `None` if it has none or the credentials may not read it.
    pub async fn default_lock(&self) -> Result<Option<DefaultLock>> {
        self.backend().default_lock().await
    }

    /// Returns an object's retention; `None` if it has none, does not exist, or the credentials may not read it.
    pub async fn lock_of(&self, name: &str) -> Result<Option<Lock>> {
        self.backend().lock_of(name).await
    }

    /// Makes an object's retention last at least as long as `lock`. An existing one keeps its mode, which not every
    /// store can change. Returns the mode that the object has now.
    ///
    /// # Errors
    /// [`SiteError::NotFound`], the credentials may not read the retention, or a request failed.
    pub async fn extend_lock(&self, name: &str, lock: Lock) -> Result<LockMode> {
        let current = self.lock_of(name).await?;
        let lock = current.map_or(lock, |current| Lock { until: current.until.max(lock.until), ..current });
        if current != Some(lock) {
            self.backend().set_lock(name, lock).await?;
        }
        // A store hides a retention that the credentials may not read, instead of refusing the request.
        if current.is_none() && self.lock_of(name).await?.is_none() {
            return Err(self.denial(Operation::GetLock, name, text!("the credentials may not read its retention")));
        }
        Ok(lock.mode)
    }

    /// Fails if an object is locked. The store would accept its deletion, but only hide it behind a delete marker.
    pub async fn check_unlocked(&self, name: &str) -> Result<()> {
        let Some(Lock { until, .. }) = self.lock_of(name).await? else { return Ok(()) };
        if until.seconds < runtime::Clock::real().wall().seconds {
            return Ok(());
        }
        Err(self.denial(Operation::Delete, name, text!("it is locked until {}", Span::value(format_time(until)))))
    }

    fn denial(&self, operation: Operation, name: &str, reason: Text) -> SiteError {
        let site = self.url().to_owned();
        let reason = Box::new(reason.into());
        SiteError::Request { site, name: name.to_owned(), operation, kind: ErrorKind::Denied, reason }
    }
}

/// Formats a time as RFC 3339, or as nothing if it is outside the calendar.
pub(crate) fn format_time(time: Timestamp) -> String {
    jiff::Timestamp::new(time.seconds, time.nanoseconds.cast_signed()).map(|time| time.to_string()).unwrap_or_default()
}

/// Parses an RFC 3339 time after 1970.
pub(crate) fn parse_time(text: &str) -> Option<Timestamp> {
    let time: jiff::Timestamp = text.parse().ok()?;
    Some(Timestamp { seconds: time.as_second(), nanoseconds: time.subsec_nanosecond().try_into().ok()? })
}
