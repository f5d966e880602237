//! The job that rebuilds a site. The private keys of its sources stay in the memory of the node that was asked
//! (docs/protocols/protection-repository.md#write-only-nodes), so no other node can continue it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use control::job::{JobError, JobKind, Progress};
use parking_lot::Mutex;
use repo::{KeyObject, RecoveryKit};
use runtime::{OnError, Tasks};
use serde::{Deserialize, Serialize};
use types::{Action, ErrorKind, Principal, Site, SiteId};
use wire::{ErrorCode, Failure, JobName, v1};

use crate::sites::maintenance::Maintainer;
use crate::verify::{ReadData, job_error};

/// Copies to a site the backups that it lacks, and then verifies it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Rebuild {
    site: SiteId,
    site_name: String,
    /// Identifies its [`RebuildKeys`].
    keys: u64,
}

/// The secrets that a rebuild needs.
#[derive(Clone)]
pub struct RebuildKeys {
    /// The kits of the sites to copy from.
    pub sources: Vec<RecoveryKit>,
    /// Replaces the site's key objects if they are lost.
    pub key_object: Option<KeyObject>,
}

/// Starts and runs the rebuilds of one node.
#[derive(Clone)]
pub struct Rebuilder {
    maintainer: Maintainer,
    keys: Arc<Mutex<BTreeMap<u64, Weak<RebuildKeys>>>>,
}

impl Rebuilder {
    pub(crate) fn new(maintainer: Maintainer) -> Self {
        Self { maintainer, keys: Arc::default() }
    }

    /// Starts a job, and a task in `tasks` that holds its keys until it has ended.
    pub async fn start(
        &self,
        principal: Principal,
        site: Site,
        keys: RebuildKeys,
        tasks: &Tasks,
    ) -> Result<v1::Job, Failure> {
        let keys = Arc::new(keys);
        let rebuild = Rebuild { site: site.id, site_name: site.name, keys: self.maintainer.context.seed.u64() };
        self.keys.lock().retain(|_, keys| keys.strong_count() > 0);
        self.keys.lock().insert(rebuild.keys, Arc::downgrade(&keys));
        let jobs = self.maintainer.context.jobs();
        let job = jobs.start(principal, &rebuild).await?;
        let name: JobName = job.name.parse().expect("a job that was just started has a valid name");
        let shutdown = tasks.shutdown();
        tasks.spawn("rebuild keys", OnError::Log, async move {
            shutdown.unless_cancelled(jobs.ended(&name)).await;
            drop(keys);
        });
        Ok(job)
    }
}

impl JobKind for Rebuild {
    const NAME: &'static str = "rebuild";
    const ACTION: Action = Action::RebuildSite;

    type Context = Rebuilder;
    type Report = v1::RebuildReport;

    fn subject(&self) -> String {
        self.site_name.clone()
    }

    fn is_partial(report: &v1::RebuildReport) -> bool {
        report.skipped > 0 || report.damaged_objects > 0
    }

    async fn run(&self, rebuilder: &Rebuilder, progress: &Progress) -> Result<v1::RebuildReport, JobError> {
        let keys = rebuilder.keys.lock().get(&self.keys).and_then(Weak::upgrade);
        let Some(RebuildKeys { sources, key_object }) = keys.as_deref().cloned() else {
            let message = "the keys of the other sites were lost with the node that had them: run `holdfast site \
                               rebuild` again, which keeps the backups that have been copied";
            return Err(JobError::Failed(Failure::new(ErrorKind::Conflict, ErrorCode::NoGrant, message)));
        };
        let report = Box::pin(rebuilder.maintainer.rebuild(self.site, sources, key_object, progress)).await?;
        // This also replaces what the cluster knows about the site's old contents.
        let verified =
            Box::pin(rebuilder.maintainer.verify(self.site, ReadData::Bytes(0), progress)).await.map_err(job_error)?;
        let damaged_objects = verified.findings.iter().filter(|found| !found.healed).count() as u64;
        Ok(v1::RebuildReport { damaged_objects, ..report })
    }
}
