//! The export and the POSIX credentials under which a file request is made. They travel as gRPC metadata.

use std::future::Future;

use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};
use types::Credentials;

/// The gRPC metadata key that carries the export's name.
pub const EXPORT_HEADER: &str = "holdfast-export";
/// The gRPC metadata key that carries the [`Credentials`], in their text form.
pub const CREDENTIALS_HEADER: &str = "holdfast-credentials";

tokio::task_local! {
    static CURRENT: Option<Requester>;
}

/// The process on whose behalf a client calls the cluster, and the export that confines it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requester {
    /// The export's name.
    pub export: String,
    /// The credentials before squashing.
    pub credentials: Credentials,
}

impl Requester {
    /// Returns the requester that the current task works for, if any.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Clone::clone).ok().flatten()
    }

    /// Runs a future whose RPCs are all made for this requester.
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        Self::scope_of(Some(self), work)
    }

    /// Runs a future for a requester that was saved from [`Self::current`]. `None` leaves any enclosing scope.
    pub fn scope_of<F: Future>(requester: Option<Self>, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(requester, work)
    }

    /// Like [`Self::scope_of`], for a function.
    pub fn scope_sync<T>(requester: Option<Self>, work: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(requester, work)
    }

    /// Carries the current requester into a future that will run in another task.
    pub fn propagate<F: Future>(work: F) -> impl Future<Output = F::Output> {
        Self::scope_of(Self::current(), work)
    }

    /// Adds the metadata to a request. Fails rather than send a request that would be unconfined.
    pub(crate) fn attach(&self, metadata: &mut MetadataMap) -> Result<(), Status> {
        for (key, text) in [(EXPORT_HEADER, &self.export), (CREDENTIALS_HEADER, &self.credentials.to_string())] {
            let invalid = |_| Status::invalid_argument(format!("invalid export name {:?}", self.export));
            metadata.insert(key, MetadataValue::try_from(text.as_str()).map_err(invalid)?);
        }
        Ok(())
    }
}
