//! A channel to one peer, and the gRPC clients that use it.

use std::sync::Arc;

use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::request_id::{RequestIdChannel, with_request_ids};
use crate::{Endpoint, Handler, Transport, data, peer, v1};

/// The maximum message size in either direction, in bytes. Raft sends several log entries per message.
pub const MESSAGE_LENGTH_MAX: usize = 64 << 20;
/// The maximum size of a request that carries blocks or changes, in bytes. Leaves room for an 8 MiB batch plus one
/// block.
pub const BULK_LENGTH_MAX: usize = 16 << 20;
/// The maximum size of any other request, in bytes. A lookup of 1024 names needs 256 KiB.
pub const REQUEST_LENGTH_MAX: usize = 1 << 20;

/// A channel to one peer; clones share it.
#[derive(Clone, Debug)]
pub struct Connection {
    channel: RequestIdChannel,
    data: Option<DataPath>,
}

/// What carries the calls of [`data`] in place of gRPC.
#[derive(Clone, derive_more::Debug)]
enum DataPath {
    Pool(Arc<data::Pool>),
    #[debug("InProcess")]
    InProcess(data::Handler),
}

macro_rules! clients {
    ($($name:ident: $package:ident::$module:ident::$client:ident),+ $(,)?) => {
        impl Connection {
            $(
                #[doc = concat!("Returns a `", stringify!($client), "` on this channel.")]
                pub fn $name(&self) -> $package::$module::$client<RequestIdChannel> {
                    $package::$module::$client::new(self.channel.clone())
                        .max_decoding_message_size(MESSAGE_LENGTH_MAX)
                        .max_encoding_message_size(MESSAGE_LENGTH_MAX)
                }
            )+
        }
    };
}

clients! {
    enrolment: peer::enrolment_client::EnrolmentClient,
    cluster: v1::cluster_client::ClusterClient,
    console: v1::console_client::ConsoleClient,
    nodes: v1::nodes_client::NodesClient,
    namespace: v1::namespace_client::NamespaceClient,
    leases: v1::leases_client::LeasesClient,
    blocks: v1::blocks_client::BlocksClient,
    files: v1::files_client::FilesClient,
    snapshots: v1::snapshots_client::SnapshotsClient,
    exports: v1::exports_client::ExportsClient,
    shares: v1::shares_client::SharesClient,
    users: v1::users_client::UsersClient,
    accounts: v1::accounts_client::AccountsClient,
    permissions: v1::permissions_client::PermissionsClient,
    sites: v1::sites_client::SitesClient,
    restores: v1::restores_client::RestoresClient,
    policies: v1::policies_client::PoliciesClient,
    schedules: v1::schedules_client::SchedulesClient,
    activity: v1::activity_client::ActivityClient,
    addresses: v1::addresses_client::AddressesClient,
    smb: v1::smb_client::SmbClient,
    alerts: v1::alerts_client::AlertsClient,
    notifications: v1::notifications_client::NotificationsClient,
    pools: v1::pools_client::PoolsClient,
    quotas: v1::quotas_client::QuotasClient,
    backups: v1::backups_client::BackupsClient,
    jobs: v1::jobs_client::JobsClient,
    verification: v1::verification_client::VerificationClient,
    repositories: v1::repositories_client::RepositoriesClient,
    catalog: v1::catalog_client::CatalogClient,
    placement: v1::placement_client::PlacementClient,
    diagnosis: v1::diagnosis_client::DiagnosisClient,
    probes: peer::probes_client::ProbesClient,
    billing: v1::billing_client::BillingClient,
    tiering: v1::tiering_client::TieringClient,
    raft: peer::raft_client::RaftClient,
    work: peer::work_client::WorkClient,
    keys: peer::keys_client::KeysClient,
    audit: v1::audit_client::AuditClient,
    file_audit: v1::file_audit_client::FileAuditClient,
    replicas: peer::replicas_client::ReplicasClient,
    liveness: peer::liveness_client::LivenessClient,
}

impl Connection {
    pub(crate) fn new(channel: Channel, endpoint: &Endpoint) -> Self {
        let pool = Arc::new(data::Pool::new(endpoint.clone()));
        Self { channel: with_request_ids(Transport::Channel(channel)), data: Some(DataPath::Pool(pool)) }
    }

    /// Returns a connection that passes each request to `handler`, without a socket.
    pub fn in_process(handler: Handler) -> Self {
        Self { channel: with_request_ids(Transport::InProcess(handler)), data: None }
    }

    /// Passes the calls of the data path to `handler`, which shares their blocks instead of copying them.
    #[must_use]
    pub fn with_data_handler(self, handler: data::Handler) -> Self {
        Self { data: Some(DataPath::InProcess(handler)), ..self }
    }

    /// Calls a method of the data path, over a [`data`] connection if one is available and otherwise over gRPC. The caller
    /// must set a timeout.
    pub async fn call<M: data::Method>(&self, request: M) -> Result<Response<M::Response>, Status> {
        if let Some(DataPath::InProcess(handler)) = &self.data {
            return data::call_in_process(handler, request).await.map(Response::new);
        }
        let length = request.encoded_len();
        if let Some(DataPath::Pool(pool)) = self.data.as_ref().filter(|_| length <= data::BODY_LENGTH_MAX)
            && let Some(connection) = pool.take(length).await
        {
            return connection.call(request).await.map(Response::new);
        }
        request.over_grpc(self).await
    }
}
