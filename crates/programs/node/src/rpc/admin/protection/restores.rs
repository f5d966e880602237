//! The `Restores` service: jobs that restore from a repository or a snapshot into the cluster.

use cluster::ClusterError;
use cluster::leases::Holders;
use import::ImportError;
use namespace::View;
use roles::Event;
use tonic::{Request, Response};
use types::problem::Remedy;
use types::{ErrorKind, text};
use wire::v1::restores_server::Restores;
use wire::v1::start_restore_request::Scope;
use wire::{ErrorCode, Failure, RpcResult, v1};

use crate::rpc::admin::jobs::read_job;
use crate::rpc::{AdminService, principal};

impl AdminService {
    /// Fails during the test of a standby, which must change no site and no domain.
    pub(crate) async fn reject_in_test(&self) -> Result<(), Failure> {
        match self.daemon.member()?.state.read(|view| view.role()).await? {
            Some(types::ClusterRole::Testing { .. }) => {
                Err(Failure::explained(ErrorKind::Conflict, ErrorCode::Restore, types::UseKind::Test.explain()))
            }
            _ => Ok(()),
        }
    }
}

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
        member.files.require_formed().await?;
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
        if let Some(confinement) = member.config.confinement.of_caller(&request) {
            for v1::RepositoryGrant { url, settings, credentials, .. } in request.get_ref().other_sites.clone() {
                let settings = settings.unwrap_or_default().into();
                confinement.check_site(&url, &settings, &credentials.unwrap_or_default().into()).await?;
            }
        }
        let request = request.into_inner();
        let promoted = if request.dry_run {
            let read = |view: View| Ok::<_, ClusterError>([address::alerts(&view)?, smb::alerts(&view)?].concat());
            let mut alerts = member.state.read(read).await?;
            alerts.retain(|alert| !alert.is(wire::AlertCode::SharesOnOneNode));
            Box::pin(imports.check_promotion(principal, request, alerts)).await
        } else {
            // Mounts may have buffered changes that belong in the snapshot of a test.
            member.state.flush_holders(Holders::ALL).await?;
            Box::pin(imports.promote(principal, request)).await
        };
        Ok(Response::new(promoted.map_err(ImportError::into_failure)?))
    }

    async fn end_test(&self, request: Request<v1::EndTestRequest>) -> RpcResult<v1::Job> {
        let (member, principal, _) = self.unpack(request)?;
        // Otherwise mounts would move their buffered changes to their rescue directories, and stop.
        Box::pin(member.state.silent_holders(Holders::ALL)).await?;
        let name = Box::pin(member.imports().end_test(principal)).await.map_err(ImportError::into_failure)?;
        read_job(member, name).await.map(Response::new)
    }

    async fn demote(&self, request: Request<v1::DemoteRequest>) -> RpcResult<v1::DemoteResponse> {
        let (member, principal, v1::DemoteRequest { force }) = self.unpack(request)?;
        let imports = member.imports();
        // A recall ends in a revocation, after which nothing shows that the holder has changes. A flush does not.
        check_answered(&Box::pin(member.state.silent_holders(Holders::ALL)).await?, force)?;
        Box::pin(imports.demote(principal.clone(), Event::Demote)).await.map_err(ImportError::into_failure)?;
        check_answered(&Box::pin(member.state.recall_all_leases()).await?, force)?;
        Box::pin(imports.demote(principal, Event::Done)).await.map_err(ImportError::into_failure)?;
        let view = member.state.consensus.read().await.map_err(ClusterError::from)?;
        let left_out = runtime::blocking(move || backup::left_out_files(&view)).await;
        left_out.unwrap_or_else(|error| vec![error.to_string()]).into_iter().for_each(wire::warning::add);
        Ok(Response::new(v1::DemoteResponse {}))
    }

    async fn start_from_snapshot(&self, request: Request<v1::StartFromSnapshotRequest>) -> RpcResult<v1::Job> {
        let (member, principal, request) = self.unpack(request)?;
        Ok(Response::new(Box::pin(member.snapshot_restorer().start_restore(principal, request)).await?))
    }

    async fn start_rollback(&self, request: Request<v1::StartRollbackRequest>) -> RpcResult<v1::Job> {
        let (member, principal, request) = self.unpack(request)?;
        Ok(Response::new(Box::pin(member.snapshot_restorer().start_rollback(principal, request)).await?))
    }
}

/// Stops a demotion while mounts may have changes that the cluster lacks, unless it is forced.
fn check_answered(silent: &[String], force: bool) -> Result<(), Failure> {
    if silent.is_empty() {
        return Ok(());
    }
    let problem = format!("these mounts do not answer, and may have unsent changes: {}", silent.join(", "));
    if force {
        wire::warning::add(problem);
        return Ok(());
    }
    let problem = text!("{}; reconnect them and repeat the command", problem).remedy(Remedy::show_status());
    Err(Failure::explained(ErrorKind::Conflict, ErrorCode::Restore, problem.remedy(Remedy::demote_anyway())))
}
