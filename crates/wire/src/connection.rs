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
    /// Only for a peer that is reached through TLS.
    data: Option<Arc<data::Pool>>,
}

macro_rules! clients {
    ($($(#[$doc:meta])* $name:ident: $package:ident::$module:ident::$client:ident),+ $(,)?) => {
        impl Connection {
            $(
                $(#[$doc])*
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
    /// Returns a client of the service Enrolment.
    enrolment: peer::enrolment_client::EnrolmentClient,
    /// Returns a client of the service Cluster.
    cluster: v1::cluster_client::ClusterClient,
    /// Returns a client of the service Console.
    console: v1::console_client::ConsoleClient,
    /// Returns a client of the service Nodes.
    nodes: v1::nodes_client::NodesClient,
    /// Returns a client of the service Namespace.
    namespace: v1::namespace_client::NamespaceClient,
    /// Returns a client of the service Leases.
    leases: v1::leases_client::LeasesClient,
    /// Returns a client of the service Blocks.
    blocks: v1::blocks_client::BlocksClient,
    /// Returns a client of the service Snapshots.
    snapshots: v1::snapshots_client::SnapshotsClient,
    /// Returns a client of the service Exports.
    exports: v1::exports_client::ExportsClient,
    /// Returns a client of the service Shares.
    shares: v1::shares_client::SharesClient,
    /// Returns a client of the service Users.
    users: v1::users_client::UsersClient,
    /// Returns a client of the service Sites.
    sites: v1::sites_client::SitesClient,
    /// Returns a client of the service Restores.
    restores: v1::restores_client::RestoresClient,
    /// Returns a client of the service Policies.
    policies: v1::policies_client::PoliciesClient,
    /// Returns a client of the service Schedules.
    schedules: v1::schedules_client::SchedulesClient,
    /// Returns a client of the service Pools.
    pools: v1::pools_client::PoolsClient,
    /// Returns a client of the service Quotas.
    quotas: v1::quotas_client::QuotasClient,
    /// Returns a client of the service Backups.
    backups: v1::backups_client::BackupsClient,
    /// Returns a client of the service Jobs.
    jobs: v1::jobs_client::JobsClient,
    /// Returns a client of the service Verification.
    verification: v1::verification_client::VerificationClient,
    /// Returns a client of the service Repositories.
    repositories: v1::repositories_client::RepositoriesClient,
    /// Returns a client of the service Catalog.
    catalog: v1::catalog_client::CatalogClient,
    /// Returns a client of the service Placement.
    placement: v1::placement_client::PlacementClient,
    /// Returns a client of the service Diagnosis.
    diagnosis: v1::diagnosis_client::DiagnosisClient,
    /// Returns a client of the service Probes.
    probes: peer::probes_client::ProbesClient,
    /// Returns a client of the service Billing.
    billing: v1::billing_client::BillingClient,
    /// Returns a client of the service Tiering.
    tiering: v1::tiering_client::TieringClient,
    /// Returns a client of the service Raft.
    raft: peer::raft_client::RaftClient,
    /// Returns a client of the service Work.
    work: peer::work_client::WorkClient,
    /// Returns a client of the service Keys.
    keys: peer::keys_client::KeysClient,
    /// Returns a client of the service Audit.
    audit: v1::audit_client::AuditClient,
    /// Returns a client of the service Replicas.
    replicas: peer::replicas_client::ReplicasClient,
    /// Returns a client of the service Liveness.
    liveness: peer::liveness_client::LivenessClient,
}

impl Connection {
    pub(crate) fn new(channel: Channel, endpoint: &Endpoint) -> Self {
        let data = match endpoint {
            Endpoint::Tcp { address, tls } => Some(Arc::new(data::Pool::new(address.clone(), tls.clone()))),
            Endpoint::Unix(_) | Endpoint::InProcess(_) => None,
        };
        Self { channel: with_request_ids(Transport::Channel(channel)), data }
    }

    /// Returns a connection that passes each request to `handler`, without a socket.
    pub fn in_process(handler: Handler) -> Self {
        Self { channel: with_request_ids(Transport::InProcess(handler)), data: None }
    }

    /// Calls a method of the data path, over a [`data`] connection if one is available and otherwise over gRPC. The caller
    /// must set a timeout.
    pub async fn call<M: data::Method>(&self, request: M) -> Result<Response<M::Response>, Status> {
        if let Some(pool) = self.data.as_ref().filter(|_| request.encoded_len() <= data::BODY_LENGTH_MAX)
            && let Some(connection) = pool.take().await
        {
            return connection.call(request).await.map(Response::new);
        }
        request.over_grpc(self).await
    }
}
