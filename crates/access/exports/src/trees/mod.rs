//! The `Trees` service (docs/protocols/access.md#deleting-and-handing-over-a-tree).

mod delete;
mod expiry;
mod personal;

use std::sync::Arc;

use namespace::View;
use service::{Provider, principal};
use tonic::{Request, Response};
use types::problem::Span;
use types::{ErrorKind, FileKind, Lin, text};
use wire::v1::trees_server::Trees;
use wire::{ErrorCode, Failure, RpcResult, v1};

pub use self::delete::DeleteTree;
pub use self::expiry::SnapshotExpirer;
use crate::acl::{self, Walk};
use crate::{ExportContext, Result};

/// The handlers of the `Trees` gRPC service.
pub struct TreesService(pub Arc<dyn Provider<ExportContext>>);

#[tonic::async_trait]
impl Trees for TreesService {
    async fn delete(&self, request: Request<v1::DeleteTreeRequest>) -> RpcResult<v1::DeleteTreeResponse> {
        let (context, principal) = (self.0.context()?, principal(&request)?);
        let v1::DeleteTreeRequest { path, lin, no_snapshot, validate_only } = request.into_inner();
        let snapshot = (!no_snapshot).then(|| format!("before-delete-{:012x}", context.seed.u64() >> 16));
        let deletion = DeleteTree { path: path.into(), root: Lin(lin), snapshot };
        Box::pin(deletion.check(context)).await?;
        let job = if validate_only { None } else { Some(context.jobs.start(principal, &deletion).await?) };
        Ok(Response::new(v1::DeleteTreeResponse { job }))
    }

    async fn list_personal(&self, request: Request<v1::ListPersonalRequest>) -> RpcResult<v1::ListPersonalResponse> {
        let user = request.into_inner().user;
        let directories = acl::read(self.0.context()?, move |view, accounts| personal::list(view, &accounts, &user));
        Ok(Response::new(v1::ListPersonalResponse { directories: directories.await? }))
    }

    async fn hand_over(&self, request: Request<v1::HandOverRequest>) -> RpcResult<v1::HandOverResponse> {
        let (context, principal) = (self.0.context()?, principal(&request)?);
        Ok(Response::new(Box::pin(personal::hand_over(context, principal, request.into_inner())).await?))
    }
}

/// Resolves a path, which must still lead to the directory that the admin has been shown.
fn confirmed(view: &View, path: &[u8], lin: Lin) -> Result<Walk> {
    let walk = Walk::existing(view, path)?;
    let path = Span::path(client::printable(path));
    if walk.last() != lin {
        return Err(refusal(text!("{} has been replaced since it was chosen: look at it again", path)));
    }
    if view.attributes(lin)?.kind != FileKind::Directory || lin == Lin::ROOT {
        return Err(refusal(text!("{} is not a directory below the root", path)));
    }
    Ok(walk)
}

fn refusal(problem: impl Into<types::problem::Problem>) -> cluster::ClusterError {
    Failure::explained(ErrorKind::Conflict, ErrorCode::FileError, problem).into()
}
