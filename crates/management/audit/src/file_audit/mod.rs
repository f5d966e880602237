//! The `FileAudit` gRPC service, for investigating and stopping what users do to files: it lists file events and open
//! files, closes open files, blocks users, and reports a suspected ransomware incident.

mod events;
mod holders;
mod open_files;

use std::sync::Arc;

use accounts::Editor;
use bytes::Bytes;
use cluster::accounts::read_directory;
use namespace::View;
use service::{Provider, is_from_node, principal};
use tonic::{Request, Response};
use types::problem::{Remedy, Span};
use types::{FileAuditOperation, Operation, Revision, Timestamp, path_components, text};
use wire::v1::file_audit_server::FileAudit;
use wire::{AlertCode, Failure, RpcResult, invalid_setting, v1};

use crate::{Context, Result};

/// The smallest size in bytes to which the file audit can be limited. The size 0 is also allowed, and turns it off.
const SIZE_MIN: u64 = 1 << 20;
/// The longest path in bytes that a query may name, which is Linux's `PATH_MAX`.
const PATH_LENGTH_MAX: usize = 4096;
/// How far back the file audit should reach. Undoing a user's changes needs all events since a snapshot, which is
/// usually that of the night before.
const RETENTION_MIN_SECONDS: u64 = 86_400;

/// The handlers of the `FileAudit` gRPC service.
pub struct FileAuditService(pub Arc<dyn Provider<Context>>);

#[tonic::async_trait]
impl FileAudit for FileAuditService {
    async fn list(&self, request: Request<v1::ListFileEventsRequest>) -> RpcResult<v1::ListFileEventsResponse> {
        let context = self.0.context()?;
        // Commit this node's pending reads and denials first, so that the list includes them. Only administrators may
        // cause that: anyone else could defeat the coalescing of a flood by listing after each access.
        if request.extensions().get().is_some_and(|caller| auth::Access::Admin.admits(caller)) {
            // Ignore a failure, because the audit must stay readable when nothing can be committed, as on a full disk.
            let _pending = Box::pin(context.accesses.flush(&context.state)).await;
        }
        Ok(Response::new(Box::pin(events::list(context, request.into_inner())).await?))
    }

    async fn resize(&self, request: Request<v1::ResizeFileAuditRequest>) -> RpcResult<v1::FileAuditStatus> {
        let state = &self.0.context()?.state;
        let principal = principal(&request)?;
        let bytes = request.into_inner().bytes;
        if (1..SIZE_MIN).contains(&bytes) {
            return Err(invalid_setting("the file audit needs at least 1 MiB; the size 0 turns it off").into());
        }
        state.propose_for(principal, Operation::FileAudit(Box::new(FileAuditOperation::Resize { bytes }))).await?;
        Ok(Response::new(events::status_message(&state.read(|view| view.file_audit()).await?)))
    }

    async fn list_open_files(
        &self,
        request: Request<v1::ListOpenFilesRequest>,
    ) -> RpcResult<v1::ListOpenFilesResponse> {
        let context = self.0.context()?;
        let is_local = request.get_ref().local || is_from_node(&request);
        let path = normalized(&request.get_ref().path)?;
        let listing = match is_local {
            true => Box::pin(open_files::list_local(context, path)).await?,
            false => Box::pin(open_files::list(context, path)).await?,
        };
        Ok(Response::new(listing))
    }

    async fn close_open_file(
        &self,
        request: Request<v1::CloseOpenFileRequest>,
    ) -> RpcResult<v1::CloseOpenFileResponse> {
        let context = Arc::clone(self.0.context()?);
        let holder: holders::Holder = request.get_ref().id.parse()?;
        if is_from_node(&request) {
            // Another node has forwarded this request, and has already recorded it in the audit log.
            Box::pin(holder.close_here(&context)).await?;
        } else {
            let principal = principal(&request)?;
            let event = context.state.read(move |view| holder.audit_event(&view)).await?;
            let closing = Box::pin(async move { holder.close(&context).await.map_err(Failure::from) });
            Box::pin(self.0.context()?.recorded(principal, event, closing)).await?;
        }
        Ok(Response::new(v1::CloseOpenFileResponse {}))
    }

    async fn block_user(&self, request: Request<v1::BlockUserRequest>) -> RpcResult<v1::BlockUserResponse> {
        let editor = Editor::new(&self.0.context()?.accounts, &request)?;
        let v1::BlockUserRequest { name, blocked } = request.into_inner();
        let warnings = match blocked {
            true => Box::pin(editor.block(&name)).await?,
            false => Box::pin(editor.unblock(&name)).await?,
        };
        let warnings = warnings.into_iter().map(|warning| warning.or_code(wire::ErrorCode::Warning).into()).collect();
        Ok(Response::new(v1::BlockUserResponse { warnings }))
    }

    async fn get_incident(&self, _: Request<v1::GetIncidentRequest>) -> RpcResult<v1::GetIncidentResponse> {
        let incident = self.0.context()?.state.read(|view| backup::ransomware_incident(&view)).await?;
        Ok(Response::new(v1::GetIncidentResponse { incident }))
    }
}

/// Normalizes a path to the form `/a/b`, without `.` or repeated slashes. The root becomes the empty path. Fails if the
/// path contains `..` or is too long.
fn normalized(path: &[u8]) -> Result<Bytes, Failure> {
    if path.len() > PATH_LENGTH_MAX {
        return Err(invalid_setting(format!("a path has at most {PATH_LENGTH_MAX} bytes")));
    }
    let mut normalized = Vec::new();
    for name in path_components(path).filter(|name| *name != b".") {
        if name == b".." {
            return Err(invalid_setting("the path must not contain `..`: give it from the cluster's root"));
        }
        normalized.push(b'/');
        normalized.extend_from_slice(name);
    }
    Ok(normalized.into())
}

/// Returns an alert if the file audit is full, and has dropped changes that are less than a day old.
///
/// # Errors
/// The state cannot be read.
pub fn retention_alert(view: &View, now: Timestamp) -> Result<Option<v1::Alert>> {
    let status = view.file_audit()?;
    let is_full = status.is_pruned && status.bytes_max > 0;
    let since = status.complete_since.filter(|since| is_full && now.seconds_after(*since) < RETENTION_MIN_SECONDS);
    let Some(since) = since.map(Span::time) else { return Ok(None) };
    let loss = match view.file_audit_gaps(Revision::default())?.into_iter().next().and_then(|gap| gap.actor) {
        Some(actor) => {
            let user = actor.describe(&*read_directory(view)?);
            text!("has dropped changes up to {} by {}, who had the largest share of it", since, Span::detail(user))
        }
        None => text!("has only the changes since {}", since),
    };
    let mebibytes = status.bytes_max >> 20;
    let summary = text!("The file audit of {} MiB is full, and {}.", mebibytes, loss);
    let remedy = Remedy::enlarge_file_audit(format_args!("{}MiB", mebibytes.saturating_mul(4)));
    Ok(Some(AlertCode::FileAuditShort.alert("", summary).with_remedies([remedy])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_is_normalized_or_rejected() {
        for (path, expected) in [("", ""), ("/", ""), ("a//b/./", "/a/b"), ("/a/...", "/a/...")] {
            assert_eq!(normalized(path.as_bytes()).unwrap(), expected);
        }
        assert!(normalized(b"/a/../b").is_err());
        assert!(normalized(&[b'a'; PATH_LENGTH_MAX + 1]).is_err());
    }
}
