//! The `Repositories` service: holds and deletes backups, and prunes repositories.

use std::time::Duration;

use backup::{Decision, Edit, Maintainer, MaintenanceError, Pruned};
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use tonic::{Request, Response, Status};
use types::{Action, AuditEvent, Epoch, ErrorKind, Operation, Principal, SiteId};
use wire::v1::edit_backup_request::Edit as WireEdit;
use wire::v1::repositories_server::Repositories;
use wire::{Failure, v1};

use crate::rpc::{invalid_setting, principal, service};

service!(RepositoriesService);

impl RepositoriesService {
    fn maintainer(&self) -> Result<Maintainer, Status> {
        let starting = || Failure::new(ErrorKind::Unavailable, "starting", "the node is still starting");
        Ok(self.daemon.member()?.maintainer.get().cloned().ok_or_else(starting)?)
    }

    async fn audit(&self, principal: Principal, action: Action, site: SiteId, detail: &str) -> Result<(), Status> {
        let member = self.daemon.member()?;
        let name = member.state.read(move |view| view.site(site)).await?.name;
        let event = AuditEvent { action, resource: format!("{name}{detail}") };
        member.state.propose_for(principal, Operation::Audit(event)).await?;
        Ok(())
    }
}

#[tonic::async_trait]
impl Repositories for RepositoriesService {
    type PruneStream = BoxStream<'static, Result<v1::PruneResponse, Status>>;

    /// The prune runs while the response stream is polled, so it stops if the client disconnects.
    async fn prune(&self, request: Request<v1::PruneRequest>) -> Result<Response<Self::PruneStream>, Status> {
        let (principal, maintainer) = (principal(&request)?, self.maintainer()?);
        let v1::PruneRequest { site, dry_run, grace_seconds } = request.into_inner();
        let (site, grace) = (SiteId(site), Duration::from_secs(grace_seconds));
        if !dry_run {
            self.audit(principal, Action::PruneRepository, site, "").await?;
        }
        let shutdown = self.daemon.member()?.background.shutdown();
        let prune = async move {
            let pruned =
                if dry_run { maintainer.prune_dry_run(site, grace).await } else { maintainer.prune(site, grace).await };
            pruned.map(response).map_err(|error| failure(&error))
        };
        let stopped = || Err(Failure::new(ErrorKind::Unavailable, "stopping", "the node is shutting down").into());
        let outcome = async move { shutdown.unless_cancelled(Box::pin(prune)).await.unwrap_or_else(stopped) };
        Ok(Response::new(stream::once(outcome).boxed()))
    }

    async fn edit_backup(
        &self,
        request: Request<v1::EditBackupRequest>,
    ) -> Result<Response<v1::EditBackupResponse>, Status> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        let (edit, action) = match request.edit() {
            WireEdit::Hold => (Edit::Hold, Action::HoldBackup),
            WireEdit::Release => (Edit::Release, Action::ReleaseBackup),
            WireEdit::Delete => (Edit::Delete, Action::DeleteBackup),
            WireEdit::Unspecified => return Err(invalid_setting("specify hold, release or delete").into()),
        };
        let (site, backup) = (SiteId(request.site), Epoch(request.backup));
        self.maintainer()?.edit(site, backup, edit).await.map_err(|error| failure(&error))?;
        self.audit(principal, action, site, &format!(": backup {backup}")).await?;
        Ok(Response::new(v1::EditBackupResponse {}))
    }
}

fn failure(error: &MaintenanceError) -> Status {
    Failure::new(error.kind(), "maintenance_failed", error.to_string()).into()
}

fn response(Pruned { decisions, objects, sweep }: Pruned) -> v1::PruneResponse {
    let amount = |repo::Amount { objects, bytes }| Some(v1::ObjectAmount { objects, bytes });
    let decision = |Decision { epoch, policy, time, bytes_uploaded, reasons }| v1::RetentionDecision {
        backup: epoch.0,
        policy,
        time_seconds: time.seconds,
        bytes_uploaded,
        reasons: reasons.iter().map(ToString::to_string).collect(),
    };
    v1::PruneResponse {
        backups: decisions.into_iter().map(decision).collect(),
        bytes_live: objects.bytes_live,
        unused: amount(objects.unused),
        repacked: amount(objects.repacked),
        bytes_uploaded: objects.bytes_uploaded,
        bytes_downloaded: objects.bytes_downloaded,
        deleted: amount(sweep.deleted),
        waiting: amount(sweep.waiting),
        deferred: amount(sweep.deferred),
        deferral: sweep.deferral,
    }
}
