//! The `Sites` service: manages backup destinations.

use std::time::Duration;

use backup::sites::{SiteAdmin, SiteUpdate};
use cluster::net::{Traffic, timed_out};
use futures::future::join_all;
use tonic::{Request, Response};
use types::problem::{Problem, Remedy, Span};
use types::{Action, AuditEvent, ErrorKind, Node, Operation, Registration, SiteId, text};
use wire::v1::sites_server::Sites;
use wire::{ErrorCode, Failure, InvalidMessage, Page, RpcResult, v1};

use crate::daemon::Member;
use crate::rpc::{AdminService, idempotency_key, is_from_node, principal, too_many};

/// The bootstrap object, the owner and a few keys.
const FIRST_OBJECTS_MAX: usize = 16;
/// Long, because the peer probes the site, which may be a hung mount.
const REMOTE_TEST_TIMEOUT: Duration = Duration::from_mins(1);

impl AdminService {
    fn site_admin<T>(&self, request: &Request<T>) -> Result<SiteAdmin, Failure> {
        self.daemon.member()?.site_admin(principal(request)?)
    }
}

#[tonic::async_trait]
impl Sites for AdminService {
    async fn add(&self, request: Request<v1::AddSiteRequest>) -> RpcResult<v1::Site> {
        self.reject_in_test().await?;
        let key = idempotency_key(&request.get_ref().request_id)?;
        let admin = self.site_admin(&request)?;
        let confinement = self.daemon.config.confinement.of_caller(&request);
        let v1::AddSiteRequest { site, objects, metadata_key, digest_key, credentials, .. } = request.into_inner();
        let record = types::Site::try_from(site.ok_or(InvalidMessage::Missing { field: "site" })?)?;
        if objects.len() > FIRST_OBJECTS_MAX {
            return Err(too_many("objects", objects.len()).into());
        }
        let credentials = credentials.unwrap_or_default().into();
        if let Some(confinement) = confinement {
            confinement.check_site(&record.url, &record.settings, &credentials).await?;
        }
        let keys = SiteAdmin::writer_keys(&record, &metadata_key, &digest_key)?;
        let objects = objects.into_iter().map(|object| (object.name, object.bytes)).collect();
        let add = Box::pin(async move { admin.add(record, &keys, credentials, objects).await });
        // It continues if the client is interrupted: a repository without a site would block its prefix for a retry.
        let site = self.daemon.member()?.audit.detached("add site", key.scope(add)).await??;
        Ok(Response::new(site.into()))
    }

    async fn update(&self, request: Request<v1::UpdateSiteRequest>) -> RpcResult<v1::Site> {
        self.reject_in_test().await?;
        let admin = self.site_admin(&request)?;
        let confinement = self.daemon.config.confinement.of_caller(&request);
        let v1::UpdateSiteRequest { site, update_mask, credentials } = request.into_inner();
        let update = site.ok_or(InvalidMessage::Missing { field: "site" })?;
        let id = SiteId(update.id);
        let current = self.daemon.member()?.site(id).await?;
        let modified = wire::etag_revision(&update.etag, current.state.modified)?;
        let v1::Site { organization, location, settings, .. } =
            wire::apply_mask(&current.clone().into(), update, update_mask)?;
        let settings = settings.unwrap_or_default().into();
        let credentials = credentials.unwrap_or_default().into();
        let update = SiteUpdate { organization, location, settings, credentials, modified };
        if let Some(confinement) = confinement {
            confinement.check_change(&current.settings, &update.settings, &update.credentials)?;
        }
        let work = Box::pin(async move { admin.update(id, update).await });
        Ok(Response::new(self.daemon.member()?.audit.detached("update site", work).await??.into()))
    }

    async fn adopt(&self, request: Request<v1::AdoptSiteRequest>) -> RpcResult<v1::Site> {
        let admin = self.site_admin(&request)?;
        let confinement = self.daemon.config.confinement.of_caller(&request);
        let v1::AdoptSiteRequest { site, metadata_key, digest_key, credentials, place, kit_outdated } =
            request.into_inner();
        let mut record = self.daemon.member()?.site(SiteId(site)).await?;
        if let Some(place) = place.filter(|_| record.awaits_adoption()) {
            let types::Site { url, settings, .. } = types::Site::try_from(place)?;
            (record.url, record.settings, record.state.kit_outdated) = (url, settings, kit_outdated);
        }
        let keys = SiteAdmin::writer_keys(&record, &metadata_key, &digest_key)?;
        Box::pin(admin.restore_keys(&record, &keys)).await?;
        let rival = Box::pin(admin.check_owners(record.id)).await?;
        let role = self.daemon.member()?.state.read(|view| import::role(&view)).await?;
        role.after(&roles::Event::Adopt).map_err(|refusal| {
            Failure::explained(ErrorKind::Conflict, ErrorCode::Restore, refusal.explain())
                .context("that would fence the primary (lock it out of the site)")
        })?;
        if let Some(rival) = rival {
            let message = text!(
                "that would fence cluster {} (lock it out), which has begun to take over site {}: let it finish",
                Span::value(rival),
                Span::site(&record.name)
            );
            let problem = message.remedy(Remedy::check_other_cluster()).remedy(Remedy::force_promotion());
            return Err(Failure::explained(ErrorKind::Conflict, ErrorCode::Restore, problem).into());
        }
        let credentials = credentials.unwrap_or_default().into();
        // The record may come from a backup that the caller has made.
        if let Some(confinement) = confinement {
            confinement.check_site(&record.url, &record.settings, &credentials).await?;
        }
        let imports = self.daemon.member()?.imports();
        let withdrawn = Box::pin(imports.apply_unseen_withdrawals(&record, &keys, &credentials)).await;
        withdrawn.map_err(import::ImportError::into_failure)?;
        let principal = admin.principal.clone();
        let event = AuditEvent { action: Action::AdoptSite, resource: record.name.clone() };
        let work = Box::pin(async move { admin.adopt(record, &keys, credentials).await });
        Ok(Response::new(self.daemon.member()?.audit.recorded(principal, event, work).await?.into()))
    }

    async fn relocate(&self, request: Request<v1::RelocateSiteRequest>) -> RpcResult<v1::Job> {
        self.reject_in_test().await?;
        let admin = self.site_admin(&request)?;
        let confinement = self.daemon.config.confinement.of_caller(&request);
        let v1::RelocateSiteRequest { site, metadata_key, digest_key, credentials, accept_older } =
            request.into_inner();
        let to = types::Site::try_from(site.ok_or(InvalidMessage::Missing { field: "site" })?)?;
        SiteAdmin::writer_keys(&self.daemon.member()?.site(to.id).await?, &metadata_key, &digest_key)?;
        let credentials = credentials.unwrap_or_default().into();
        if let Some(confinement) = confinement {
            confinement.check_site(&to.url, &to.settings, &credentials).await?;
        }
        Ok(Response::new(Box::pin(admin.start_move(to, credentials, accept_older)).await?))
    }

    async fn get_usage(&self, request: Request<v1::GetSiteUsageRequest>) -> RpcResult<v1::SiteUsage> {
        Ok(Response::new(Box::pin(self.site_admin(&request)?.usage(SiteId(request.get_ref().site))).await?))
    }

    async fn get(&self, request: Request<v1::GetSiteRequest>) -> RpcResult<v1::Site> {
        let name = request.into_inner().name;
        Ok(Response::new(self.daemon.member()?.state.read(move |view| view.site_by_name(&name)).await?.into()))
    }

    async fn list(&self, request: Request<v1::ListSitesRequest>) -> RpcResult<v1::ListSitesResponse> {
        let page = Page::new(request.get_ref().page_size, &request.get_ref().page_token)?;
        let mut sites = self.daemon.member()?.state.read(|view| view.sites()).await?;
        let next_page_token = page.select(&mut sites, |site| site.id);
        Ok(Response::new(v1::ListSitesResponse { sites: sites.into_iter().map(Into::into).collect(), next_page_token }))
    }

    async fn remove(&self, request: Request<v1::RemoveSiteRequest>) -> RpcResult<v1::RemoveSiteResponse> {
        let principal = principal(&request)?;
        let remove = Registration::RemoveSite { site: SiteId(request.into_inner().site) };
        self.daemon.member()?.state.propose_for(principal, Operation::Register(remove)).await?;
        Ok(Response::new(v1::RemoveSiteResponse {}))
    }

    async fn test(&self, request: Request<v1::TestSiteRequest>) -> RpcResult<v1::TestSiteResponse> {
        let member = self.daemon.member()?;
        let id = SiteId(request.get_ref().site);
        let mut nodes = vec![Box::pin(self.site_admin(&request)?.test(id)).await?];
        if !is_from_node(&request) {
            let others = member.peers.others().into_iter();
            nodes.extend(join_all(others.map(|node| test_remote(member, node, id))).await);
            nodes.sort_by_key(|test| test.node);
        }
        Ok(Response::new(v1::TestSiteResponse { nodes }))
    }

    async fn read_key_objects(
        &self,
        request: Request<v1::ReadKeyObjectsRequest>,
    ) -> RpcResult<v1::ReadKeyObjectsResponse> {
        let objects = self.site_admin(&request)?.key_objects(SiteId(request.get_ref().site)).await?;
        Ok(Response::new(v1::ReadKeyObjectsResponse { objects: objects.into_iter().collect() }))
    }

    async fn kit_exported(&self, request: Request<v1::KitExportedRequest>) -> RpcResult<v1::KitExportedResponse> {
        let principal = principal(&request)?;
        let (member, site) = (self.daemon.member()?, SiteId(request.into_inner().site));
        // Such a site would then look like that of a rehearsal, which cannot be adopted.
        if !member.site(site).await?.awaits_adoption() {
            member.state.propose_for(principal, Operation::Register(Registration::KitExported { site })).await?;
        }
        Ok(Response::new(v1::KitExportedResponse {}))
    }
}

async fn test_remote(member: &Member, node: Node, site: SiteId) -> v1::SiteTest {
    let testing = async {
        let mut client = member.peers.channel(&node, Traffic::Urgent)?.sites();
        let request = v1::TestSiteRequest { site: site.0 };
        let response = member.peers.call(node.id, REMOTE_TEST_TIMEOUT, client.test(request)).await?;
        response.nodes.into_iter().next().ok_or_else(|| timed_out(node.id))
    };
    let failed = |error: Failure| v1::SiteTest {
        node: node.id.0,
        problem: Some(Problem::from(error).into()),
        ..Default::default()
    };
    testing.await.unwrap_or_else(failed)
}
