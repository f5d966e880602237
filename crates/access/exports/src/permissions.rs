//! The `Permissions` service: shows, changes and explains ACLs.

use std::sync::Arc;

use bytes::Bytes;
use cluster::ClusterError;
use namespace::View;
use service::{Provider, principal};
use tonic::{Request, Response};
use types::{Directory, Export};
use wire::v1::permissions_server::Permissions;
use wire::{RpcResult, invalid_setting, v1};

use crate::ExportContext;
use crate::acl::{self, Acls, Edit, EditTree, Walk, report};

/// The handlers of the `Permissions` gRPC service.
pub struct PermissionsService(pub Arc<dyn Provider<ExportContext>>);

#[tonic::async_trait]
impl Permissions for PermissionsService {
    async fn get_acl(&self, request: Request<v1::GetAclRequest>) -> RpcResult<v1::FileAcl> {
        Ok(Response::new(show(self.0.context()?, request.into_inner().path).await?))
    }

    async fn set_acl(&self, request: Request<v1::SetAclRequest>) -> RpcResult<v1::SetAclResponse> {
        let context = self.0.context()?;
        let principal = principal(&request)?;
        let request = request.into_inner();
        let (path, is_recursive) = (request.path.clone(), request.recursive);
        let Plan { current, edit, summary, is_share } =
            acl::read(context, move |view, directory| Plan::read(view, &directory, &request)).await?;
        let text = client::printable(&path);
        Box::pin(acl::change_file(context, principal.clone(), format!("{text}: {summary}"), current.edited(&edit)))
            .await?;
        let mut job = None;
        if is_recursive && current.is_directory() {
            let tree = EditTree {
                root: current.file.lin,
                path: text,
                edit,
                baseline: None,
                skips_exports: false,
                repeats_root: false,
            };
            job = Box::pin(tree.start(context, principal)).await?;
        }
        if is_share {
            context.smb.settle().await?;
        }
        Ok(Response::new(v1::SetAclResponse { acl: Some(show(context, path).await?), job }))
    }

    async fn check_access(&self, request: Request<v1::CheckAccessRequest>) -> RpcResult<v1::AccessReport> {
        let context = self.0.context()?;
        let v1::CheckAccessRequest { path, user } = request.into_inner();
        let report = acl::read(context, move |view, directory| report::check_access(view, &directory, &path, &user));
        Ok(Response::new(report.await?))
    }
}

/// A request to change an ACL, with its path and names resolved.
struct Plan {
    current: Acls,
    edit: Edit,
    summary: String,
    /// Whether the file is the root of an SMB share. Its ACL then decides who sees the share, so the SMB servers must
    /// apply the change.
    is_share: bool,
}

impl Plan {
    fn read(view: &View, directory: &Directory, request: &v1::SetAclRequest) -> Result<Self, ClusterError> {
        let edit = Edit::parse(directory, &request.set, &request.remove)?;
        if edit.is_empty() {
            return Err(invalid_setting("name an entry to set or to remove").into());
        }
        let lin = Walk::existing(view, &request.path)?.last();
        let exports = view.records::<Export>()?;
        let is_share = exports.iter().any(|export| export.value.root == lin && export.value.smb_address.is_some());
        Ok(Self { current: Acls::read(view, lin)?, summary: edit.summary(directory), edit, is_share })
    }
}

async fn show(context: &ExportContext, path: Bytes) -> Result<v1::FileAcl, ClusterError> {
    acl::read(context, move |view, directory| {
        Ok(report::describe(&directory, &Acls::read(view, Walk::existing(view, &path)?.last())?))
    })
    .await
}
