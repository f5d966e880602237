//! Administrative RPCs: membership, snapshots, sites, policies, jobs, schedules, quotas and the audit log.

pub(crate) mod access;
mod accounts;
mod alerts;
pub(crate) mod audit;
mod jobs;
pub(crate) mod mount_commands;
mod nodes;
mod permissions;
mod placement;
pub(crate) mod policies;
pub(crate) mod quotas;
pub(crate) mod repositories;
pub(crate) mod restores;
mod shares;
mod tiering;

use types::{ErrorKind, Job, PolicyId, Shrinkage, Site, SiteId, Snapshot, SnapshotId, Timestamp};
use wire::{Connection, ErrorCode, Failure, each, v1};

use crate::error::checked;
use crate::rpc::{Pages, pages};
use crate::{Client, ClientError, Result};

impl Client {
    /// Creates a cluster on the node at the other end of the admin socket.
    ///
    /// # Errors
    /// `Conflict` if the node already belongs to a cluster.
    pub async fn initialize(&self, request: v1::InitializeRequest) -> Result<v1::InitializeResponse> {
        let send = |to: Connection| async move { to.cluster().initialize(request).await };
        self.router().call_once("initialize the cluster", send).await
    }

    /// Joins the node at the other end of the admin socket to the token's cluster.
    ///
    /// # Errors
    /// `Denied` if the token is used or unknown; `Conflict` if the node already belongs to a cluster.
    pub async fn join(&self, token: String, labels: Option<v1::NodeLabels>) -> Result<v1::JoinClusterResponse> {
        let send = |to: Connection| async move { to.cluster().join(v1::JoinClusterRequest { token, labels }).await };
        self.router().call_once("join the cluster", send).await
    }

    /// Creates single-use join tokens.
    ///
    /// # Errors
    /// Fails if the cluster rejects the request.
    pub async fn create_tokens(&self, count: u32) -> Result<Vec<String>> {
        let request = v1::CreateTokensRequest { count };
        // Retrying is safe: tokens from a lost response are never disclosed, and expire.
        Ok(call!(self, "create join tokens", cluster.create_tokens(request)).await?.tokens)
    }

    /// Accepts the clock jump reported by [`Client::status`], and returns the new state time.
    ///
    /// # Errors
    /// `Conflict` if the leader's clock is now far ahead of `shown`.
    pub async fn accept_time(&self, shown: Timestamp) -> Result<Timestamp> {
        let action = "accept the time";
        let request = v1::AcceptTimeRequest { shown: Some(shown.into()) };
        checked(action, wire::time("state_time", call!(self, action, cluster.accept_time(request)).await?.state_time))
    }

    /// Sets cluster time back to the leader's clock, and returns it.
    ///
    /// # Errors
    /// `Conflict` if cluster time is not ahead, or a node's clock is far from `actual`.
    pub async fn rewind_time(&self, actual: Timestamp) -> Result<Timestamp> {
        let action = "set cluster time back";
        let request = v1::RewindTimeRequest { actual: Some(actual.into()) };
        checked(action, wire::time("state_time", call!(self, action, cluster.rewind_time(request)).await?.state_time))
    }

    /// Checks the invariants of the connected node's metadata. Waits as long as the check takes; dropping the future
    /// cancels it.
    ///
    /// # Errors
    /// `Conflict` if that node is already running a check; `Unavailable` if it stops before the check finishes.
    pub async fn fsck(&self) -> Result<v1::FsckReport> {
        let action = "check the metadata";
        let failure = match call!(self, action, cluster.fsck(v1::FsckRequest {})).await?.message().await {
            Ok(Some(report)) => return Ok(report),
            Ok(None) => Failure::new(ErrorKind::Unavailable, ErrorCode::Stopping, "node is shutting down"),
            Err(status) => status.into(),
        };
        Err(ClientError::Rejected { action, failure })
    }

    /// Creates a snapshot.
    ///
    /// # Errors
    /// `AlreadyExists` if the name is in use.
    pub async fn create_snapshot(&self, name: &str) -> Result<Snapshot> {
        self.create_directory_snapshot(name, b"").await
    }

    /// Creates a snapshot of the directory at an absolute path.
    ///
    /// # Errors
    /// `NotFound` unless the path names a directory.
    pub async fn create_directory_snapshot(&self, name: &str, path: &[u8]) -> Result<Snapshot> {
        let action = "create the snapshot";
        let request =
            v1::CreateSnapshotRequest { name: name.to_owned(), path: path.to_vec().into(), ..Default::default() };
        checked(action, call!(self, action, snapshots.create(request)).await?.try_into())
    }

    /// Lists all snapshots.
    pub async fn snapshots(&self) -> Result<Vec<Snapshot>> {
        self.snapshots_covering(b"").await
    }

    /// Lists the snapshots that cover an absolute path, or the directory that has it now. The empty path selects all.
    pub async fn snapshots_covering(&self, path: &[u8]) -> Result<Vec<Snapshot>> {
        let action = "list the snapshots";
        let filter = v1::ListSnapshotsRequest { path: path.to_vec().into(), ..Default::default() };
        checked(
            action,
            each(all_pages!(self, action, snapshots.list(ListSnapshotsRequest { ..filter }).snapshots).snapshots),
        )
    }

    /// Returns a snapshot by name.
    pub async fn get_snapshot(&self, name: &str) -> Result<Snapshot> {
        let action = "get the snapshot";
        let request = v1::GetSnapshotRequest { name: name.to_owned() };
        checked(action, call!(self, action, snapshots.get(request)).await?.try_into())
    }

    /// Starts to list the paths that differ between an older and a newer snapshot.
    ///
    /// # Errors
    /// Fails if no node responds. The stream fails with `NotFound` if either snapshot does not exist.
    pub async fn diff_snapshots(&self, from: SnapshotId, to: SnapshotId) -> Result<Pages<v1::PathChange>> {
        let action = "compare the snapshots";
        let request = v1::DiffSnapshotsRequest { from: from.0, to: to.0 };
        Ok(pages(action, call!(self, action, snapshots.diff(request)).await?, |page| page.changes))
    }

    /// Locks a snapshot for `period` from now.
    ///
    /// # Errors
    /// `Conflict` if its lock already lasts longer.
    pub async fn lock_snapshot(&self, snapshot: SnapshotId, period: std::time::Duration) -> Result<Snapshot> {
        let action = "lock the snapshot";
        let request = v1::LockSnapshotRequest { snapshot: snapshot.0, period: Some(wire::duration_message(period)) };
        checked(action, call!(self, action, snapshots.lock(request)).await?.try_into())
    }

    /// Marks a snapshot for deletion.
    ///
    /// # Errors
    /// `Conflict` if it is pinned or locked.
    pub async fn delete_snapshot(&self, snapshot: SnapshotId) -> Result<()> {
        let request = v1::DeleteSnapshotRequest { snapshot: snapshot.0 };
        call!(self, "delete the snapshot", snapshots.delete(request)).await.map(drop)
    }

    /// Adds a site with a new repository.
    ///
    /// # Errors
    /// `AlreadyExists` if the name is in use or the location already holds a repository.
    pub async fn add_site(&self, request: v1::AddSiteRequest) -> Result<Site> {
        let action = "add the site";
        checked(action, call!(self, action, sites.add(request), Long, or_locally).await?.try_into())
    }

    /// Changes a site's settings or credentials.
    ///
    /// # Errors
    /// Fails, without changing anything, if the site is unusable with the new values.
    pub async fn update_site(&self, request: v1::UpdateSiteRequest) -> Result<Site> {
        let action = "update the site";
        checked(action, call!(self, action, sites.update(request), Long, or_locally).await?.try_into())
    }

    /// Lists all sites.
    pub async fn sites(&self) -> Result<Vec<Site>> {
        let action = "list the sites";
        checked(action, each(all_pages!(self, action, sites.list(ListSitesRequest).sites).sites))
    }

    /// Returns a site by name.
    pub async fn get_site(&self, name: &str) -> Result<Site> {
        let action = "get the site";
        checked(action, call!(self, action, sites.get(v1::GetSiteRequest { name: name.to_owned() })).await?.try_into())
    }

    /// Tests a site from every node, and returns each node's result.
    pub async fn test_site(&self, site: SiteId) -> Result<Vec<v1::SiteTest>> {
        let request = v1::TestSiteRequest { site: site.0 };
        Ok(call!(self, "test the site", sites.test(request), Long).await?.nodes)
    }

    /// Reads a repository's bootstrap and key objects through a node.
    ///
    /// # Errors
    /// The node cannot read the site.
    pub async fn key_objects(&self, site: SiteId) -> Result<v1::ReadKeyObjectsResponse> {
        let request = v1::ReadKeyObjectsRequest { site: site.0 };
        call!(self, "read the repository's keys", sites.read_key_objects(request), Long).await
    }

    /// Records that a site's recovery kit was exported.
    pub async fn kit_exported(&self, site: SiteId) -> Result<()> {
        let request = v1::KitExportedRequest { site: site.0 };
        call!(self, "record the export of the recovery kit", sites.kit_exported(request)).await.map(drop)
    }

    /// Starts a backup. A `full` one uploads everything again and depends on no earlier backup.
    ///
    /// # Errors
    /// `Conflict` if the policy has a running job or the site's recovery kit has not been exported.
    pub async fn run_backup(&self, policy: PolicyId, shrinkage: Shrinkage, full: bool) -> Result<Job> {
        let action = "start the backup";
        let accept_shrunk = shrinkage == Shrinkage::Accept;
        let request = v1::RunBackupRequest { policy: policy.0, accept_shrunk, full, ..Default::default() };
        checked(action, call!(self, action, backups.run(request)).await?.try_into())
    }

    /// Lists the newest page of backup jobs, optionally of one policy only.
    pub async fn backup_jobs(&self, policy: Option<PolicyId>) -> Result<Vec<Job>> {
        let action = "list the jobs";
        let policy = policy.map(PolicyId::get);
        let request = v1::ListBackupsRequest { policy, page_size: wire::PAGE_SIZE_MAX, ..Default::default() };
        checked(action, each(call!(self, action, backups.list(request)).await?.jobs))
    }

    rpcs! {
        /// Returns the cluster's members, leader and problems.
        status() -> v1::ClusterStatus = cluster.status(ClusterStatusRequest), "get the cluster status";
        /// Returns the space that snapshots hold, and what is being freed.
        retained_space() -> v1::RetainedSpace = snapshots.get_space(GetSpaceRequest), "measure the snapshots";
        /// Removes a site and leaves its repository in place.
        ///
        /// # Errors
        /// `Conflict` if a policy uses it.
        remove_site(RemoveSiteRequest) -> RemoveSiteResponse = sites.remove, "remove the site";
    }
}
