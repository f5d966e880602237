//! Which shares let their clients cache files, and breaking those clients' leases (docs/protocols/access.md#smb-leases).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use namespace::View;
use runtime::{Clock, blocking};
use serde::Deserialize;
use types::{Export, Lin, User};

use crate::open_files::{Flags, ServerId, in_time};
use crate::sandbox::{run, samba};
use crate::{POLL_INTERVAL, Problem, Result, cannot, messages, settings};

/// It leaves time for a flush before a recalled address moves.
const BREAK_TIMEOUT: Duration = Duration::from_secs(2);
/// How many of a mount's locked files are examined in each check.
const LOCKED_FILES_MAX: usize = 256;

/// Returns the current path of an export with a final slash, or `None` if its directory has been removed.
pub fn prefix_of(view: &View, export: &Export) -> Result<Option<Vec<u8>>> {
    let path = control::optional(view.directory_path(export.root))?.flatten();
    Ok(path.map(|path| [path.strip_suffix(b"/").unwrap_or(&path), b"/"].concat()))
}

/// Returns the roots of those among `shares` that grant leases.
pub fn caching_roots(view: &View, shares: &[Export]) -> Result<BTreeSet<Lin>> {
    // Without the file audit, the server would not learn of an admin's changes. A standby's changes have no events.
    if view.file_audit()?.bytes_max == 0
        || view.role()?.is_some_and(|role| !matches!(role, types::ClusterRole::Testing { .. }))
    {
        return Ok(BTreeSet::new());
    }
    let users = view.records::<User>()?.into_iter().map(|stored| stored.value);
    let granted = users.filter(|user| !user.revoked).flat_map(|user| user.exports).collect();
    let mut exports = Vec::new();
    for stored in view.records::<Export>()? {
        exports.extend(prefix_of(view, &stored.value)?.map(|prefix| (stored.value, prefix)));
    }
    let caching = shares.iter().filter(|share| may_cache(share, &exports, &granted));
    let mut roots: BTreeSet<_> = caching.map(|share| share.root).collect();
    // A client that got a lease on a locked file would grant locks on it by itself.
    for mount in view.find_sessions(|it| it.locks > 0 && !it.has_expired && it.label.starts_with(vfs::MOUNT_LABEL))? {
        for file in view.locked_by(mount.id)?.into_iter().take(LOCKED_FILES_MAX) {
            roots.retain(|root| !view.is_beneath(file, *root).unwrap_or(false));
        }
    }
    Ok(roots)
}

/// Returns whether only admins can reach a share's files in another way. `exports` has the result of [`prefix_of`] for each, and `granted`
/// names those that a client certificate can mount.
fn may_cache(share: &Export, exports: &[(Export, Vec<u8>)], granted: &BTreeSet<String>) -> bool {
    let Some((_, own)) = exports.iter().find(|(export, _)| export.id == share.id) else { return false };
    let has_other_clients = |export: &Export| {
        export.nfs || granted.contains(&export.name) || (export.smb_address.is_some() && export.id != share.id)
    };
    let mut overlapping = exports.iter().filter(|(_, other)| own.starts_with(other) || other.starts_with(own));
    // The audit would miss the reads from a client's cache.
    let is_disabled = share.smb_no_caching || share.audit_reads;
    !is_disabled && !overlapping.any(|(export, _)| has_other_clients(export))
}

/// The output of `smbstatus --json --locks`.
#[derive(Deserialize)]
struct Status {
    #[serde(default)]
    open_files: BTreeMap<String, File>,
}

#[derive(Deserialize)]
struct File {
    service_path: String,
    fileid: FileId,
    #[serde(default)]
    opens: BTreeMap<String, Open>,
}

/// Samba prints these unsigned numbers as signed ones.
#[derive(Deserialize)]
struct FileId {
    devid: i64,
    inode: i64,
    extid: i64,
}

#[derive(Deserialize)]
struct Open {
    server_id: ServerId,
    share_file_id: String,
    #[serde(default)]
    caching: Flags,
}

async fn list() -> Result<Status, Problem> {
    let mut command = samba("smbstatus", &["--json", "--numeric", "--locks"]);
    let json = in_time(run("list the leases", command.kill_on_drop(true))).await?;
    serde_json::from_str(&json).map_err(cannot("read the output of smbstatus"))
}

/// Waits briefly until no client may cache writes. Each sends those that it has before it acknowledges a break.
pub async fn wait_for_cached_writes() {
    let has_writer =
        |status: Status| status.open_files.values().flat_map(|file| file.opens.values()).any(|open| open.caching.write);
    let clock = Clock::real();
    let deadline = clock.now() + BREAK_TIMEOUT;
    while clock.now() < deadline && list().await.is_ok_and(has_writer) {
        clock.sleep(POLL_INTERVAL).await;
    }
}

/// Like [`break_leases`]. After a failure, any of the files may have cached writes.
pub async fn recall(files: BTreeSet<Lin>) -> BTreeSet<Lin> {
    let written = break_leases(&files, &BTreeSet::new()).await;
    written.unwrap_or(files)
}

/// Breaks the leases on some files, and all leases in the shares with some roots. Does not wait for the clients, and returns
/// the files of which one of them may still have cached writes.
pub async fn break_leases(files: &BTreeSet<Lin>, roots: &BTreeSet<Lin>) -> Result<BTreeSet<Lin>, Problem> {
    if files.is_empty() && roots.is_empty() {
        return Ok(BTreeSet::new());
    }
    let status = list().await?;
    let is_selected = |file: &File| {
        files.contains(&Lin(file.fileid.inode.cast_unsigned()))
            || settings::split_mount_point(&file.service_path).is_some_and(|(root, _)| roots.contains(&root))
    };
    let is_writer = |open: &Open| open.caching.write && open.server_id.pid.parse::<u32>().is_ok();
    let written = status.open_files.values().filter(|file| is_selected(file) && file.opens.values().any(is_writer));
    let written = written.map(|file| Lin(file.fileid.inode.cast_unsigned())).collect();
    let handles = handles_by_process(status.open_files.into_values().filter(is_selected));
    // A process that is stuck must not keep the others from getting their messages.
    let send = move || handles.iter().map(|(process, handles)| messages::break_leases(*process, handles)).collect();
    let results: Vec<_> = blocking(send).await;
    results.into_iter().try_for_each(|result| result.map_err(cannot("break a lease")))?;
    Ok(written)
}

/// Leaves out the durable handles of disconnected clients, which Samba does not resume if their files have changed.
fn handles_by_process(files: impl Iterator<Item = File>) -> BTreeMap<u32, Vec<[u64; 4]>> {
    let mut handles = BTreeMap::<u32, Vec<_>>::new();
    for File { fileid: FileId { devid, inode, extid }, opens, .. } in files {
        for Open { server_id, share_file_id, .. } in opens.into_values() {
            if let Ok(process) = server_id.pid.parse()
                && let Ok(id) = share_file_id.parse::<u64>()
            {
                let handle = [devid.cast_unsigned(), inode.cast_unsigned(), extid.cast_unsigned(), id];
                handles.entry(process).or_default().push(handle);
            }
        }
    }
    handles
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_grants_leases_only_if_nothing_else_serves_its_files() {
        let plain = settings::tests::example().shares.remove(0);
        let share = Export { smb_address: Some([192, 0, 2, 51].into()), ..plain.clone() };
        let unused = Export { id: 2, ..plain };
        let caches = |share: &Export, other: &Export, path: &str| {
            let exports = [(share.clone(), b"/hr/".to_vec()), (other.clone(), path.as_bytes().to_vec())];
            may_cache(share, &exports, &BTreeSet::from(["mounted".to_owned()]))
        };
        assert!(caches(&share, &unused, "/"));
        for other in [
            Export { nfs: true, ..unused.clone() },
            Export { name: "mounted".to_owned(), ..unused.clone() },
            Export { id: 2, ..share.clone() },
        ] {
            let found = ["/", "/hr/", "/hr/a/", "/hr2/"].map(|path| caches(&share, &other, path));
            assert_eq!(found, [false, false, false, true]);
        }
        for share in [
            Export { nfs: true, ..share.clone() },
            Export { name: "mounted".to_owned(), ..share.clone() },
            Export { smb_no_caching: true, ..share.clone() },
            Export { audit_reads: true, ..share },
        ] {
            assert!(!caches(&share, &unused, "/other/"));
        }
    }
}
