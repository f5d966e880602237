//! The job that verifies a repository. Concurrent attempts merge their findings.

use control::job::{JobError, JobKind, Progress};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use types::{Action, Site, SiteId};
use wire::{Failure, v1};

use super::{ReadData, Verifier, VerifyError};

/// Verifies a repository, and heals it from the cluster's data. The job succeeds even if it finds damage, which the
/// status of the site reports.
#[derive(Debug, Serialize, Deserialize)]
pub struct Verify {
    site: SiteId,
    site_name: String,
    read_data: ReadData,
}

impl Verify {
    /// Describes a verification that reads this much of the data objects.
    pub fn new(site: &Site, read_data: ReadData) -> Self {
        Self { site: site.id, site_name: site.name.clone(), read_data }
    }
}

impl JobKind for Verify {
    const NAME: &'static str = "verify";
    const ACTION: Action = Action::VerifyRepository;

    type Context = Verifier;
    type Report = v1::VerifyReport;

    fn subject(&self) -> String {
        self.site_name.clone()
    }

    fn run<'a>(
        &'a self,
        verifier: &'a Verifier,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<v1::VerifyReport, JobError>> {
        Box::pin(async move { Ok(verifier.verify(self.site, self.read_data, progress).await?) })
    }
}

impl From<VerifyError> for JobError {
    fn from(error: VerifyError) -> Self {
        match error {
            VerifyError::State(cause) => Failure::from(cause).into(),
            VerifyError::Heal(cause) if cause.is_interruption() => cause.into(),
            _ => Self::Failed(Failure::new(error.kind(), "verification", error.to_string())),
        }
    }
}
