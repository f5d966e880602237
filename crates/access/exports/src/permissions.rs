//! The `Permissions` service: shows, changes and explains ACLs.

use std::sync::Arc;

use bytes::Bytes;
use namespace::View;
use service::{Provider, principal};
use tonic::{Request, Response};
use types::problem::{Problem, Remedy, Span, Text};
use types::{Directory, Export, Grant, Trustee, text};
use wire::v1::permissions_server::Permissions;
use wire::{RpcResult, invalid_setting, v1};

use crate::acl::{self, Acls, Audience, Edit, EditTree, NewOwner, Walk, report};
use crate::{ExportContext, Result, lists};

/// The most restricted files that warnings name.
const NAMED_MAX: usize = 10;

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
        let path = request.path.clone();
        let Plan { current, edit, summary, is_share, tree, warnings } =
            acl::read(context, move |view, directory| Plan::read(view, &directory, &request)).await?;
        for warning in &warnings {
            wire::warning::add(warning.clone());
        }
        if let Some(tree) = tree.as_ref().filter(|tree| tree.usual.is_some() && tree.grants_anything()) {
            warn_about_restricted(&Box::pin(tree.preview(context)).await?);
        }
        let summary = format!("{}: {summary}", client::printable(&path));
        Box::pin(acl::change_file(context, principal.clone(), summary, current.edited(&edit))).await?;
        let job = match tree {
            Some(tree) => Box::pin(tree.start(context, principal)).await?,
            None => None,
        };
        if current.is_directory() {
            Box::pin(context.state.recall_leases_below(current.file.lin)).await?;
        }
        if is_share {
            context.smb.settle().await?;
        }
        Ok(Response::new(v1::SetAclResponse { acl: Some(show(context, path).await?), job }))
    }

    async fn preview_acl(&self, request: Request<v1::PreviewAclRequest>) -> RpcResult<v1::PreviewAclResponse> {
        let context = self.0.context()?;
        let request = request.into_inner().change.unwrap_or_default();
        let plan = acl::read(context, move |view, directory| Plan::read(view, &directory, &request)).await?;
        let Some(tree) = plan.tree else { return Ok(Response::new(v1::PreviewAclResponse::default())) };
        Ok(Response::new(Box::pin(tree.preview(context)).await?))
    }

    async fn check_access(&self, request: Request<v1::CheckAccessRequest>) -> RpcResult<v1::AccessReport> {
        let context = self.0.context()?;
        let v1::CheckAccessRequest { path, user } = request.into_inner();
        let report = acl::read(context, move |view, directory| report::check_access(view, &directory, &path, &user));
        Ok(Response::new(report.await?))
    }

    async fn preview_move(&self, request: Request<v1::PreviewMoveRequest>) -> RpcResult<v1::PreviewMoveResponse> {
        let request = request.into_inner();
        let preview =
            acl::read(self.0.context()?, move |view, accounts| acl::moves::preview(view, &accounts, &request));
        Ok(Response::new(preview.await?))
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
    /// The job for the files below, if the change is recursive.
    tree: Option<EditTree>,
    warnings: Vec<Problem>,
}

impl Plan {
    fn read(view: &View, directory: &Directory, request: &v1::SetAclRequest) -> Result<Self> {
        let edit = parse_edit(directory, request)?;
        let walk = Walk::existing(view, &request.path)?;
        let root = walk.last();
        let current = Acls::read(view, root)?;
        if edit.owner.is_some() && acl::is_personal(view, root)? {
            let path = client::printable(&request.path);
            let message = format!(
                "{path} holds homes or recycle bins, and must belong to root: change the owner of one of them instead"
            );
            return Err(invalid_setting(message).into());
        }
        let acl = edit.apply(current.grants(), current.is_executable());
        let after = acl.grants(acl.mode());
        if !request.force {
            edit.remove.iter().try_for_each(|trustee| check_removal(&current, &after, *trustee, directory))?;
        }
        let tree = (request.recursive && current.is_directory()).then(|| EditTree {
            root,
            path: client::printable(&request.path),
            edit: edit.clone(),
            usual: (!request.force && edit.owner.is_none())
                .then(|| vec![Audience::new(&current.grants()), Audience::new(&after)]),
            repeats_root: false,
        });
        let exports = view.records::<Export>()?;
        let is_share = exports.iter().any(|export| export.value.root == root && export.value.smb_address.is_some());
        let mut warnings = lists::unlisted(view, directory, &walk.lins, &edit.grants())?;
        if current.follows_list && !edit.is_exclusive && view.access_lists()?.of(root).is_some() {
            let warning = "what this changes stops following the export's access list, so a later change of that will not open it";
            warnings.push(warning.into());
        }
        let owner = Trustee::User(current.file.uid);
        if edit.is_exclusive && current.granted(&after, owner, directory) == types::Permissions::NONE {
            warnings.push(format!(
                "{} owns it, so keeps access and can open it again: change the owner in the console, or with `chown` on an admin's mount",
                directory.describe(owner)
            ).into());
        }
        if edit.is_exclusive && current.is_directory() && !request.recursive {
            warnings.extend(lists::crossing_links(view, root)?);
        }
        Ok(Self { current, summary: edit.summary(directory), edit, is_share, tree, warnings })
    }
}

fn parse_edit(directory: &Directory, request: &v1::SetAclRequest) -> Result<Edit> {
    let mut edit = Edit::parse(directory, &request.set, &request.remove)?;
    if request.owner.is_some() || request.owning_group.is_some() {
        if !edit.is_empty() || !request.only.is_empty() {
            return Err(invalid_setting("change the owner and the entries in separate requests").into());
        }
        let uid = request.owner.as_ref().map(|name| directory.require_uid(name)).transpose()?;
        let gid = request.owning_group.as_ref().map(|name| directory.require_gid(name)).transpose()?;
        edit.owner = Some(NewOwner { uid, gid, from: None });
    }
    match (edit.is_empty(), request.only.is_empty()) {
        (true, true) => Err(invalid_setting("name an entry to set or to remove").into()),
        (false, false) => Err(invalid_setting("`only` replaces all entries, so it excludes `set` and `remove`").into()),
        (false, true) => Ok(edit),
        (true, false) => {
            let mut edit = Edit::parse(directory, &request.only, &[])?;
            edit.is_exclusive = true;
            Ok(edit)
        }
    }
}

/// Refuses to remove an entry that admits a user or group if the entries `after` the edit admit them too.
fn check_removal(file: &Acls, after: &[Grant], trustee: Trustee, directory: &Directory) -> Result<()> {
    let admits = |grants: &[Grant]| file.granted(grants, trustee, directory) != types::Permissions::NONE;
    if !trustee.is_named() || !admits(&file.grants()) || !admits(after) {
        return Ok(());
    }
    let who = directory.describe(trustee);
    let problem =
        text!("another entry would still admit {}", Span::value(who)).remedy(Remedy::name_all_who_keep_access());
    Err(wire::refused_setting(problem.remedy(Remedy::force_permissions())).into())
}

fn warn_about_restricted(preview: &v1::PreviewAclResponse) {
    for path in preview.restricted.iter().take(NAMED_MAX) {
        wire::warning::add(
            text!("{} is private or restricted, and gains no access", Span::path(path))
                .remedy(Remedy::force_permissions()),
        );
    }
    if preview.is_partial || preview.restricted.len() > NAMED_MAX {
        wire::warning::add(
            Text::from("other files may be private or restricted, and gain no access").remedy(Remedy::check_access()),
        );
    }
}

async fn show(context: &ExportContext, path: Bytes) -> Result<v1::FileAcl> {
    acl::read(context, move |view, directory| {
        Ok(report::describe(&directory, &Acls::read(view, Walk::existing(view, &path)?.last())?))
    })
    .await
}
