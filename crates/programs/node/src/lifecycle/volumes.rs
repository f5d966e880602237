//! Opens a member's volumes, adds volumes to a running node, and closes those that the cluster has unregistered.
//!
//! A new volume is initialized, written to the identity file, and only then registered. A volume that is in the identity
//! file but not registered holds no replicas: it has been retired, or its addition was interrupted. Either way it is
//! closed and forgotten. A failed volume whose replacement takes its directory is forgotten first, and counts as failed
//! until it is unregistered.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use auth::{AddedVolume, Identity};
use blockstore::Selection;
use blockstore::volumes::{Claim, Claimed, Opener, Volumes};
use cluster::ClusterError;
use cluster::device::Device;
use cluster::membership::{NodeStates, TakeBack};
use control::By;
use namespace::{StoreError, View};
use runtime::blocking;
use types::problem::Remedy;
use types::{Action, BlockId, DiskClass, ErrorKind, Operation, Principal, Registration, VolumeId, WritePriority};
use wire::{ErrorCode, Failure, v1};

use super::background;
use crate::daemon::{Daemon, Member, NewVolume};
use crate::{NodeError, Result, unused_disks};

/// Opens the volumes of a member. If some have traded directories, records that in its identity.
///
/// # Errors
/// A directory is in use or holds a foreign volume, or the identity file cannot be written.
pub async fn open(daemon: &Arc<Daemon>, identity: &mut Identity) -> Result<Volumes> {
    let (dirs, expected) = identity.locate_volumes(&daemon.config.volumes);
    let volumes = daemon.volume_opener().open(&dirs, &expected).await?;
    if volumes.ids() != expected {
        identity.relocate_volumes(&volumes.ids());
        let relocated = identity.clone();
        daemon.blocking(move |daemon| daemon.identity_file().write(&relocated)).await?;
    }
    Ok(volumes)
}

/// Makes a directory a volume of this node. It must be empty, or be a volume of this cluster that no running node has. To get a
/// class or to replace another, it may also be a working volume of this node.
///
/// # Errors
/// The directory is unsuitable, or there is no leader.
pub async fn add(daemon: &Arc<Daemon>, new: NewVolume) -> Result<v1::AddVolumeResponse> {
    let member = daemon.member().map_err(ClusterError::from)?;
    // The directory may be that of a volume that has just been retired.
    close_retired(daemon, member, Some(&new.dir)).await?;
    let occupant = member.volumes.dirs().into_iter().find(|(_, dir)| *dir == new.dir).map(|(id, _)| id);
    let resumed = Box::pin(resume_take_back(member, occupant)).await?;
    let may_exist = new.class.is_some() || new.needed_bytes.is_some();
    let existing = resumed.or(occupant.filter(|id| may_exist && member.volumes.is_writable(*id)));
    if existing.is_none() {
        check_directory(daemon, member, &new).await?;
    }
    check_room(daemon, member, &new, existing).await?;
    if let Some(failed) = occupant.filter(|_| existing.is_none()) {
        forget(daemon, member, failed, new.dir.clone()).await?;
    }
    let id = match existing {
        Some(id) => record_class(member, id, &new).await.map(|()| id)?,
        None => Box::pin(create(daemon, member, new)).await?,
    };
    // Wait until it is applied locally, so that this node lists it.
    member.state.latest().await?;
    Ok(v1::AddVolumeResponse { volume: id.to_string(), existed: existing.is_some() && resumed.is_none() })
}

async fn create(daemon: &Arc<Daemon>, member: &Arc<Member>, new: NewVolume) -> Result<VolumeId> {
    let dir = new.dir.clone();
    let claim = Claim { cluster: Some(member.identity.cluster), reuses_others: false };
    let Claimed { volumes, has_blocks, unlabelled } =
        daemon.volume_opener().claim(std::slice::from_ref(&dir), claim).await?;
    let id = volumes.ids().first().copied().expect("one volume is opened for each directory");
    let take_back =
        TakeBack { state: &member.state, survey: &member.survey, volumes: vec![id], unlabelled, has_blocks };
    let node = member.node();
    // An import may have gone on without one of the node's own disks.
    let is_own = member.state.read(move |view| view.node(node)).await.is_ok_and(|node| node.volumes.contains(&id))
        && !member.volumes.ids().contains(&id);
    // Admitted before the volume is attached, so that garbage collection keeps its stray replicas from the start.
    if !is_own && let Err(error) = Box::pin(take_back.admit_to_member(node)).await {
        volumes.close().await;
        return Err(error.into());
    }
    member.volumes.attach(volumes);
    let volume = AddedVolume { id, dir };
    daemon.blocking(move |daemon| update_identity(daemon, |identity| identity.added.push(volume))).await?;
    background::spawn_volume(member, id);
    record_class(member, id, &new).await?;
    if !is_own {
        let register = Registration::AddVolume { node, volume: id };
        member.state.propose_for(new.principal, Operation::Register(register)).await?;
        Box::pin(take_back.complete(node)).await?;
    }
    tracing::info!(volume = %id, "added volume");
    Ok(id)
}

/// Records the requested class of a volume, or the detected one if it has none.
async fn record_class(member: &Member, id: VolumeId, new: &NewVolume) -> Result<(), ClusterError> {
    let dir = new.dir.clone();
    let detected = blocking(move || Device::under(&dir)).await.class;
    let audited = |class: DiskClass| By::user(new.principal.clone(), Action::AddVolume, format!("{id}: class {class}"));
    <dyn control::State>::transact(&member.state, new.class.map_or(By::NODE, audited), NodeStates::read, |states| {
        let mut state = states.of(member.node()).clone();
        let disk = state.disks.entry(id).or_default();
        disk.class = new.class.or(disk.class).or(detected);
        Ok((states.update(member.node(), &state), ()))
    })
    .await
}

/// Completes an interrupted addition, after which a volume is still registered with its former node too.
async fn resume_take_back(member: &Member, id: Option<VolumeId>) -> Result<Option<VolumeId>, ClusterError> {
    let Some(id) = id else { return Ok(None) };
    let nodes = member.state.read(|view| view.nodes()).await?;
    if !nodes.iter().any(|node| node.id != member.node() && node.volumes.contains(&id)) {
        return Ok(None);
    }
    let Member { state, survey, .. } = member;
    let take_back = TakeBack { state, survey, volumes: vec![id], unlabelled: Vec::new(), has_blocks: true };
    take_back.complete(member.node()).await?;
    Ok(Some(id))
}

fn unusable(dir: &Path, reason: &str) -> ClusterError {
    let message = format!("cannot use {} as a disk: {reason}", dir.display());
    Failure::new(ErrorKind::InvalidRequest, ErrorCode::UnusableDirectory, message).into()
}

/// Checks that a replacement is large enough, before anything is written to it.
async fn check_room(daemon: &Daemon, member: &Member, new: &NewVolume, existing: Option<VolumeId>) -> Result<()> {
    let Some(needed) = new.needed_bytes else { return Ok(()) };
    let Opener { reserve_bytes, capacity_bytes, context, .. } = daemon.volume_opener();
    let dir = new.dir.clone();
    let space = blocking(move || context.files.free_space(&dir)).await;
    let space = space.map_err(|error| unusable(&new.dir, &error.to_string()))?;
    let capacity = capacity_bytes.unwrap_or(u64::MAX).min(space.total);
    let available = match existing {
        Some(id) => member.volumes.usage(id).await?.available_bytes(),
        None => space.free.saturating_sub(reserve_bytes).min(capacity),
    };
    let room = available.saturating_sub(WritePriority::Background.reserve_bytes(capacity));
    if room >= needed {
        return Ok(());
    }
    let [room, needed] = [room, needed].map(types::rounded_bytes);
    let advice = "use a larger one, or add several disks and then remove the old one";
    Err(unusable(&new.dir, &format!("it is too small, with room for {room} of the {needed} needed; {advice}")).into())
}

async fn check_directory(daemon: &Daemon, member: &Member, new: &NewVolume) -> Result<(), ClusterError> {
    let dir = new.dir.clone();
    let refuse = |reason: &str| unusable(&dir, reason);
    if !dir.is_absolute() {
        return Err(refuse("the path is not absolute"));
    }
    let is_local = matches!(new.principal, Principal::User(_));
    let (path, in_use) = (dir.clone(), daemon.dirs_in_use());
    let is_offered = blocking(move || unused_disks::is_offered(&path, &in_use)).await;
    if !is_local && !is_offered {
        return Err(refuse(
            "over the network, it must be an empty mount point of a local disk, outside the system's directories; mount \
             the disk below /srv, or run this command on its node",
        ));
    }
    let mut dirs: Vec<_> = member.volumes.dirs().into_iter().map(|(_, dir)| dir).collect();
    let is_occupied = dirs.contains(&dir);
    if is_occupied && new.needed_bytes.is_none() {
        let failure = Failure::from(refuse("it is already a disk of this node"));
        return Err(failure.remedy(Remedy::replace_a_disk()).into());
    }
    dirs.extend((!is_occupied).then(|| dir.clone()));
    daemon.config.check_volumes(dirs).map_err(|reason| refuse(&reason))?;
    let files = daemon.platform.files.clone();
    let path = dir.clone();
    let entries = blocking(move || files.list(&path)).await.map_err(|error| refuse(&error.to_string()))?;
    let is_volume = ["volume", "segments"].into_iter().all(|name| entries.iter().any(|entry| entry.name == name));
    let may_return = is_volume && is_local && !is_occupied;
    if !may_return && entries.iter().any(|entry| entry.name != "lost+found") {
        return Err(refuse("it is not empty"));
    }
    if is_offered && !is_volume {
        let path = dir.clone();
        blocking(move || unused_disks::take_over(&path)).await.map_err(|advice| refuse(&advice))?;
    }
    let path = dir.clone();
    let access = blocking(move || rustix::fs::access(&path, rustix::fs::Access::WRITE_OK)).await;
    access.map_err(|error| refuse(&format!("the user who runs holdfastd cannot write to it: {error}")))
}

/// Closes the volumes that are not registered, once no client needs them. The one in the directory `wanted` is closed at once.
///
/// # Errors
/// There is no leader, or the identity file cannot be written.
pub async fn close_retired(daemon: &Arc<Daemon>, member: &Member, wanted: Option<&Path>) -> Result<()> {
    let node = member.node();
    let registered = member.state.read(move |view| view.node(node)).await?.volumes;
    for (volume, dir) in member.volumes.dirs().into_iter().filter(|(volume, _)| !registered.contains(volume)) {
        if wanted == Some(&dir) || !Box::pin(has_unpublished_blocks(member, volume)).await? {
            forget(daemon, member, volume, dir).await?;
        }
    }
    Ok(())
}

/// Returns whether a working volume has a block that its client may still publish. Moves copy only published blocks, so the client
/// will read this one back, and store it again.
async fn has_unpublished_blocks(member: &Member, volume: VolumeId) -> Result<bool> {
    const PAGE: usize = 1000;
    for session in member.state.read(|view| view.find_sessions(|_| true)).await? {
        let [first, last] = [session.block_mark, u64::MAX].map(|sequence| BlockId { session: session.id, sequence });
        let mut after = None;
        loop {
            let Ok(page) = member.volumes.select(volume, Selection::Range(first..=last), after, PAGE).await else {
                return Ok(false);
            };
            after = page.get(PAGE - 1).copied();
            if !page.is_empty() && member.state.read_local(move |view| any_unpublished(&view, &page)).await? {
                return Ok(true);
            }
            if after.is_none() {
                break;
            }
        }
    }
    Ok(false)
}

fn any_unpublished(view: &View, blocks: &[BlockId]) -> Result<bool, StoreError> {
    for &block in blocks {
        if view.may_be_published(block)? && !view.is_id_in_use(block)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Removes a volume from the identity file, stops its tasks and closes it.
async fn forget(daemon: &Arc<Daemon>, member: &Member, volume: VolumeId, dir: PathBuf) -> Result<()> {
    tracing::info!(%volume, dir = %dir.display(), "closing retired volume");
    daemon.blocking(move |daemon| update_identity(daemon, |identity| identity.retire(volume, &dir))).await?;
    member.volume_tasks.lock().remove(&volume).into_iter().for_each(|tasks| tasks.shutdown().cancel());
    if let Err(error) = background::copy_keeper(member, volume).discard().await {
        tracing::info!(%volume, %error, "a retired volume may still have a copy of the metadata");
    }
    member.volumes.detach(volume).await;
    Ok(())
}

/// Changes the identity file. Blocks the calling thread.
fn update_identity(daemon: &Daemon, change: impl FnOnce(&mut Identity)) -> Result<()> {
    let file = daemon.identity_file();
    let mut identity = file.read()?.ok_or_else(|| NodeError::MissingIdentity { path: daemon.dir.raft.clone() })?;
    change(&mut identity);
    Ok(file.write(&identity)?)
}
