//! Derives access lists from the ACLs of exported directories, without changing what anybody may do by path.
//!
//! An export without a list is governed by its ACLs alone, and gets the derived list with its first change. So a conversion that
//! is interrupted, or an export from an older backup, needs no further step.

use std::collections::BTreeMap;

use namespace::View;
use types::encoding::Feature;
use types::{AUTHENTICATED_GID, AccessList, AccessLists, ErrorKind, Export, Grant, Permissions, Trustee};
use wire::{ErrorCode, Failure, JobName};

use super::{GRACE, are_enabled, new_list, store, writer};
use crate::acl::{self, Acls};
use crate::{ExportContext, Result};

/// Lists, with `write`, whoever may search a directory. The ACLs go on restricting them. Copying the directory's levels
/// instead would make a `/home` of mode 755 read-only.
pub fn derive(root: &Acls) -> Vec<Grant> {
    let mut may_search = BTreeMap::new();
    for Grant { trustee, permissions } in root.grants() {
        let named = match trustee {
            Trustee::Owner => Trustee::User(root.file.uid),
            Trustee::OwningGroup => Trustee::Group(root.file.gid),
            other => other,
        };
        *may_search.entry(named).or_insert(false) |=
            trustee == Trustee::Owner || permissions.contains(Permissions::EXECUTE);
    }
    if may_search.values().all(|may| *may) {
        return vec![writer(Trustee::Everyone)];
    }
    let is_public = may_search.get(&Trustee::Everyone) == Some(&true);
    let entry = |(trustee, may): (Trustee, bool)| match trustee {
        Trustee::User(0) => None,
        // Its list is gone, so it admits nobody.
        Trustee::Group(gid) if AccessLists::ALIASES.contains(&gid) => None,
        _ if may => Some(writer(trustee)),
        _ => (is_public || matches!(trustee, Trustee::User(_)))
            .then_some(Grant { trustee, permissions: Permissions::NONE }),
    };
    may_search.into_iter().filter_map(entry).collect()
}

/// Returns whether raising the format level to `level` introduces access lists, so that [`convert_acls`] must follow.
///
/// # Errors
/// `Conflict` if it does while a job is changing ACLs.
pub async fn check_convertible(context: &ExportContext, level: u32) -> Result<bool> {
    let read = move |view: View| -> Result<bool> {
        let is_introduced = level >= Feature::AccessLists.level() && !are_enabled(&view)?;
        if is_introduced && control::job::is_open(&view, JobName::ACL)? {
            let message = "cannot raise the format level while a job changes permissions: see `holdfast job list`, and wait for it";
            return Err(Failure::new(ErrorKind::Conflict, ErrorCode::FormatLevelNotRaised, message).into());
        }
        Ok(is_introduced)
    };
    context.state.read(read).await
}

/// Gives an access list to each export whose directory is closed to some account.
///
/// # Errors
/// Raft failed, or the lists would be too long.
#[runtime::boxed]
pub async fn convert_acls(context: &ExportContext) -> Result<()> {
    for list in acl::read(context, |view, _| missing_lists(view)).await? {
        store(context, control::By::NODE, list, Some(context.jobs.now().plus(GRACE))).await?;
    }
    wire::warning::add(
        "upgrade all mounts, and raise every standby too: mounts of release 0.3.0 refuse the users of new exports, and a \
         standby at level 2 serves no exports",
    );
    Ok(())
}

fn missing_lists(view: &View) -> Result<Vec<AccessList>> {
    let mut missing = Vec::new();
    // A standby gets the lists of its primary.
    if view.role()?.is_some() {
        return Ok(missing);
    }
    let lists = view.access_lists()?;
    for export in view.records::<Export>()?.into_iter().filter(|export| lists.of(export.value.root).is_none()) {
        let Some(root) = control::optional(Acls::read(view, export.value.root))? else { continue };
        let entries = derive(&root);
        let is_general = |grant: &Grant| matches!(grant.trustee, Trustee::Everyone | Trustee::Group(AUTHENTICATED_GID));
        if !entries.iter().any(is_general) || entries.iter().any(|grant| grant.permissions == Permissions::NONE) {
            missing.push(new_list(&export.value, &entries));
        }
    }
    Ok(missing)
}
