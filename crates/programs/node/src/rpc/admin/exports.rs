//! The `Exports` service: manages exports, and tells their clients what they need to use them.

use std::net::IpAddr;

use cluster::ClusterError;
use cluster::leases::Holders;
use namespace::View;
use tonic::{Request, Response};
use types::{
    Action, Condition, Errno, ErrorKind, Export, FileKind, Lin, Network, OperationError, RecordUpdate, Snapshot, Stored,
};
use wire::v1::exports_server::Exports;
use wire::{EXPORT_HEADER, ErrorCode, Failure, InvalidMessage, Page, RpcResult, v1};

use crate::daemon::Member;
use crate::rpc::fs::admission::{Admission, admit, check};
use crate::rpc::{AdminService, check_name, existing, invalid_setting, node_addresses, principal};

/// `MNTPATHLEN` in RFC 1813, section 5.1.4.
const PATH_LENGTH_MAX: usize = 1024;
const NETWORKS_MAX: usize = 256;

#[tonic::async_trait]
impl Exports for AdminService {
    async fn create(&self, request: Request<v1::CreateExportRequest>) -> RpcResult<v1::Export> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let v1::CreateExportRequest {
            name,
            root,
            path,
            clients,
            read_only,
            no_root_squash,
            nfs,
            insecure,
            smb_address,
            ..
        } = request.into_inner();
        check_name("export", &name).and(check_path(&path))?;
        let id = member.platform.seed.u64();
        let root = Lin(root);
        let clients = networks(&clients)?;
        let smb_address = parse_smb_address(&smb_address)?;
        let export = Export {
            name,
            id,
            root,
            path,
            clients,
            read_only,
            root_squash: !no_root_squash,
            nfs,
            insecure,
            smb_address,
            smb_encrypt: false,
        };
        check_nfs_settings(&export)?;
        member.smb().check_share(&export).await?;
        member.state.flush_holders(Holders::Below(root)).await?;
        let export = member.state.read(move |view| check_new(&view, &export).map(|()| export)).await?;
        let update = RecordUpdate::default().put(&export.name, &export, Condition::Absent);
        member.state.propose_for(principal, update.audited(Action::CreateExport, summary(&export)).into()).await?;
        if smb_address.is_some() {
            member.smb().settle().await?;
        }
        show(member, export.name).await
    }

    async fn update(&self, request: Request<v1::UpdateExportRequest>) -> RpcResult<v1::Export> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let v1::UpdateExportRequest { export, update_mask, .. } = request.into_inner();
        let update = export.unwrap_or_default();
        let name = update.name.clone();
        let read = move |view: View| {
            let stored = existing::<Export>(&view, &name)?;
            Ok::<_, ClusterError>((message(&view, stored.clone())?, stored))
        };
        let (current, stored) = member.state.read(read).await?;
        let modified = wire::etag_revision(&update.etag, stored.modified)?;
        let v1::Export { clients, read_only, root_squash, nfs, insecure, smb_address, .. } =
            wire::apply_mask(&current, update, update_mask)?;
        let former_address = stored.value.smb_address;
        let smb_address = parse_smb_address(&smb_address)?;
        let export =
            Export { clients: networks(&clients)?, read_only, root_squash, nfs, insecure, smb_address, ..stored.value };
        check_nfs_settings(&export)?;
        if smb_address != former_address {
            member.smb().check_share(&export).await?;
        }
        let update = RecordUpdate::default().put(&export.name, &export, Condition::Unchanged(modified));
        // Before, so that the new settings reject no buffered change; afterwards, so that none is buffered under the old ones.
        member.state.flush_holders(Holders::Below(export.root)).await?;
        member.state.propose_for(principal, update.audited(Action::UpdateExport, summary(&export)).into()).await?;
        member.state.flush_holders(Holders::Below(export.root)).await?;
        if smb_address.or(former_address).is_some() {
            member.smb().settle().await?;
        }
        show(member, export.name).await
    }

    async fn get(&self, request: Request<v1::GetExportRequest>) -> RpcResult<v1::Export> {
        show(self.daemon.member()?, request.into_inner().name).await
    }

    async fn list(&self, request: Request<v1::ListExportsRequest>) -> RpcResult<v1::ListExportsResponse> {
        let page = Page::new(request.get_ref().page_size, &request.get_ref().page_token)?;
        let read = move |view: View| -> Result<_, ClusterError> {
            let mut exports = view.records::<Export>()?;
            let next_page_token = page.select(&mut exports, |export| export.name.clone());
            let exports = exports.into_iter().map(|export| message(&view, export)).collect::<Result<_, _>>()?;
            Ok(v1::ListExportsResponse { exports, next_page_token })
        };
        Ok(Response::new(self.daemon.member()?.state.read(read).await?))
    }

    async fn delete(&self, request: Request<v1::DeleteExportRequest>) -> RpcResult<v1::DeleteExportResponse> {
        let principal = principal(&request)?;
        let name = request.into_inner().name;
        check_name("export", &name)?;
        let update = RecordUpdate::default().delete::<Export>(&name, Condition::Present);
        let member = self.daemon.member()?;
        let key = name.clone();
        let read = move |view: View| view.record::<Export>(&key);
        // Afterwards its clients could not answer. Their polls fail, so they stop using their leases.
        if let Some(export) = member.state.read(read).await? {
            member.state.flush_holders(Holders::Below(export.value.root)).await?;
        }
        member.state.propose_for(principal, update.audited(Action::DeleteExport, name).into()).await?;
        member.smb().settle().await?;
        Ok(Response::new(v1::DeleteExportResponse {}))
    }

    async fn attach(&self, request: Request<v1::AttachRequest>) -> RpcResult<v1::AttachResponse> {
        let member = self.daemon.member()?;
        let Admission { export, client, .. } = admit(member, &request).await?;
        let Export { name, root, read_only, root_squash, .. } =
            export.ok_or(InvalidMessage::Missing { field: EXPORT_HEADER })?;
        check(member, move |view| check_root(view, &name, root)).await?;
        Ok(Response::new(v1::AttachResponse {
            root: root.0,
            read_only,
            root_squash,
            run_as: client.and_then(|user| user.run_as).map(|credentials| credentials.to_string()),
            cluster: member.identity.cluster.to_string(),
            addresses: node_addresses(member),
        }))
    }

    async fn visible_snapshots(
        &self,
        request: Request<v1::VisibleSnapshotsRequest>,
    ) -> RpcResult<v1::ListSnapshotsResponse> {
        let member = self.daemon.member()?;
        admit(member, &request).await?;
        let snapshots = member.state.read(|view| view.snapshots()).await?;
        let snapshots = snapshots.into_iter().filter(Snapshot::is_visible).map(Into::into).collect();
        Ok(Response::new(v1::ListSnapshotsResponse { snapshots, next_page_token: String::new() }))
    }
}

async fn show(member: &Member, name: String) -> RpcResult<v1::Export> {
    let read = move |view: View| message(&view, existing::<Export>(&view, &name)?);
    Ok(Response::new(member.state.read(read).await?))
}

fn message(view: &View, export: Stored<Export>) -> Result<v1::Export, ClusterError> {
    let smb = smb::ShareStatus::read(view, &export.value)?;
    let Export { name, id, root, path, clients, read_only, root_squash, nfs, insecure, smb_address, smb_encrypt } =
        export.value;
    let current_path = match view.directory_path(root) {
        Err(namespace::Failure::Rejected(_)) => None,
        found => found?,
    };
    let current_path = current_path.unwrap_or_default();
    let clients = clients.into_iter().map(Into::into).collect();
    Ok(v1::Export {
        name,
        id,
        root: root.0,
        path,
        current_path,
        clients,
        read_only,
        root_squash,
        nfs,
        insecure,
        smb_address: smb_address.map(|ip| ip.to_string()).unwrap_or_default(),
        smb_node: smb.node.unwrap_or_default(),
        smb_problem: smb.problem.unwrap_or_default(),
        smb_encrypt,
        etag: export.modified.to_string(),
        ..Default::default()
    })
}

/// Describes an export for the audit log, in the style of `exports(5)`.
fn summary(Export { name, path, clients, read_only, root_squash, nfs, insecure, smb_address, .. }: &Export) -> String {
    let clients: Vec<_> = clients.iter().map(Network::to_string).collect();
    let access = if *read_only { "ro" } else { "rw" };
    let squash = if *root_squash { "" } else { ",no_root_squash" };
    let nfs = if *nfs { ",nfs" } else { "" };
    let insecure = if *insecure { ",insecure" } else { "" };
    let smb = smb_address.map(|ip| format!(",smb={ip}")).unwrap_or_default();
    format!("{name}: {path} {}({access}{squash}{nfs}{insecure}{smb})", clients.join(","))
}

fn parse_smb_address(text: &str) -> Result<Option<IpAddr>, Failure> {
    let parsed = (!text.is_empty()).then(|| text.parse()).transpose();
    parsed.map_err(|_| invalid_setting("`smb_address` must be an IP address from `holdfast address list`"))
}

fn check_nfs_settings(export: &Export) -> Result<(), Failure> {
    if export.nfs && export.clients.is_empty() {
        return Err(invalid_setting("NFS does not authenticate, so `nfs` requires the networks of its `clients`"));
    }
    if export.insecure && !export.nfs {
        return Err(invalid_setting("`insecure` applies only to NFS, so it requires `nfs`"));
    }
    Ok(())
}

fn check_new(view: &View, new: &Export) -> Result<(), ClusterError> {
    if view.attributes(new.root)?.kind != FileKind::Directory {
        return Err(OperationError::NotDirectory { lin: new.root }.into());
    }
    let exports = view.records::<Export>()?;
    let Some(other) = exports.iter().find(|other| other.value.path == new.path && other.name != new.name) else {
        return Ok(());
    };
    let text = format!("{} is already exported as {:?}: update or delete that export", new.path, other.name);
    Err(Failure::new(ErrorKind::AlreadyExists, ErrorCode::PathExported, text).into())
}

fn check_root(view: &View, export: &str, root: Lin) -> Result<(), ClusterError> {
    match view.attributes(root) {
        Ok(directory) if directory.nlink > 0 => Ok(()),
        Err(failed @ namespace::Failure::Store(_)) => Err(failed.into()),
        _ => {
            let text =
                format!("the directory of export {export:?} has been removed: delete the export and create it again");
            Err(Failure {
                errno: Some(Errno::ESTALE),
                ..Failure::new(ErrorKind::NotFound, ErrorCode::ExportRemoved, text)
            }
            .into())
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

fn networks(texts: &[String]) -> Result<Vec<Network>, Failure> {
    if texts.len() > NETWORKS_MAX {
        return Err(invalid_setting(format!("an export can have at most {NETWORKS_MAX} client networks")));
    }
    texts.iter().map(|text| text.parse().map_err(invalid_setting)).collect()
}
