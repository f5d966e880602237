//! Exports and their settings.

use std::net::IpAddr;
use std::str::FromStr;

use types::{Export, Network};

use crate::{InvalidMessage, v1};

// The record of an export does not store its status, its etag or `allow`.
message!(
    Export: name, id, root, path, clients, read_only, root_squash, nfs, insecure, smb_address, smb_encrypt,
    smb_no_caching, audit_reads, blocked, block_suspects, no_snapshots, homes, recycle_bin, home_quota;
    blank: current_path, etag, smb_host, smb_node, smb_problem, smb_warning, allow, has_access_list,
    limited_by_acl, effective_access, smb_remedies
);

field!(Network as String, |network| network.to_string(), |field, text| address(field, &text));
field!(Option<IpAddr> as String, |ip| ip.map(|ip| ip.to_string()).unwrap_or_default(), |field, text| {
    (!text.is_empty()).then(|| address(field, &text)).transpose()
});

impl TryFrom<&v1::Export> for Export {
    type Error = InvalidMessage;

    fn try_from(export: &v1::Export) -> Result<Self, InvalidMessage> {
        Self::try_from(export.clone())
    }
}

fn address<T: FromStr<Err: ToString>>(field: &'static str, text: &str) -> Result<T, InvalidMessage> {
    text.parse().map_err(|error: T::Err| InvalidMessage::Address { field, reason: error.to_string() })
}

impl From<v1::Export> for v1::CreateExportRequest {
    fn from(export: v1::Export) -> Self {
        Self {
            name: export.name,
            root: export.root,
            path: export.path,
            clients: export.clients,
            read_only: export.read_only,
            no_root_squash: !export.root_squash,
            nfs: export.nfs,
            insecure: export.insecure,
            smb_address: export.smb_address,
            allow: export.allow,
            smb_encrypt: export.smb_encrypt,
            smb_no_caching: export.smb_no_caching,
            audit_reads: export.audit_reads,
            block_suspects: export.block_suspects,
            blocked: export.blocked,
            no_snapshots: export.no_snapshots,
            homes: export.homes,
            recycle_bin: export.recycle_bin,
            home_quota: export.home_quota,
            validate_only: false,
        }
    }
}

impl From<v1::CreateExportRequest> for v1::Export {
    fn from(request: v1::CreateExportRequest) -> Self {
        Self {
            name: request.name,
            root: request.root,
            path: request.path,
            clients: request.clients,
            read_only: request.read_only,
            root_squash: !request.no_root_squash,
            nfs: request.nfs,
            insecure: request.insecure,
            smb_address: request.smb_address,
            allow: request.allow,
            smb_encrypt: request.smb_encrypt,
            smb_no_caching: request.smb_no_caching,
            audit_reads: request.audit_reads,
            block_suspects: request.block_suspects,
            blocked: request.blocked,
            no_snapshots: request.no_snapshots,
            homes: request.homes,
            recycle_bin: request.recycle_bin,
            home_quota: request.home_quota,
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_to_create_an_export_carries_every_setting() {
        let export = Export {
            name: "home".to_owned(),
            id: 1,
            root: types::Lin(2),
            path: "/home".to_owned(),
            clients: vec!["192.0.2.0/24".parse().unwrap()],
            read_only: true,
            root_squash: false,
            nfs: true,
            insecure: true,
            smb_address: Some([192, 0, 2, 51].into()),
            smb_encrypt: true,
            smb_no_caching: true,
            audit_reads: true,
            blocked: vec!["192.0.2.7".parse().unwrap()],
            block_suspects: true,
            no_snapshots: true,
            homes: true,
            recycle_bin: Some(std::time::Duration::from_hours(24)),
            home_quota: Some(1),
        };
        let request = v1::CreateExportRequest::from(v1::Export::from(export.clone()));
        assert_eq!(Export::try_from(&v1::Export::from(request)).unwrap(), Export { id: 0, ..export });
    }
}
