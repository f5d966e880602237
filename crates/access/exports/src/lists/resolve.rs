//! Tells a mount what it needs to apply the access lists by itself.

use namespace::View;
use service::admission::Admission;
use types::{ADMINISTRATORS_GID, AccessList, Acl, Credentials, Lin, Permissions, Protocol, SnapshotId, Subject};
use wire::v1::{AccessListAlias, ResolveAccessRequest, ResolveAccessResponse};

use crate::Result;

/// Answers `Exports/ResolveAccess`.
pub fn resolve(view: &View, admission: &Admission, request: &ResolveAccessRequest) -> Result<ResolveAccessResponse> {
    let lists = view.access_lists()?;
    let mut response = ResolveAccessResponse {
        version: view.access_version()?,
        is_enforced: lists.enforced().next().is_some(),
        export_limit: Permissions::ALL.bits(),
        inode_limit: Permissions::ALL.bits(),
        ..Default::default()
    };
    if response.version > request.known_version {
        let alias = |(gid, list): (&u32, &AccessList)| AccessListAlias {
            gid: *gid,
            acl: Acl::from_grants(&list.entries).encode(),
        };
        response.aliases = lists.by_alias.iter().map(alias).collect();
    }
    let Some(subject) = subject(admission) else { return Ok(response) };
    let served = view.clone().served()?;
    for list in lists.enforced().filter(|_| !subject.credentials.is_root()) {
        for &directory in list.predecessors.iter().chain([&list.directory]) {
            if served.is_beneath(directory, subject.root)? {
                response.export_limit &= lists.limit(directory, &subject).bits();
                response.has_nested_lists |= directory != subject.root;
            }
        }
    }
    if let Some(lin) = request.lin.map(Lin) {
        response.inode_limit = match request.snapshot {
            Some(snapshot) => view.at_covered(SnapshotId(snapshot))?.access_limit(&subject, lin)?.bits(),
            None if response.has_nested_lists => {
                served.access_limit(&Subject { skips_ancestors: true, ..subject }, lin)?.bits()
            }
            None => response.export_limit,
        };
    }
    Ok(response)
}

/// An SMB server asks about a file admin by the account's UID, although the admin acts as root unless root is squashed.
fn subject(admission: &Admission) -> Option<Subject> {
    let subject = admission.subject.clone()?;
    let acts_as_root = admission.attribution.actor.origin.protocol == Protocol::Smb
        && admission.export.as_ref().is_some_and(|export| !export.root_squash)
        && subject.credentials.is_in_group(ADMINISTRATORS_GID);
    Some(if acts_as_root { Subject { credentials: Credentials::ROOT, ..subject } } else { subject })
}
