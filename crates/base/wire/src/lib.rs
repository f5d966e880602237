//! The gRPC protocol: code generated from `proto/`, conversions to and from the `types` crate, errors and channels.
//!
//! The transport is HTTP/2 over mutual TLS, or over a Unix socket with mode 0600 on the node itself. The frequent calls of the
//! data path can also use a lighter one, [`data`]. Received messages
//! are untrusted: every conversion is a `TryFrom` that names the invalid field and never panics.
//!
//! A message is at most [`MESSAGE_LENGTH_MAX`] bytes long, an RPC lasts at most [`REQUEST_TIMEOUT_MAX`], and
//! connections to peers that stop answering HTTP/2 pings are closed.

mod alert;
mod connection;
mod convert;
pub mod data;
mod endpoint;
mod error_code;
mod expansion;
mod failure;
mod identity;
mod invalid;
mod job;
mod old_report;
mod page;
pub mod peer;
mod pool;
mod reading_session;
mod request_id;
mod requester;
mod rpc;
mod status;
mod transport;
mod update;
pub mod v1;
pub mod warning;

pub use alert::{AlertCode, AlertGroup};
pub use connection::{BULK_LENGTH_MAX, Connection, MESSAGE_LENGTH_MAX, REQUEST_LENGTH_MAX};
pub use convert::Numbered;
pub use convert::file_audit::{actor_message, event_message};
pub use convert::problem::{received_text, text_message};
pub use convert::time::{duration_message, seconds_message, whole_seconds};
pub use endpoint::{ConnectError, Endpoint, FRAME_LENGTH_MAX, REQUEST_TIMEOUT_MAX};
pub use error_code::ErrorCode;
pub use expansion::{DecodeBudget, with_decode_budget};
pub use failure::{Failure, invalid_setting, refused_setting, require_covered};
pub use identity::{Authority, ClientTls, Identity, KnownServers, install_crypto_provider};
pub use invalid::{InvalidMessage, duration, each, time, uuid};
pub use job::{JobDetails, JobName, JobNameError};
pub use old_report::upgrade_report;
pub use page::{PAGE_SIZE_MAX, Page};
pub use pool::ChannelPool;
pub use reading_session::{read_as, reading_session};
pub use request_id::{HEADER as REQUEST_HEADER, RequestId};
pub use requester::{CREDENTIALS_HEADER, EXPORT_HEADER, RELAY_HEADER, Relay, Requester};
pub use rpc::{ServedMethod, routes};
pub use transport::{Handler, Transport};
pub use update::{apply_mask, etag_revision, mask};

/// What the handler of an RPC returns.
pub type RpcResult<T> = Result<tonic::Response<T>, tonic::Status>;

/// The encoded `FileDescriptorSet`s of both packages and of the error details, for server reflection.
pub const FILE_DESCRIPTOR_SETS: [&[u8]; 2] =
    [include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin")), tonic_types::pb::FILE_DESCRIPTOR_SET];
