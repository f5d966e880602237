//! Sends a file in chunks. Before each is sent, the link must still be active and lead to the same version of the file.

use std::ops::Range;
use std::sync::Arc;

use axum::http::{HeaderMap, Method};
use axum::response::Response;
use bytes::Bytes;
use cluster::ClusterError;
use futures::stream;
use namespace::File;
use runtime::OnError;
use thiserror::Error;
use tokio::sync::oneshot;
use types::Name;
use vfs::{Node, Stat};

use super::Server;
use super::visit::{Content, Found, Visit};
use crate::figures::Counts;

const CHUNK_BYTES: u64 = 1 << 20;

/// Why a download is aborted.
#[derive(Debug, Error)]
enum Abort {
    #[error("the file has changed, or is no longer shared")]
    Changed,
    #[error("cannot read the file: {0}")]
    Read(vfs::Error),
    #[error("the node is stopping")]
    Stopping,
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}

struct Transfer {
    server: Arc<Server>,
    visit: Arc<Visit>,
    file: File,
}

pub fn respond(server: Arc<Server>, visit: Arc<Visit>, file: File, method: &Method, headers: &HeaderMap) -> Response {
    let version = format!("{:x}-{:x}", file.attributes.lin.get(), file.changed.get());
    let name = visit.path.last().map(Name::to_bytes).unwrap_or_default();
    let download = web::Download { name: &name, size: file.attributes.size, version: &version };
    let transfer = Transfer { server, visit, file };
    download.respond(method, headers, |range| {
        // An empty body is never polled.
        if range.is_empty() {
            transfer.count(&range);
        }
        stream::try_unfold((transfer, range), |(transfer, range)| transfer.next(range))
    })
}

impl Transfer {
    /// Returns the first chunk of a range, and what remains.
    async fn next(self, range: Range<u64>) -> Result<Option<(Bytes, (Self, Range<u64>))>, Abort> {
        if range.is_empty() {
            return Ok(None);
        }
        let chunk = range.start..range.end.min(range.start.saturating_add(CHUNK_BYTES));
        let data = self.read_checked(&chunk).await;
        let data =
            data.inspect_err(|error| tracing::debug!(link = self.visit.token.id(), %error, "download aborted"))?;
        self.count(&chunk);
        Ok(Some((data, (self, chunk.end..range.end))))
    }

    async fn read_checked(&self, chunk: &Range<u64>) -> Result<Bytes, Abort> {
        let (stat, data) = self.read(chunk).await?;
        let data = data.concat();
        let found = self.server.find(&self.visit).await?;
        let Some(Found { content: Content::Download(current), .. }) = found else { return Err(Abort::Changed) };
        let version = |file: &File| (file.attributes.lin, file.changed);
        // The gateway also returns the writes of NFS clients that it has not committed yet.
        let is_committed = stat.attributes.mtime == current.attributes.mtime;
        if version(&current) == version(&self.file) && is_committed && data.len() as u64 == chunk.end - chunk.start {
            return Ok(data.into());
        }
        Err(Abort::Changed)
    }

    /// Reads in a task, because gateway operations must not be cancelled along with their connection.
    async fn read(&self, chunk: &Range<u64>) -> Result<(Stat, Vec<Bytes>), Abort> {
        let gateway = Arc::clone(&self.server.context.gateway);
        let node = Node::head(self.file.attributes.lin);
        let offset = chunk.start;
        let length = (chunk.end - chunk.start) as u32;
        let permit = Arc::clone(&self.server.reads).acquire_owned().await.map_err(|_| Abort::Stopping)?;
        let (sender, receiver) = oneshot::channel();
        let actor = self.visit.actor();
        let read = async move { gateway.admin_access(actor).await?.read(node, offset, length).await };
        self.server.context.gateway.tasks().spawn("share", OnError::Log, async move {
            // The visitor may have gone.
            let _ = sender.send(Box::pin(read).await);
            drop(permit);
        });
        receiver.await.map_err(|_| Abort::Stopping)?.map_err(Abort::Read)
    }

    /// A download counts when its end is sent, so one that is resumed counts once.
    fn count(&self, chunk: &Range<u64>) {
        let downloads = u64::from(chunk.end == self.file.attributes.size);
        self.server.count(&self.visit, Counts { views: 0, downloads, bytes: chunk.end - chunk.start });
    }
}
