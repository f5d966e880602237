//! The `Exports` service: manages exports, and tells their clients what they need to use them.

use std::net::IpAddr;
use std::sync::Arc;

use cluster::leases::{Holders, Updated};
use icu_normalizer::ComposingNormalizerBorrowed;
use namespace::View;
use policy::{CHECKED, ExportPatch};
use service::admission::{Admission, admit, check};
use service::{Provider, existing, principal};
use tonic::{Request, Response};
use types::problem::{Remedy, Span};
use types::{
    Action, Condition, ConditionFault, Directory, Errno, ErrorKind, Export, FileKind, Grant, Lin, Network, NewInode,
    OperationError, Permissions, Principal, Record as _, RecordUpdate, Revision, Stored, Subject, text,
};
use wire::v1::exports_server::Exports;
use wire::{EXPORT_HEADER, ErrorCode, Failure, InvalidMessage, Page, RpcResult, invalid_setting, refused_setting, v1};

use crate::acl::{self, Acls, Walk};
use crate::{ExportContext, Result, homes, lists};

/// The longest path of an export, in bytes: `MNTPATHLEN` in RFC 1813, section 5.1.4, the limit of an NFS mount request.
const PATH_LENGTH_MAX: usize = 1024;
const NETWORKS_MAX: usize = 256;
/// The value of `root` in a request that gives its directory by path instead of by inode number.
const NO_ROOT: Lin = Lin(0);

/// The handlers of the `Exports` gRPC service.
pub struct ExportsService(pub Arc<dyn Provider<ExportContext>>);

#[tonic::async_trait]
impl Exports for ExportsService {
    async fn create(&self, request: Request<v1::CreateExportRequest>) -> RpcResult<v1::Export> {
        let context = self.0.context()?;
        let principal = principal(&request)?;
        let validate_only = request.get_ref().validate_only;
        let request = v1::Export::from(request.into_inner());
        let mut export = new_export(&request, context.seed.u64())?;
        context.smb.check_share(&export).await?;
        let creation = Box::pin(Creation::prepare(context, export.clone(), request.allow)).await?;
        if validate_only {
            creation.check_name_is_free(&export)?;
            return Ok(Response::new(v1::Export { name: export.name, path: export.path, ..Default::default() }));
        }
        // The directory gets its list before the export is committed, so that the export never admits anyone whom
        // `allow` leaves out.
        let is_restricted = !creation.allow.is_empty();
        Box::pin(creation.prepare_root(context, principal.clone(), &mut export)).await?;
        let update = RecordUpdate::default().put(&export.name, &export, Condition::Absent);
        context.state.propose_for(principal, update.audited(Action::CreateExport, summary(&export)).into()).await?;
        // NFS ends the caching in the shares that the export overlaps.
        if export.smb_address.is_some() || export.nfs || is_restricted {
            context.smb.settle().await?;
        }
        warn_of_idle_settings(&export);
        show(context, export.name).await
    }

    async fn update(&self, request: Request<v1::UpdateExportRequest>) -> RpcResult<v1::Export> {
        let context = self.0.context()?;
        let principal = principal(&request)?;
        let request = request.into_inner();
        let validate_only = request.validate_only;
        let state = context.state.clone();
        let Update { export, allow, former_address, had_nfs, modified } =
            context.state.read(move |view| Update::read(&view, &*state.directory(&view)?, request)).await?;
        if export.smb_address != former_address {
            context.smb.check_share(&export).await?;
        }
        if validate_only {
            return show(context, export.name).await;
        }
        let update = RecordUpdate::default().put(&export.name, &export, Condition::Unchanged(modified));
        // The export's record is committed first, so that a request with an outdated etag changes nobody's access.
        let update = update.audited(Action::UpdateExport, summary(&export));
        context.state.propose_for(principal.clone(), update.into()).await?;
        let listed = match &allow {
            Some(allow) => Box::pin(lists::set(context, principal, &export, allow)).await,
            None => Ok(()),
        };
        // No mount may go on using the old settings from its leases. Setting a list has seen to that, unless it has failed.
        let has_new_list = allow.is_some() && listed.is_ok();
        if !has_new_list {
            Box::pin(context.state.refresh_holders(Updated::Export(export.root))).await?;
        }
        // A list also binds the clients of a share above it, and NFS decides whether they may cache.
        if export.smb_address.or(former_address).is_some() || export.nfs || had_nfs || has_new_list {
            context.smb.settle().await?;
        }
        listed?;
        warn_of_idle_settings(&export);
        show(context, export.name).await
    }

    async fn get(&self, request: Request<v1::GetExportRequest>) -> RpcResult<v1::Export> {
        show(self.0.context()?, request.into_inner().name).await
    }

    async fn list(&self, request: Request<v1::ListExportsRequest>) -> RpcResult<v1::ListExportsResponse> {
        let page = Page::new(request.get_ref().page_size, &request.get_ref().page_token)?;
        let context = self.0.context()?;
        let state = context.state.clone();
        let read = move |view: View| -> Result<_> {
            let directory = state.directory(&view)?;
            let mut exports = view.records::<Export>()?;
            let next_page_token = page.select(&mut exports, |export| export.name.clone());
            let exports =
                exports.into_iter().map(|export| message(&view, &directory, export)).collect::<Result<_, _>>()?;
            Ok(v1::ListExportsResponse { exports, next_page_token })
        };
        Ok(Response::new(context.state.read(read).await?))
    }

    async fn delete(&self, request: Request<v1::DeleteExportRequest>) -> RpcResult<v1::DeleteExportResponse> {
        let principal = principal(&request)?;
        let name = request.into_inner().name;
        let update = RecordUpdate::default().delete::<Export>(&name, Condition::Present);
        let context = self.0.context()?;
        let deleted = name.clone();
        let warning = context.state.read(move |view| remaining_list(&view, &deleted)).await?;
        context.state.propose_for(principal, update.audited(Action::DeleteExport, name).into()).await?;
        context.smb.settle().await?;
        if let Some(warning) = warning {
            wire::warning::add(warning);
        }
        Ok(Response::new(v1::DeleteExportResponse {}))
    }

    async fn attach(&self, request: Request<v1::AttachRequest>) -> RpcResult<v1::AttachResponse> {
        let context = self.0.context()?;
        let Admission { export, client, subject, .. } = admit(&context.files, &request).await?;
        let Export { name, root, read_only, root_squash, .. } =
            export.ok_or(InvalidMessage::Missing { field: EXPORT_HEADER })?;
        let pinned = subject.filter(|_| client.is_some_and(|user| user.run_as.is_some()));
        let run_as = check(&context.files, move |view| {
            check_root(view, &name, root)?;
            pinned.as_ref().map(|subject| pinned_credentials(view, &name, subject)).transpose()
        })
        .await?;
        let state = context.files.state.clone();
        let blocked_uids = check(&context.files, move |view| Ok(state.refused_uids(view)?)).await?;
        let audit_reads = check(&context.files, move |view| Ok(view.audits_reads_in(root)?)).await?;
        Ok(Response::new(v1::AttachResponse {
            root: root.0,
            read_only,
            root_squash,
            run_as,
            cluster: context.cluster.to_string(),
            addresses: service::node_addresses(&context.files.peers, &context.address),
            blocked_uids,
            audit_reads,
        }))
    }

    async fn resolve_access(&self, request: Request<v1::ResolveAccessRequest>) -> RpcResult<v1::ResolveAccessResponse> {
        let context = self.0.context()?;
        let admission = Box::new(admit(&context.files, &request).await?);
        let request = request.into_inner();
        let may_lag = request.may_lag;
        let read = move |view: View| lists::resolve(&view, &admission, &request);
        let response =
            if may_lag { context.state.read_local(read).await } else { context.state.read_leased(read).await };
        Ok(Response::new(response?))
    }

    async fn visible_snapshots(
        &self,
        request: Request<v1::VisibleSnapshotsRequest>,
    ) -> RpcResult<v1::VisibleSnapshotsResponse> {
        let context = self.0.context()?;
        let export = admit(&context.files, &request).await?.export;
        if export.as_ref().is_some_and(|export| export.no_snapshots) {
            return Ok(Response::new(v1::VisibleSnapshotsResponse::default()));
        }
        let root = export.map_or(Lin::ROOT, |export| export.root);
        let request = request.into_inner();
        Ok(Response::new(context.state.read(move |view| crate::snapshots::visible(&view, root, &request)).await?))
    }
}

/// A request to create an export, which has been checked against the cluster's state.
struct Creation {
    allow: Vec<Grant>,
    /// The export's path, resolved as far as it exists. It is `None` if the request gives the directory by inode
    /// number.
    walk: Option<Walk>,
    is_name_in_use: bool,
}

impl Creation {
    async fn prepare(context: &ExportContext, export: Export, allow: Vec<v1::AclEntry>) -> Result<Self> {
        let holders = match export.root {
            NO_ROOT => Holders::OnPaths(vec![export.path.clone().into_bytes()]),
            root => Holders::Below(root),
        };
        context.state.flush_holders(holders).await?;
        acl::read(context, move |view, directory| Self::read(view, &directory, &export, &allow)).await
    }

    fn read(view: &View, directory: &Directory, new: &Export, allow: &[v1::AclEntry]) -> Result<Self> {
        let allow = lists::parse(directory, allow)?;
        let walk = (new.root == NO_ROOT).then(|| Walk::read(view, new.path.as_bytes())).transpose()?;
        if view.attributes(walk.as_ref().map_or(new.root, Walk::last))?.kind != FileKind::Directory {
            return Err(invalid_setting(format!("{} is not a directory", new.path)).into());
        }
        check_path_is_free(view, new)?;
        let existing = walk.as_ref().map_or(Some(new.root), |walk| walk.missing().is_empty().then(|| walk.last()));
        if let Some(root) = existing.filter(|_| new.homes) {
            check_parent_of_homes(view, root)?;
        }
        Ok(Self { allow, walk, is_name_in_use: view.record::<Export>(&new.name)?.is_some() })
    }

    fn check_name_is_free(&self, export: &Export) -> Result<()> {
        if !self.is_name_in_use {
            return Ok(());
        }
        let (kind, name) = (Export::KIND.to_owned(), export.name.clone());
        Err(OperationError::ConditionFailed { kind, name, fault: ConditionFault::Exists }.into())
    }

    /// Creates the export's directory if it is missing, gives it the requested access list, and sets `export.root`.
    async fn prepare_root(self, context: &ExportContext, principal: Principal, export: &mut Export) -> Result<()> {
        // Change nothing if the name is taken. The proposal that follows is then rejected or, if this request is a
        // retry, returns its first result.
        if self.is_name_in_use {
            return Ok(());
        }
        let is_new = self.walk.as_ref().is_some_and(|walk| !walk.missing().is_empty());
        if let Some(walk) = self.walk {
            let allow = if self.allow.is_empty() { lists::DEFAULT.as_slice() } else { self.allow.as_slice() };
            let root = match export.homes {
                true => NewInode::new(FileKind::Directory, 0o755),
                false => acl::export::root_inode(allow, lists::new_alias(context)),
            };
            export.root = acl::export::create_root(context, walk, root).await?;
        }
        match self.allow.as_slice() {
            [] if is_new => Box::pin(lists::set_default(context, export)).await,
            [] => Ok(()),
            allow => Box::pin(lists::set(context, principal, export, allow)).await,
        }
    }
}

/// A request to update an export, which has been checked against the cluster's state.
struct Update {
    export: Export,
    /// The new entries of the access list, or `None` if the request does not change them.
    allow: Option<Vec<Grant>>,
    former_address: Option<IpAddr>,
    had_nfs: bool,
    modified: Revision,
}

impl Update {
    fn read(view: &View, directory: &Directory, request: v1::UpdateExportRequest) -> Result<Self> {
        let update = request.export.unwrap_or_default();
        let stored = existing::<Export>(view, &update.name)?;
        let current = message(view, directory, stored.clone())?;
        let modified = wire::etag_revision(&update.etag, stored.modified)?;
        let update = wire::apply_mask(&current, update, request.update_mask)?;
        let changes_allow = update.allow != current.allow;
        let Export { name, id, root, path, smb_address: former_address, nfs: had_nfs, .. } = stored.value.clone();
        let export = Export { name, id, root, path, ..parse_settings(&update)? };
        let allow = changes_allow.then(|| lists::parse(directory, &update.allow)).transpose()?;
        if export.homes && !stored.value.homes {
            check_parent_of_homes(view, root)?;
        }
        allow.iter().try_for_each(|allow| lists::check_removals(view, directory, &export, allow))?;
        Ok(Self { export, allow, former_address, had_nfs, modified })
    }
}

/// Fails if no home could be created in the directory `root`.
fn check_parent_of_homes(view: &View, root: Lin) -> Result<()> {
    homes::unfit_parent(view, root)?.map_or(Ok(()), |reason| Err(refused_setting(reason).into()))
}

fn warn_of_idle_settings(export: &Export) {
    if export.smb_address.is_none() && (export.homes || export.recycle_bin.is_some()) {
        wire::warning::add("homes and recycle bins have no effect until the export is served over SMB");
    }
    if export.home_quota.is_some() && !export.homes {
        wire::warning::add("the default quota of homes has no effect until the export has homes");
    }
}

/// Returns a warning if the access list of an export's directory will go on binding the clients of an export above it.
fn remaining_list(view: &View, name: &str) -> Result<Option<String>> {
    let Some(export) = view.record::<Export>(name)?.map(|stored| stored.value) else { return Ok(None) };
    let remains = view.access_lists()?.of(export.root).is_some_and(|list| list.is_enforced);
    Ok(remains.then(|| format!("{} keeps its access list: to change it, export the directory again", export.path)))
}

fn new_export(request: &v1::Export, id: u64) -> Result<Export, Failure> {
    // SMB clients send composed characters, whereas text from a Mac may have decomposed ones.
    let name = ComposingNormalizerBorrowed::new_nfc().normalize(&request.name).into_owned();
    smb::check_export_name(&name)
        .map_err(|rule| invalid_setting(format!("invalid export name: {rule}")).with("setting", "name"))?;
    check_path(&request.path)?;
    Ok(Export { id, name, ..parse_settings(request)? })
}

/// Returns, as text, the credentials of a client whose certificate fixes its UID, including the groups of the account
/// with that UID. The mount needs them to check permissions locally as the cluster would.
///
/// # Errors
/// `Denied` if the client may not enter the export.
fn pinned_credentials(view: &View, export: &str, subject: &Subject) -> Result<String> {
    let Acls { file, access, .. } = Acls::read(view, subject.root)?;
    let who = &subject.credentials;
    let is_listed = view.access_lists()?.limit(subject.root, subject).contains(Permissions::EXECUTE);
    if is_listed && (who.owns(&file) || who.may(&file, access.as_ref(), Permissions::EXECUTE)) {
        return Ok(who.to_string());
    }
    let user = cluster::accounts::read_directory(view)?.user_name(who.uid).unwrap_or_else(|| who.uid.to_string());
    let text = format!("user {user} may not enter export {export:?}");
    Err(Failure { errno: Some(Errno::EACCES), ..Failure::new(ErrorKind::Denied, ErrorCode::Denied, text) }
        .remedy(Remedy::allow_user())
        .into())
}

async fn show(context: &ExportContext, name: String) -> RpcResult<v1::Export> {
    let state = context.state.clone();
    let read = move |view: View| message(&view, &*state.directory(&view)?, existing::<Export>(&view, &name)?);
    Ok(Response::new(context.state.read(read).await?))
}

fn message(view: &View, directory: &Directory, export: Stored<Export>) -> Result<v1::Export> {
    let smb = smb::ShareStatus::read(view, &export.value)?;
    let obstacle = homes::obstacle(view, directory, &export.value)?;
    let root = export.value.root;
    let current_path = match view.directory_path(root) {
        Err(namespace::Failure::Rejected(_)) => None,
        found => found?,
    };
    Ok(v1::Export {
        current_path: current_path.unwrap_or_default(),
        smb_host: smb.host.unwrap_or_default(),
        smb_node: smb.node.unwrap_or_default(),
        smb_problem: smb.problem.unwrap_or_default(),
        smb_warning: obstacle.as_ref().map(ToString::to_string).or(smb.warning).unwrap_or_default(),
        smb_remedies: obstacle.iter().flat_map(|obstacle| &obstacle.remedies).map(Into::into).collect(),
        allow: lists::allowed(view, directory, root)?,
        has_access_list: view.access_lists()?.of(root).is_some_and(|list| list.is_enforced),
        limited_by_acl: if export.value.homes { Vec::new() } else { lists::limited_by_acl(view, directory, root)? },
        effective_access: lists::effective_access(view, directory, &export.value)?,
        etag: export.modified.to_string(),
        ..export.value.into()
    })
}

/// Describes an export for the audit log, in the style of `exports(5)`.
fn summary(export: &Export) -> String {
    let mut options = vec![if export.read_only { "ro" } else { "rw" }.to_owned()];
    for setting in ExportPatch::SETTINGS.iter().filter(|setting| setting.is_set(export)) {
        match (setting.key, (setting.text)(export)) {
            ("clients" | "read_only", _) => {}
            ("address", ip) => options.push(format!("smb={ip}")),
            (key, text) if text == CHECKED => options.push(key.to_owned()),
            (key, text) => options.push(format!("{key}={text}")),
        }
    }
    options.extend(export.blocked.iter().map(|network| format!("block={network}")));
    let clients: Vec<_> = export.clients.iter().map(Network::to_string).collect();
    format!("{}: {} {}({})", export.name, export.path, clients.join(","), options.join(","))
}

/// Decodes an export from a request, and checks that its settings fit together.
fn parse_settings(message: &v1::Export) -> Result<Export, Failure> {
    if message.clients.len().max(message.blocked.len()) > NETWORKS_MAX {
        return Err(invalid_setting(format!(
            "an export can have at most {NETWORKS_MAX} client networks, and as many blocked ones"
        )));
    }
    let export = Export::try_from(message).map_err(invalid_setting)?;
    if export.nfs && export.clients.is_empty() {
        return Err(refused_setting(text!(
            "{} must name the networks that may use NFS, because NFS does not authenticate",
            Span::setting("clients")
        )));
    }
    if export.recycle_bin.is_some_and(|retention| retention.is_zero()) {
        return Err(refused_setting(text!(
            "{} must keep files for some time, such as 30d, or be turned off",
            Span::setting("recycle-bin")
        )));
    }
    if export.insecure && !export.nfs {
        return Err(refused_setting(text!(
            "{} applies only to NFS, so it requires {}",
            Span::setting("insecure"),
            Span::setting("nfs")
        )));
    }
    Ok(export)
}

fn check_path_is_free(view: &View, new: &Export) -> Result<()> {
    let exports = view.records::<Export>()?;
    let Some(other) = exports.iter().find(|other| other.value.path == new.path && other.name != new.name) else {
        return Ok(());
    };
    let text = format!("{} is already exported as {:?}: update or delete that export", new.path, other.name);
    Err(Failure::new(ErrorKind::AlreadyExists, ErrorCode::PathExported, text).into())
}

fn check_root(view: &View, export: &str, root: Lin) -> Result<()> {
    match view.attributes(root) {
        Ok(directory) if directory.nlink > 0 => Ok(()),
        Err(failed @ namespace::Failure::Store(_)) => Err(failed.into()),
        _ => {
            let text = format!("the directory of export {export:?} has been removed: restore it, or delete the export");
            let failure = Failure::new(ErrorKind::NotFound, ErrorCode::ExportRemoved, text);
            Err(Failure { errno: Some(Errno::ESTALE), ..failure }.into())
        }
    }
}

fn check_path(path: &str) -> Result<(), Failure> {
    let is_normal = types::RelativePath::is_normalized(path.as_bytes()) && !path.contains(char::is_control);
    if is_normal && path.len() <= PATH_LENGTH_MAX {
        return Ok(());
    }
    Err(invalid_setting(format!(
        "an export's path must be absolute, without `..`, and at most {PATH_LENGTH_MAX} bytes"
    )))
}
