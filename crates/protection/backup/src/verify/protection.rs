//! Tells how the policies protect a path. Reads only the replicated state, never a site.
//!
//! A policy's base snapshot is exactly what its newest backup holds, so comparing the path there with the path now shows
//! whether it is backed up and whether it has changed.

use namespace::{Failure, View};
use repo::DamagedFiles;
use types::{FileKind, Lin, Name, PolicyTarget, Timestamp};
use wire::v1::path_protection::State;
use wire::v1::{self, PathBackup, PathProtection};

use crate::continuous::Journal;
use crate::exposure::exposure;
use crate::plan::{Membership, Result, is_within, resolve, resolve_if};
use crate::sites::verification::{Checkpoint, Verification};

/// Change index rows read per page.
const PAGE: usize = 1024;

/// Describes the protection of a path, given as its components, at the wall clock `time`. Blocks.
pub fn describe_path(view: &View, path: &[Name], time: Timestamp) -> Result<v1::DescribePathResponse> {
    let mut policies = Vec::new();
    for policy in view.policies()? {
        for at in policy.spec.sites.iter().filter_map(|site| policy.at(*site)) {
            policies.extend(protection(view, &at, path, time)?);
        }
    }
    Ok(v1::DescribePathResponse { exists: resolve(view, path)?.is_some(), policies })
}

/// Resolves a path within a backup set.
fn member(set: &mut Membership, path: &[Name]) -> Result<Option<Lin>, Failure> {
    resolve_if(&set.view().clone(), path, |parent, name, lin| set.contains_entry(parent, name, lin))
}

fn protection(view: &View, policy: &PolicyTarget, path: &[Name], time: Timestamp) -> Result<Option<PathProtection>> {
    let mut now = Membership::new(view.clone(), &policy.spec.definition)?;
    let selected = member(&mut now, path)?;
    let saved = saved(view, policy, path)?;
    let site = view.site(policy.target.site)?;
    let record = Verification::of(view, &site)?;
    let state = match (selected, saved) {
        (None, None) => return Ok(None),
        (Some(_), None) => State::Pending,
        (_, Some((base, lin))) if is_damaged(&base, policy, &record, lin)? => State::Damaged,
        (_, Some(_)) if record.is_suspect() => State::Suspect,
        (None, Some(_)) => State::Removed,
        (Some(lin), Some((_, before))) if lin != before || has_changed(&mut now, policy, lin)? => State::Changed,
        (Some(_), Some(_)) => State::Current,
    };
    let base = policy.target.base.zip(policy.target.base_snapshot).filter(|_| state != State::Pending);
    let exposure = selected.map(|lin| exposure(view, policy, lin, time)).transpose()?;
    let state = match state {
        State::Pending | State::Changed if is_journaled(view, policy, path, selected)? => {
            if exposure.as_ref().is_some_and(|exposure| exposure.changed) { State::Changed } else { State::Journaled }
        }
        state => state,
    };
    let taken = base.map(|(_, snapshot)| view.snapshot(snapshot)).transpose()?.map(|snapshot| snapshot.created.into());
    let checked = |checkpoint: Option<Checkpoint>| {
        let checkpoint = checkpoint.filter(|_| base.is_some())?;
        Some(PathBackup { backup: checkpoint.backups.get(&policy.spec.name)?.0, time: Some(checkpoint.time.into()) })
    };
    let names: Vec<&[u8]> = path.iter().map(Name::as_bytes).collect();
    let is_below = |root: &String| names.starts_with(&Vec::from_iter(types::path_components(root.as_bytes())));
    Ok(Some(PathProtection {
        policy: policy.spec.name.clone(),
        site: site.name,
        url: site.url,
        state: state.into(),
        partly: selected.is_some() && !policy.spec.definition.paths.iter().any(is_below),
        backup: base.map(|(epoch, _)| PathBackup { backup: epoch.0, time: taken }),
        verified: checked(record.verified),
        data_read: checked(record.data_read),
        exposure,
    }))
}

/// Returns whether the newest interval of the policy's journal has the inode `lin` at the path, and nothing below it is
/// unreadable.
fn is_journaled(view: &View, policy: &PolicyTarget, path: &[Name], lin: Option<Lin>) -> Result<bool> {
    let journal = Journal::of(view, policy.target_id())?;
    let (Some(position), Some(lin)) = (journal.ahead_of_base(view, policy), lin) else { return Ok(false) };
    let mut set = Membership::new(view.at(position.point.snapshot)?, &position.point.definition)?;
    for (file, _) in &position.point.unreadable {
        if is_within(set.view(), *file, lin)? {
            return Ok(false);
        }
    }
    Ok(member(&mut set, path)? == Some(lin))
}

/// Returns the snapshot of the policy's newest backup and the path's inode, if that backup contains the path.
fn saved(view: &View, policy: &PolicyTarget, path: &[Name]) -> Result<Option<(View, Lin)>> {
    let Some((snapshot, definition)) = policy.target.base_snapshot.zip(policy.target.base_definition.as_ref()) else {
        return Ok(None);
    };
    let mut base = Membership::new(view.at(snapshot)?, definition)?;
    Ok(member(&mut base, path)?.map(|lin| (base.view().clone(), lin)))
}

/// Returns whether the newest backup could not read, or has since lost, a file at or below `lin`.
fn is_damaged(base: &View, policy: &PolicyTarget, record: &Verification, lin: Lin) -> Result<bool, Failure> {
    if record.damaged_inodes.len() >= DamagedFiles::CURRENT_MAX {
        // The list is incomplete, so no path is known to be intact.
        return Ok(true);
    }
    let lost = record.damaged_inodes.iter().filter(|(set, _)| *set == policy.target.set).map(|(_, file)| *file);
    for file in policy.target.base_unreadable.iter().map(|(file, _)| *file).chain(lost) {
        if is_within(base, file, lin)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether an inode of the set, or one below it, has changed since the policy's newest backup.
fn has_changed(now: &mut Membership, policy: &PolicyTarget, lin: Lin) -> Result<bool, Failure> {
    let (view, Some(base)) = (now.view().clone(), policy.target.base_snapshot) else { return Ok(true) };
    let file = view.file(lin)?;
    let is_newer = file.changed != view.at(base)?.file(lin)?.changed;
    if is_newer || file.attributes.kind != FileKind::Directory {
        return Ok(is_newer);
    }
    let mut after = None;
    loop {
        let page = view.changed_after(base, after, PAGE)?;
        // A deleted inode has no links, but its directory has changed too.
        for change in page.changes {
            if is_within(&view, change.lin, lin)? && !now.links(change.lin)?.is_empty() {
                return Ok(true);
            }
        }
        after = page.next;
        if after.is_none() {
            return Ok(policy.target.base_definition.as_ref() != Some(&policy.spec.definition));
        }
    }
}
