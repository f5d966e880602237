//! The `Repositories` service: holds and deletes backups, and prunes and rebuilds repositories.

use std::time::Duration;

use backup::jobs::Prune;
use backup::verify::ReadData;
use backup::{Edit, Maintainer, RebuildEvent};
use control::job::Progress;
use repo::{KeyObject, PrivateKey, RecoveryKit, Secret};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use types::{Action, AuditEvent, Epoch, ErrorKind, Operation, Principal, SiteId};
use wire::v1::edit_backup_request::Edit as WireEdit;
use wire::v1::rebuild_progress::Event;
use wire::v1::repositories_server::Repositories;
use wire::{Failure, v1};

use super::verification::{spawn_until_closed, verifier};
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
    type RebuildStream = ReceiverStream<Result<v1::RebuildProgress, Status>>;

    async fn rebuild(&self, request: Request<v1::RebuildRequest>) -> Result<Response<Self::RebuildStream>, Status> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let maintainer = self.maintainer()?;
        let v1::RebuildRequest { site, private_keys, key_object } = request.into_inner();
        let site = SiteId(site);
        let verifier = verifier(member)?;
        let mut kits = Vec::new();
        for (source, key) in private_keys.into_iter().filter(|(source, _)| *source != site.0) {
            let types::Site { url, repository, .. } = member.state.read(move |view| view.site(SiteId(source))).await?;
            let key = <[u8; 32]>::try_from(&key[..]).map_err(|_| invalid_setting("a private key has 32 bytes"))?;
            kits.push(RecoveryKit { url, repository, private: PrivateKey::new(Secret::new(key)) });
        }
        let key = key_object.map(|bytes| KeyObject::parse("the key object", &bytes)).transpose();
        let key = key.map_err(|error| invalid_setting(error.to_string()))?;
        self.audit(principal, Action::RebuildSite, site, "").await?;
        let (sender, messages) = mpsc::channel(1);
        spawn_until_closed(member, "rebuild", sender.clone(), async move {
            let (events, mut received) = mpsc::channel(1);
            let rebuild = async move { Box::pin(maintainer.rebuild(site, kits, key, &events)).await };
            let forward = async {
                while let Some(event) = received.recv().await {
                    let _gone = sender.send(Ok(progress(event))).await;
                }
            };
            let last = match futures::future::join(rebuild, forward).await.0 {
                Err(error) => Err(Failure::from(error).into()),
                // This also replaces what the cluster knows about the site's old contents.
                Ok(()) => match Box::pin(verifier.verify(site, ReadData::Bytes(0), &Progress::default())).await {
                    Ok(report) => Ok(Event::Done(report.findings.iter().filter(|found| !found.healed).count() as u64)),
                    Err(error) => Err(Failure::new(error.kind(), "verification", error.to_string()).into()),
                },
            };
            let _gone = sender.send(last.map(|event| v1::RebuildProgress { event: Some(event) })).await;
        });
        Ok(Response::new(ReceiverStream::new(messages)))
    }

    async fn prune(&self, request: Request<v1::PruneRequest>) -> Result<Response<v1::Job>, Status> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let v1::PruneRequest { site, dry_run, grace } = request.into_inner();
        let grace = grace.and_then(|grace| Duration::try_from(grace).ok());
        let grace = grace.ok_or_else(|| invalid_setting("specify a grace period of zero or more"))?;
        let site = member.state.read(move |view| view.site(SiteId(site))).await?;
        let job = member.jobs().start(principal, &Prune::manual(&site, grace, dry_run)).await?;
        Ok(Response::new(job))
    }

    async fn preview_retention(
        &self,
        request: Request<v1::PreviewRetentionRequest>,
    ) -> Result<Response<v1::PreviewRetentionResponse>, Status> {
        let maintainer = self.maintainer()?;
        let v1::PreviewRetentionRequest { spec, site } = request.into_inner();
        let spec = spec.unwrap_or_default().try_into()?;
        let decisions = Box::pin(maintainer.preview_retention(spec, SiteId(site))).await.map_err(Failure::from)?;
        Ok(Response::new(v1::PreviewRetentionResponse { backups: decisions.into_iter().map(Into::into).collect() }))
    }

    async fn edit_backup(
        &self,
        request: Request<v1::EditBackupRequest>,
    ) -> Result<Response<v1::EditBackupResponse>, Status> {
        let principal = principal(&request)?;
        let request = request.into_inner();
        let (edit, action) = match request.edit() {
            WireEdit::Hold => (Edit::Hold, Action::HoldBackup),
            WireEdit::Release => (Edit::Release, Action::ReleaseBackup),
            WireEdit::Delete => (Edit::Delete, Action::DeleteBackup),
            WireEdit::Unspecified => return Err(invalid_setting("specify hold, release or delete").into()),
        };
        let site = SiteId(request.site);
        let backup = Epoch(request.backup);
        self.maintainer()?.edit(site, backup, edit).await.map_err(Failure::from)?;
        self.audit(principal, action, site, &format!(": backup {backup}")).await?;
        Ok(Response::new(v1::EditBackupResponse {}))
    }
}

fn progress(event: RebuildEvent) -> v1::RebuildProgress {
    let event = match event {
        RebuildEvent::Skipped(reason) => Event::Skipped(reason),
        RebuildEvent::Copied(backup, source) => Event::Copied(v1::CopiedBackup {
            backup: backup.epoch.0,
            policy: backup.policy.clone(),
            time: Some(backup.snapshot_time.into()),
            source,
            bytes_uploaded: backup.totals.bytes_uploaded,
        }),
    };
    v1::RebuildProgress { event: Some(event) }
}
