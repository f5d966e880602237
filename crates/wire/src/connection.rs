//! A channel to one peer, and the gRPC clients that use it.

use tonic::transport::Channel;

use crate::request_id::{RequestIdChannel, with_request_ids};
use crate::v1;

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
}

macro_rules! clients {
    ($($(#[$doc:meta])* $name:ident: $module:ident::$client:ident),+ $(,)?) => {
        impl Connection {
            $(
                $(#[$doc])*
                #[must_use]
                pub fn $name(&self) -> v1::$module::$client<RequestIdChannel> {
                    v1::$module::$client::new(self.channel.clone())
                        .max_decoding_message_size(MESSAGE_LENGTH_MAX)
                        .max_encoding_message_size(MESSAGE_LENGTH_MAX)
                }
            )+
        }
    };
}

clients! {
    /// Returns a client of the service Enrolment.
    enrolment: enrolment_client::EnrolmentClient,
    /// Returns a client of the service Cluster.
    cluster: cluster_client::ClusterClient,
    /// Returns a client of the service Namespace.
    namespace: namespace_client::NamespaceClient,
    /// Returns a client of the service Blocks.
    blocks: blocks_client::BlocksClient,
    /// Returns a client of the service Snapshots.
    snapshots: snapshots_client::SnapshotsClient,
    /// Returns a client of the service Sites.
    sites: sites_client::SitesClient,
    /// Returns a client of the service Policies.
    policies: policies_client::PoliciesClient,
    /// Returns a client of the service Schedules.
    schedules: schedules_client::SchedulesClient,
    /// Returns a client of the service Quotas.
    quotas: quotas_client::QuotasClient,
    /// Returns a client of the service Backups.
    backups: backups_client::BackupsClient,
    /// Returns a client of the service Raft.
    raft: raft_client::RaftClient,
    /// Returns a client of the service Work.
    work: work_client::WorkClient,
    /// Returns a client of the service Keys.
    keys: keys_client::KeysClient,
    /// Returns a client of the service Audit.
    audit: audit_client::AuditClient,
}

impl Connection {
    pub(crate) fn new(channel: Channel) -> Self {
        Self { channel: with_request_ids(channel) }
    }
}
