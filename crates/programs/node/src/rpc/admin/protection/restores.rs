//! The `Restores` service: jobs that restore from a repository or a snapshot into the cluster.

use cluster::ClusterError;
use cluster::accounts::{actor_filter, read_directory, require_level_2};
use cluster::leases::Holders;
use import::ImportError;
use import::in_place::undo_snapshot_name;
use namespace::View;
use tonic::{Request, Response, Status};
use types::{ClusterRole, ErrorKind, SnapshotId, UseKind, User, UserRole};
use wire::v1::restores_server::Restores;
use wire::v1::start_restore_request::Scope;
use wire::{ErrorCode, Failure, RpcResult, v1};

use crate::rpc::admin::jobs::read_job;
use crate::rpc::{AdminService, invalid_setting, principal};
use crate::snapshot_restore::undo::{ChangedBy, check_audit};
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
        let follows = matches!(request.get_ref().scope, Some(Scope::Follow(_)));
        let name = Box::pin(member.imports().start(principal, request.into_inner())).await;
        let name = name.map_err(ImportError::into_failure)?;
        if follows {
            // The snapshot that a standby serves changes without a recall.
            Box::pin(member.state.recall_all_leases()).await?;
        }
        read_job(member, name).await.map(Response::new)
    }

    async fn promote(&self, request: Request<v1::PromoteRequest>) -> RpcResult<v1::PromoteResponse> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let imports = member.imports();
        if let Some(confinement) = member.config.confinement.of_caller(&request)
            && let Some(credentials) = request.get_ref().credentials.clone()
            && let Some(site) = imports.followed_site().await.map_err(ImportError::into_failure)?
        {
            confinement.check_site(&site.url, &site.settings, &credentials.into()).await?;
        }
        let promoted = Box::pin(imports.promote(principal, request.into_inner())).await;
        Ok(Response::new(promoted.map_err(ImportError::into_failure)?))
    }

    async fn demote(&self, request: Request<v1::DemoteRequest>) -> RpcResult<v1::DemoteResponse> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let imports = member.imports();
        let force = request.get_ref().force;
        // A recall ends in a revocation, after which nothing shows that the holder has changes. A flush does not.
        check_answered(&Box::pin(member.state.silent_holders(Holders::ALL)).await?, force)?;
        Box::pin(imports.demote(principal.clone(), ClusterRole::Demoting)).await.map_err(ImportError::into_failure)?;
        check_answered(&Box::pin(member.state.recall_all_leases()).await?, force)?;
        Box::pin(imports.demote(principal, ClusterRole::Demoted)).await.map_err(ImportError::into_failure)?;
        Ok(Response::new(v1::DemoteResponse {}))
    }

    async fn start_from_snapshot(&self, request: Request<v1::StartFromSnapshotRequest>) -> RpcResult<v1::Job> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        self.check_primary().await?;
        let restore = self.snapshot_restore(request.into_inner()).await?;
        Ok(Response::new(member.jobs().start(principal, &restore).await?))
    }

    async fn start_rollback(&self, request: Request<v1::StartRollbackRequest>) -> RpcResult<v1::Job> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let v1::StartRollbackRequest { snapshot, path, dry_run, changed_by, changed_from } = request.into_inner();
        self.check_primary().await?;
        let select = move |view: View| select_changes(&view, SnapshotId(snapshot), &changed_by, &changed_from);
        let changed_by = member.state.read(select).await?;
        let in_place = v1::StartFromSnapshotRequest { snapshot, destination: path.clone(), path };
        let rollback = Rollback {
            restore: self.snapshot_restore(in_place).await?,
            undo_snapshot: undo_snapshot_name("rollback", &member.platform.seed),
            dry_run,
            changed_by,
        };
        // The job flushes too, but cannot warn the caller.
        member.state.flush_holders(rollback.holders()).await?;
        Ok(Response::new(member.jobs().start(principal, &rollback).await?))
    }
}

/// Returns whose changes a rollback undoes, or `None` for everyone's. An unknown user is an error, so that a typing error does not
/// pass for a user without changes. Blocks.
fn select_changes(
    view: &View,
    snapshot: SnapshotId,
    user: &str,
    network: &str,
) -> Result<Option<ChangedBy>, ClusterError> {
    let given: Vec<_> = [user, network].into_iter().filter(|text| !text.is_empty()).collect();
    if given.is_empty() {
        return Ok(None);
    }
    require_level_2(view, "undoing the changes of a user")?;
    let directory = read_directory(view)?;
    let mut filter = actor_filter(&directory, user, network)?;
    if !user.is_empty() && filter.uid.is_none() {
        filter.uid = directory.uid(&format!("{user} (deleted)"));
        match view.record::<User>(user)?.map(|record| record.value.role) {
            _ if filter.uid.is_some() => {}
            Some(UserRole::Client | UserRole::Admin) => {}
            Some(role) => {
                let reason = format!("user {user} has only the role {role}: select its changes with --changed-from");
                return Err(invalid_setting(reason).into());
            }
            None => filter.uid = Some(directory.require_uid(user)?),
        }
    }
    check_audit(view, snapshot)?;
    Ok(Some(ChangedBy { filter, description: given.join(" at ") }))
}

impl AdminService {
    async fn check_primary(&self) -> Result<(), Status> {
        match self.daemon.member()?.state.read(|view| view.role()).await? {
            None => Ok(()),
            Some(_) => {
                Err(Failure::new(ErrorKind::Conflict, ErrorCode::Restore, UseKind::NotPrimary.to_string()).into())
            }
        }
    }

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

/// Stops a demotion while mounts may have changes that the cluster lacks, unless it is forced.
fn check_answered(silent: &[String], force: bool) -> Result<(), Failure> {
    if silent.is_empty() {
        return Ok(());
    }
    let problem = format!("these mounts do not answer, and may have unsent changes: {}", silent.join(", "));
    if force {
        wire::warning::add(&problem);
        return Ok(());
    }
    let advice = "reconnect them and repeat the command, or pass --force, after which they move those changes to their rescue directories";
    Err(Failure::new(ErrorKind::Conflict, ErrorCode::Restore, format!("{problem}; {advice}")))
}
