//! The job that verifies a repository. Concurrent attempts merge their findings.

use control::job::{JobError, JobKind, Progress};
use serde::{Deserialize, Serialize};
use types::{Action, Site, SiteId};
use wire::{ErrorCode, Failure, v1};

use super::ReadData;
use crate::{Maintainer, MaintenanceError};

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

    type Context = Maintainer;
    type Report = v1::VerifyReport;

    fn subject(&self) -> String {
        self.site_name.clone()
    }

    async fn run(&self, maintainer: &Maintainer, progress: &Progress) -> Result<v1::VerifyReport, JobError> {
        maintainer.verify(self.site, self.read_data, progress).await.map_err(job_error)
    }
}

/// Converts the error of a verification.
pub(crate) fn job_error(error: MaintenanceError) -> JobError {
    match error {
        MaintenanceError::State(cause) => Failure::from(cause).into(),
        MaintenanceError::Heal(cause) if cause.is_interruption() => (*cause).into(),
        _ => JobError::Failed(Failure::explained(error.kind(), ErrorCode::Verification, error.explain())),
    }
}
