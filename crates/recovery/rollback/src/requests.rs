//! Validates requests for a restore from a snapshot or a rollback, and starts their jobs.

use client::ExistingFiles;
use cluster::ReplicatedState;
use cluster::accounts::{actor_filter, read_directory};
use control::job::Jobs;
use import::in_place::undo_snapshot_name;
use namespace::View;
use runtime::Seed;
use types::problem::{Remedy, Span};
use types::{ErrorKind, Principal, Snapshot, SnapshotId, UseKind, User, UserRole, text};
use wire::{ErrorCode, Failure, invalid_setting, v1};

use crate::restore::Merge;
use crate::undo::{ChangedBy, Gaps};
use crate::{Rollback, SnapshotRestore};

/// A result whose error is a [`Failure`], unless it names another.
type Result<T, E = Failure> = std::result::Result<T, E>;

/// Linux's `PATH_MAX`, which bounds the size of a job's record.
const PATH_LENGTH_MAX: usize = 4096;

/// The handles of a node with which it starts and runs [`SnapshotRestore`] and [`Rollback`] jobs.
#[derive(Clone)]
pub struct SnapshotRestorer {
    /// The replicated state.
    pub state: ReplicatedState,
    /// Records new jobs.
    pub jobs: Jobs,
    /// The randomness in session labels and in the names of undo snapshots.
    pub seed: Seed,
    /// How a job connects to its own node as a client.
    pub client: client::Options,
}

impl SnapshotRestorer {
    /// Starts a job that restores a file or tree from a snapshot.
    ///
    /// # Errors
    /// `Conflict` if the cluster is not the primary; `NotFound` if the snapshot does not exist; `InvalidRequest` if a path is
    /// too long, or the snapshot does not cover the source.
    pub async fn start_restore(&self, principal: Principal, request: v1::StartFromSnapshotRequest) -> Result<v1::Job> {
        self.check_primary().await?;
        let restore = self.snapshot_restore(request).await?;
        self.jobs.start(principal, &restore).await
    }

    /// Starts a job that rolls a path back to a snapshot. If the request names a user or a network, the job undoes only
    /// their changes.
    ///
    /// # Errors
    /// As for [`Self::start_restore`]. An undo also fails if the user is unknown, or the file audit has a gap after the snapshot.
    pub async fn start_rollback(&self, principal: Principal, request: v1::StartRollbackRequest) -> Result<v1::Job> {
        let v1::StartRollbackRequest { snapshot, path, dry_run, restore_permissions, .. } = request.clone();
        self.check_primary().await?;
        let in_place = v1::StartFromSnapshotRequest { snapshot, destination: path.clone(), path, ..Default::default() };
        let restore = self.snapshot_restore(in_place).await?;
        let changed_by = self.state.read(move |view| select_changes(&view, &request)).await?;
        let undo_snapshot = undo_snapshot_name("rollback", &self.seed);
        let rollback =
            Rollback { restore, undo_snapshot, dry_run, changed_by, restores_permissions: restore_permissions };
        // Make mounts commit their buffered changes under the path. The job does so too, but only here can the caller
        // be warned of a mount that does not answer.
        self.state.flush_holders(rollback.holders()).await?;
        self.jobs.start(principal, &rollback).await
    }

    /// Fails on a standby or a demoted cluster, whose files are read-only.
    async fn check_primary(&self) -> Result<()> {
        match self.state.read(|view| view.role()).await? {
            None | Some(types::ClusterRole::Testing { .. }) => Ok(()),
            Some(_) => Err(Failure::explained(ErrorKind::Conflict, ErrorCode::Restore, UseKind::NotPrimary.explain())),
        }
    }

    /// Validates a request and returns the parameters of its job.
    async fn snapshot_restore(&self, request: v1::StartFromSnapshotRequest) -> Result<SnapshotRestore> {
        let v1::StartFromSnapshotRequest { snapshot, path, destination, overwrite, skip_existing } = request;
        if path.len().max(destination.len()) > PATH_LENGTH_MAX {
            return Err(invalid_setting(format!("a path has at most {PATH_LENGTH_MAX} bytes")));
        }
        let found = self.state.read(move |view| view.snapshot(SnapshotId(snapshot))).await?;
        wire::require_covered(&found, &path)?;
        let Snapshot { id: snapshot, name: snapshot_name, .. } = found;
        let session_label = format!("snapshot restore {:016x}", self.seed.u64());
        let merge = match ExistingFiles::of(overwrite, skip_existing) {
            ExistingFiles::Refuse => None,
            ExistingFiles::Skip => Some(Merge::Skip),
            ExistingFiles::Replace => Some(Merge::Replace { undo_snapshot: undo_snapshot_name("restore", &self.seed) }),
        };
        Ok(SnapshotRestore {
            snapshot,
            snapshot_name,
            path: path.into(),
            destination: destination.into(),
            session_label,
            merge,
        })
    }
}

/// Resolves the `--changed-by` user and `--changed-from` network of a rollback. Returns `None` if both are empty, which
/// rolls back everyone's changes. Performs blocking I/O.
///
/// An unknown user is an error, because a mistyped name would otherwise look like a user who has changed nothing.
fn select_changes(view: &View, request: &v1::StartRollbackRequest) -> crate::Result<Option<ChangedBy>> {
    let v1::StartRollbackRequest { snapshot, path, changed_by: user, changed_from: network, .. } = request;
    let given: Vec<_> = [user.as_str(), network].into_iter().filter(|text| !text.is_empty()).collect();
    if given.is_empty() {
        return Ok(None);
    }
    let directory = read_directory(view)?;
    let mut filter = actor_filter(&directory, user, network)?;
    if !user.is_empty() && filter.uid.is_none() {
        filter.uid = directory.uid(&format!("{user} (deleted)"));
        match view.record::<User>(user)?.map(|record| record.value.role) {
            _ if filter.uid.is_some() => {}
            Some(UserRole::Client | UserRole::Admin) => {}
            Some(role) => {
                let reason = text!("user {} has only the role {}", Span::user(user), Span::value(role))
                    .remedy(Remedy::select_by_address());
                return Err(wire::refused_setting(reason).into());
            }
            None => filter.uid = Some(directory.require_uid(user)?),
        }
    }
    Gaps::read(view, SnapshotId(*snapshot), path, &filter, None)?;
    Ok(Some(ChangedBy { filter, description: given.join(" at ") }))
}
