//! Warnings for an admin whose change of an access list or an ACL does less than it seems to.

use std::collections::VecDeque;

use namespace::View;
use types::problem::{Problem, Remedy, Span};
use types::{AccessList, Directory, Export, FileKind, Grant, Lin, Name, Permissions, Trustee, text};
use wire::invalid_setting;

use crate::Result;
use crate::acl::{Acls, entry};

/// The most directory entries that one change of a list searches for hard links.
const SEARCHED_MAX: usize = 10_000;
/// The most hard links that it names.
const NAMED_MAX: usize = 10;

/// Formats an entry as it is given on the command line.
pub fn text(accounts: &Directory, grant: Grant) -> String {
    let entry = entry(accounts, grant, true);
    format!("{}={}", entry.who, entry.level)
}

fn limit(list: &AccessList, accounts: &Directory, trustee: Trustee) -> Permissions {
    list.limit(&Export::default().subject(accounts.representative(trustee)))
}

/// Names the new entries of a directory's list that its ACL refuses, and the removed ones that another entry makes up for.
/// Also names what the change does to nested exports, and the hard links that escape it.
pub fn on_change(view: &View, accounts: &Directory, root: Lin, before: &[Grant]) -> Result<Vec<Problem>> {
    let lists = view.access_lists()?;
    let mut warnings = Vec::new();
    let (Some(list), Some(acls)) = (lists.of(root), control::optional(Acls::read(view, root))?) else {
        return Ok(warnings);
    };
    let path = client::printable(&view.directory_path(root)?.unwrap_or_default());
    for grant in list.entries.iter().filter(|grant| !before.contains(grant)) {
        if !accounts.representative(grant.trustee).may(&acls.file, acls.access.as_ref(), grant.permissions) {
            let entry = text(accounts, *grant);
            let text = text!("the directory's own permissions give less than {}", Span::value(&entry));
            warnings.push(text.remedy(Remedy::widen_permissions(&path, entry)));
        }
    }
    let is_removed = |old: &&Grant| list.entries.iter().all(|grant| grant.trustee != old.trustee);
    for &Grant { trustee, .. } in before.iter().filter(is_removed) {
        let permissions = limit(list, accounts, trustee);
        if permissions != Permissions::NONE {
            warnings.push(
                format!("the other entries still amount to {}", text(accounts, Grant { trustee, permissions })).into(),
            );
        }
    }
    warnings.extend(nested_refusals(view, accounts, list, before)?);
    if list.is_enforced && root != Lin::ROOT {
        warnings.extend(crossing_links(view, root)?);
    }
    Ok(warnings)
}

/// Refuses to remove an entry if the remaining ones would give its user or group more than it has.
pub fn check_removals(view: &View, accounts: &Directory, export: &Export, allow: &[Grant]) -> Result<()> {
    let lists = view.access_lists()?;
    let Some(old) = lists.of(export.root) else { return Ok(()) };
    let kept = Vec::from_iter(allow.iter().copied().filter(|grant| old.entries.contains(grant)));
    let [remaining, new] = [kept.as_slice(), allow].map(|entries| super::new_list(export, entries));
    for &Grant { trustee, .. } in old.entries.iter().filter(|old| allow.iter().all(|new| new.trustee != old.trustee)) {
        let permissions = limit(&remaining, accounts, trustee) & limit(&new, accounts, trustee);
        if !limit(old, accounts, trustee).contains(permissions) {
            let entry = text(accounts, Grant { trustee, permissions });
            let message = format!(
                "removing the entry would widen access to {entry}, through other entries: set it to none to withdraw access, \
                 or first allow {entry} and then remove it"
            );
            return Err(invalid_setting(message).into());
        }
    }
    Ok(())
}

/// Names the entries of nested lists that have lost their effect, because the files there follow the changed list.
fn nested_refusals(view: &View, accounts: &Directory, list: &AccessList, before: &[Grant]) -> Result<Vec<Problem>> {
    let former = AccessList { entries: before.to_vec(), ..list.clone() };
    let mut warnings = Vec::new();
    for nested in view.access_lists()?.enforced().filter(|nested| nested.directory != list.directory) {
        if !view.is_beneath(nested.directory, list.directory)? {
            continue;
        }
        let acls = Acls::read(view, nested.directory)?;
        let path = client::printable(&view.directory_path(nested.directory)?.unwrap_or_default());
        for grant in nested.entries.iter().filter(|_| acls.follows_list) {
            let had = limit(&former, accounts, grant.trustee) & grant.permissions;
            if !accounts.representative(grant.trustee).may(&acls.file, acls.access.as_ref(), had) {
                let entry = text(accounts, *grant);
                let text = text!(
                    "the files of {} follow this list too, so their export no longer gives {}",
                    Span::path(&path),
                    Span::value(&entry)
                );
                warnings.push(text.remedy(Remedy::widen_permissions(&path, entry)));
            }
        }
    }
    Ok(warnings)
}

/// Names the files that also have a name outside `root`. It searches level by level, and only the top of a large tree.
pub fn crossing_links(view: &View, root: Lin) -> Result<Vec<Problem>> {
    let mut warnings = Vec::new();
    let mut pending = VecDeque::from([root]);
    let mut searched = 0;
    while let Some(directory) = pending.pop_front() {
        for entry in view.read_directory(directory, None, SEARCHED_MAX + 1)? {
            if searched >= SEARCHED_MAX || warnings.len() == NAMED_MAX {
                warnings.push(
                    "not all files were searched for hard links from outside, which this does not limit: \
                     `find -type f -links +1` on a mount shows the candidates"
                        .into(),
                );
                return Ok(warnings);
            }
            searched += 1;
            if entry.kind == FileKind::Directory {
                pending.push_back(entry.lin);
            } else if view.attributes(entry.lin)?.nlink > 1 {
                for (parent, name) in view.links(entry.lin)? {
                    searched += 1;
                    if !view.is_beneath(parent, root)? {
                        let (inside, outside) = (path_of(view, directory, &entry.name)?, path_of(view, parent, &name)?);
                        warnings.push(
                            format!("{inside} is also {outside}, where only its own permissions protect it").into(),
                        );
                        break;
                    }
                }
            }
        }
    }
    Ok(warnings)
}

fn path_of(view: &View, directory: Lin, name: &Name) -> Result<String> {
    let above = client::printable(&view.directory_path(directory)?.unwrap_or_default());
    Ok(format!("{}/{}", above.trim_end_matches('/'), client::printable(name.as_bytes())))
}

/// Names the users to whom new ACL entries give more than the innermost list on `path` allows. A group is named only if the
/// path ends at the list's directory, because the members of a folder's group are usually listed through another.
pub fn unlisted(view: &View, accounts: &Directory, path: &[Lin], grants: &[Grant]) -> Result<Vec<Problem>> {
    let lists = view.access_lists()?;
    let Some(list) = path.iter().rev().find_map(|lin| lists.of(*lin)) else { return Ok(Vec::new()) };
    let is_top = path.last() == Some(&list.directory);
    let is_limited = |grant: &&Grant| {
        (matches!(grant.trustee, Trustee::User(_)) || (is_top && grant.trustee.is_named()))
            && !limit(list, accounts, grant.trustee).contains(grant.permissions)
    };
    let warning = |grant: &Grant| {
        let entry = text(accounts, *grant);
        text!("the access list of {} gives less than {}", Span::path(&list.path), Span::value(entry))
            .remedy(Remedy::allow_user())
    };
    Ok(grants.iter().filter(is_limited).map(warning).collect())
}
