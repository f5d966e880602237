//! Warnings for an admin whose change of an access list or an ACL does less than it seems to.

use cluster::ClusterError;
use namespace::View;
use types::{AccessList, Directory, Export, Grant, Lin, Permissions, Trustee};

use crate::acl::{Acls, entry};

/// Formats an entry as it is given on the command line.
pub fn text(accounts: &Directory, grant: Grant) -> String {
    let entry = entry(accounts, grant, true);
    format!("{}={}", entry.who, entry.level)
}

fn quoted(word: &str) -> String {
    let is_plain = word.chars().all(|letter| letter.is_ascii_alphanumeric() || "/:=._-".contains(letter));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

fn limit(list: &AccessList, accounts: &Directory, trustee: Trustee) -> Permissions {
    list.limit(&Export::default().subject(accounts.representative(trustee)))
}

/// Names the new entries of a directory's list that its ACL refuses, and the removed ones that another entry makes up for.
pub fn on_change(view: &View, accounts: &Directory, root: Lin, before: &[Grant]) -> Result<Vec<String>, ClusterError> {
    let lists = view.access_lists()?;
    let mut warnings = Vec::new();
    let (Some(list), Some(acls)) = (lists.of(root), control::optional(Acls::read(view, root))?) else {
        return Ok(warnings);
    };
    let path = client::printable(&view.directory_path(root)?.unwrap_or_default());
    for grant in list.entries.iter().filter(|grant| !before.contains(grant)) {
        if !accounts.representative(grant.trustee).may(&acls.file, acls.access.as_ref(), grant.permissions) {
            let entry = text(accounts, *grant);
            let command = format!("holdfast fs acl {} --set {} --recursive", quoted(&path), quoted(&entry));
            warnings.push(format!(
                "the directory's own permissions give less than {entry}: to widen them, run `{command}`"
            ));
        }
    }
    let is_removed = |old: &&Grant| list.entries.iter().all(|grant| grant.trustee != old.trustee);
    for &Grant { trustee, .. } in before.iter().filter(is_removed) {
        let permissions = limit(list, accounts, trustee);
        if permissions != Permissions::NONE {
            warnings
                .push(format!("the other entries still amount to {}", text(accounts, Grant { trustee, permissions })));
        }
    }
    Ok(warnings)
}

/// Names the users to whom new ACL entries give more than the innermost list on `path` allows. A group is named only if the
/// path ends at the list's directory, because the members of a folder's group are usually listed through another.
pub fn unlisted(
    view: &View,
    accounts: &Directory,
    path: &[Lin],
    grants: &[Grant],
) -> Result<Vec<String>, ClusterError> {
    let lists = view.access_lists()?;
    let Some(list) = path.iter().rev().find_map(|lin| lists.of(*lin)) else { return Ok(Vec::new()) };
    let is_top = path.last() == Some(&list.directory);
    let is_limited = |grant: &&Grant| {
        (matches!(grant.trustee, Trustee::User(_)) || (is_top && grant.trustee.is_named()))
            && !limit(list, accounts, grant.trustee).contains(grant.permissions)
    };
    let warning = |grant: &Grant| {
        let entry = text(accounts, *grant);
        format!("the access list of {} gives less than {entry}: see `holdfast export update --allow`", list.path)
    };
    Ok(grants.iter().filter(is_limited).map(warning).collect())
}
