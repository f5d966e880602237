//! Records data that an administrator would expect in a backup but that it lacks.

use std::collections::BTreeSet;

use types::{FileKind, Job, JobTotals, Lin};

use super::{Coordinator, CoordinatorError};
use crate::plan::{path_of, resolve_roots};

/// Maximum unreadable extents in a partial backup. The list goes through Raft and takes about 1 MiB.
const UNREADABLE_MAX: usize = 100_000;

impl Coordinator {
    /// Adds unreadable files and roots that are symbolic links to the final totals of a job.
    pub(super) async fn with_omissions(&self, job: &Job, mut totals: JobTotals) -> Result<JobTotals, CoordinatorError> {
        // Read from the replicated reports, which include those that earlier coordinators received.
        let extents: BTreeSet<_> = self.reported(job).await?.into_iter().flat_map(|object| object.unreadable).collect();
        totals.unreadable = extents.into_iter().collect();
        let files = unreadable_files(&totals);
        totals.files_unreadable = files.len() as u64;
        if totals.unreadable.len() > UNREADABLE_MAX {
            return Err(CoordinatorError::TooMuchUnreadable { files: files.len(), extents: totals.unreadable.len() });
        }
        let view = self.context.state.latest().await?;
        let job = job.clone();
        runtime::blocking(move || {
            let view = view.at(job.snapshot)?;
            for (path, root) in job.definition.paths.iter().zip(resolve_roots(&view, &job.definition.paths)?) {
                if view.attributes(root.lin)?.kind == FileKind::Symlink {
                    totals.warn(format!("{path} is a symbolic link: the link is backed up, not its target"));
                }
            }
            for lin in files.into_iter().take(JobTotals::WARNINGS_MAX) {
                totals.warn(format!("cannot read {}: no intact replica is reachable", path_of(&view, lin)?));
            }
            Ok(totals)
        })
        .await
    }
}

/// Returns the files that have unreadable extents.
pub(super) fn unreadable_files(totals: &JobTotals) -> BTreeSet<Lin> {
    totals.unreadable.iter().map(|(lin, _)| *lin).collect()
}
