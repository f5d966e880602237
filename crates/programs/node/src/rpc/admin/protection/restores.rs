//! The `Restores` service: jobs that restore from a repository or a snapshot into the cluster.

use cluster::leases::Holders;
use import::ImportError;
use import::in_place::undo_snapshot_name;
use tonic::{Request, Response, Status};
use types::SnapshotId;
use wire::v1::restores_server::Restores;
use wire::v1::start_restore_request::Scope;
use wire::{RpcResult, v1};

use crate::rpc::admin::jobs::read_job;
use crate::rpc::{AdminService, invalid_setting, principal};
use crate::snapshot_restore::{Rollback, SnapshotRestore};

/// Linux's `PATH_MAX`, which bounds the size of a job's record.
const PATH_LENGTH_MAX: usize = 4096;

#[tonic::async_trait]
impl Restores for AdminService {
    async fn start(&self, request: Request<v1::StartRestoreRequest>) -> RpcResult<v1::Job> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        if let Some(confinement) = member.config.confinement.of_caller(&request) {
            let v1::StartRestoreRequest { url, settings, credentials, fallbacks, site, .. } = request.get_ref();
            let first = site.is_none().then_some((url, settings, credentials));
            let others = fallbacks.iter().map(|grant| (&grant.url, &grant.settings, &grant.credentials));
            for (url, settings, credentials) in first.into_iter().chain(others).collect::<Vec<_>>() {
                let settings = settings.clone().unwrap_or_default().into();
                confinement.check_site(url, &settings, &credentials.clone().unwrap_or_default().into()).await?;
            }
        }
        member.require_formed().await?;
        let holders = match &request.get_ref().scope {
            Some(Scope::Path(restore)) => Holders::OnPaths(vec![restore.destination.to_vec()]),
            _ => Holders::ALL,
        };
        member.state.flush_holders(holders).await?;
        let name = Box::pin(member.imports().start(principal, request.into_inner())).await;
        read_job(member, name.map_err(ImportError::into_failure)?).await.map(Response::new)
    }

    async fn start_from_snapshot(&self, request: Request<v1::StartFromSnapshotRequest>) -> RpcResult<v1::Job> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let restore = self.snapshot_restore(request.into_inner()).await?;
        Ok(Response::new(member.jobs().start(principal, &restore).await?))
    }

    async fn start_rollback(&self, request: Request<v1::StartRollbackRequest>) -> RpcResult<v1::Job> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let v1::StartRollbackRequest { snapshot, path, dry_run, .. } = request.into_inner();
        let in_place = v1::StartFromSnapshotRequest { snapshot, destination: path.clone(), path };
        let rollback = Rollback {
            restore: self.snapshot_restore(in_place).await?,
            undo_snapshot: undo_snapshot_name("rollback", &member.platform.seed),
            dry_run,
        };
        // The job flushes too, but cannot warn the caller.
        member.state.flush_holders(rollback.holders()).await?;
        Ok(Response::new(member.jobs().start(principal, &rollback).await?))
    }
}

impl AdminService {
    async fn snapshot_restore(&self, request: v1::StartFromSnapshotRequest) -> Result<SnapshotRestore, Status> {
        let member = self.daemon.member()?;
        let v1::StartFromSnapshotRequest { snapshot, path, destination } = request;
        if path.len().max(destination.len()) > PATH_LENGTH_MAX {
            return Err(invalid_setting(format!("a path has at most {PATH_LENGTH_MAX} bytes")).into());
        }
        let snapshot = member.state.read(move |view| view.snapshot(SnapshotId(snapshot))).await?;
        Ok(SnapshotRestore {
            snapshot: snapshot.id,
            snapshot_name: snapshot.name,
            path: path.into(),
            destination: destination.into(),
            session_label: format!("snapshot restore {:016x}", member.platform.seed.u64()),
        })
    }
}
