//! The `Repositories` service: holds and deletes backups, and prunes and rebuilds repositories.

use std::time::Duration;

use backup::Edit;
use backup::jobs::{Prune, RebuildKeys};
use repo::{KeyObject, PrivateKey, RecoveryKit, Secret};
use tonic::{Request, Response};
use types::{Action, AuditEvent, Epoch, SiteId};
use wire::v1::edit_backup_request::Edit as WireEdit;
use wire::v1::repositories_server::Repositories;
use wire::{Failure, RpcResult, v1};

use crate::rpc::{AdminService, invalid_setting};

#[tonic::async_trait]
impl Repositories for AdminService {
    async fn rebuild(&self, request: Request<v1::RebuildRequest>) -> RpcResult<v1::Job> {
        let (member, principal, v1::RebuildRequest { site, private_keys, key_object }) = self.unpack(request)?;
        let rebuilder = &member.backups()?.rebuilder;
        let site = SiteId(site);
        let mut kits = Vec::new();
        for (source, key) in private_keys.into_iter().filter(|(source, _)| *source != site.0) {
            let types::Site { url, repository, .. } = member.site(SiteId(source)).await?;
            let key = <[u8; 32]>::try_from(&key[..]).map_err(|_| invalid_setting("a private key has 32 bytes"))?;
            kits.push(RecoveryKit { url, repository, private: PrivateKey::new(Secret::new(key)) });
        }
        let key = key_object.map(|bytes| KeyObject::parse("the key object", &bytes)).transpose();
        let key = key.map_err(|error| invalid_setting(error.to_string()))?;
        let site = member.site(site).await?;
        let keys = RebuildKeys { sources: kits, key_object: key };
        Ok(Response::new(rebuilder.start(principal, site, keys, &member.background).await?))
    }

    async fn prune(&self, request: Request<v1::PruneRequest>) -> RpcResult<v1::Job> {
        let (member, principal, v1::PruneRequest { site, dry_run, grace }) = self.unpack(request)?;
        let grace = grace.and_then(|grace| Duration::try_from(grace).ok());
        let grace = grace.ok_or_else(|| invalid_setting("specify a grace period of zero or more"))?;
        let site = member.site(SiteId(site)).await?;
        Ok(Response::new(member.jobs().start(principal, &Prune::manual(&site, grace, dry_run)).await?))
    }

    async fn preview_retention(
        &self,
        request: Request<v1::PreviewRetentionRequest>,
    ) -> RpcResult<v1::PreviewRetentionResponse> {
        let maintainer = &self.daemon.member()?.backups()?.maintainer;
        let v1::PreviewRetentionRequest { spec, site } = request.into_inner();
        let spec = spec.unwrap_or_default().try_into()?;
        let decisions = Box::pin(maintainer.preview_retention(spec, SiteId(site))).await.map_err(Failure::from)?;
        Ok(Response::new(v1::PreviewRetentionResponse { backups: decisions.into_iter().map(Into::into).collect() }))
    }

    async fn edit_backup(&self, request: Request<v1::EditBackupRequest>) -> RpcResult<v1::EditBackupResponse> {
        let (member, principal, request) = self.unpack(request)?;
        let (edit, action) = match request.edit() {
            WireEdit::Hold => (Edit::Hold, Action::HoldBackup),
            WireEdit::Release => (Edit::Release, Action::ReleaseBackup),
            WireEdit::Delete => (Edit::Delete, Action::DeleteBackup),
            WireEdit::Undelete => (Edit::Undelete, Action::UndeleteBackup),
            WireEdit::Unspecified => return Err(invalid_setting("specify hold, release, delete or undelete").into()),
        };
        let site = SiteId(request.site);
        let backup = Epoch(request.backup);
        let maintainer = member.backups()?.maintainer.clone();
        let name = member.site(site).await?.name;
        let event = AuditEvent { action, resource: format!("{name}: backup {backup}") };
        let work = Box::pin(async move { maintainer.edit(site, backup, edit).await.map_err(Failure::from) });
        member.audit.recorded(principal, event, work).await?;
        Ok(Response::new(v1::EditBackupResponse {}))
    }
}
