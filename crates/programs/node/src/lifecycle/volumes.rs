//! Opens a member's volumes, adds volumes to a running node, and closes those that the cluster has unregistered.
//!
//! A new volume is initialized, written to the identity file, and only then registered. A volume that is in the identity
//! file but not registered holds no replicas: it has been retired, or its addition was interrupted. Either way it is
//! closed and forgotten.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use auth::{AddedVolume, Identity};
use blockstore::volumes::{Claim, Claimed, Volumes};
use cluster::ClusterError;
use cluster::membership::TakeBack;
use runtime::blocking;
use types::{ErrorKind, Operation, Principal, Registration, VolumeId};
use wire::{ErrorCode, Failure};

use super::background;
use crate::NodeError;
use crate::daemon::{Daemon, Member};

/// Opens the volumes of a member. If some have traded directories, records that in its identity.
///
/// # Errors
/// A directory is in use or holds a foreign volume, or the identity file cannot be written.
pub async fn open(daemon: &Arc<Daemon>, identity: &mut Identity) -> Result<Volumes, NodeError> {
    let (dirs, expected) = identity.locate_volumes(&daemon.config.volumes);
    let volumes = daemon.volume_opener().open(&dirs, &expected).await?;
    if volumes.ids() != expected {
        identity.relocate_volumes(&volumes.ids());
        let relocated = identity.clone();
        daemon.blocking(move |daemon| daemon.identity_file().write(&relocated)).await?;
    }
    Ok(volumes)
}

/// Makes a directory a volume of this node. It must be empty, or be a volume of this cluster that no running node has.
///
/// # Errors
/// The directory is unsuitable, or there is no leader.
pub async fn add(daemon: &Arc<Daemon>, principal: Principal, dir: PathBuf) -> Result<VolumeId, NodeError> {
    let member = daemon.member().map_err(ClusterError::from)?;
    // The directory may be that of a volume that has just been retired.
    close_retired(daemon, member).await?;
    if let Some(id) = Box::pin(resume_take_back(member, &dir)).await? {
        return Ok(id);
    }
    check_directory(daemon, member, dir.clone()).await?;
    let claim = Claim { cluster: Some(member.identity.cluster), reuses_others: false };
    let Claimed { volumes, has_blocks, unlabelled } =
        daemon.volume_opener().claim(std::slice::from_ref(&dir), claim).await?;
    let id = volumes.ids().first().copied().expect("one volume is opened for each directory");
    let take_back =
        TakeBack { state: &member.state, survey: &member.survey, volumes: vec![id], unlabelled, has_blocks };
    // Admitted before the volume is attached, so that garbage collection keeps its stray replicas from the start.
    if let Err(error) = Box::pin(take_back.admit_to_member(member.node())).await {
        volumes.close().await;
        return Err(error.into());
    }
    member.volumes.attach(volumes);
    let volume = AddedVolume { id, dir };
    daemon.blocking(move |daemon| update_identity(daemon, |identity| identity.added.push(volume))).await?;
    background::spawn_volume(member, id);
    let register = Registration::AddVolume { node: member.node(), volume: id };
    member.state.propose_for(principal, Operation::Register(register)).await?;
    Box::pin(take_back.complete(member.node())).await?;
    // Wait until it is applied locally, so that this node lists it.
    member.state.latest().await?;
    tracing::info!(volume = %id, "added volume");
    Ok(id)
}

/// Completes an interrupted addition, after which the volume in `dir` is still registered with its former node too.
async fn resume_take_back(member: &Member, dir: &Path) -> Result<Option<VolumeId>, ClusterError> {
    let Some((id, _)) = member.volumes.dirs().into_iter().find(|(_, other)| other == dir) else { return Ok(None) };
    let nodes = member.state.read(|view| view.nodes()).await?;
    if !nodes.iter().any(|node| node.id != member.node() && node.volumes.contains(&id)) {
        return Ok(None);
    }
    let Member { state, survey, .. } = member;
    let take_back = TakeBack { state, survey, volumes: vec![id], unlabelled: Vec::new(), has_blocks: true };
    take_back.complete(member.node()).await?;
    Ok(Some(id))
}

async fn check_directory(daemon: &Daemon, member: &Member, dir: PathBuf) -> Result<(), ClusterError> {
    let refuse = |reason: &str| {
        let message = format!("cannot use {} as a disk: {reason}", dir.display());
        ClusterError::from(Failure::new(ErrorKind::InvalidRequest, ErrorCode::UnusableDirectory, message))
    };
    if !dir.is_absolute() {
        return Err(refuse("the path is not absolute"));
    }
    let mut dirs: Vec<_> = member.volumes.dirs().into_iter().map(|(_, dir)| dir).collect();
    if dirs.contains(&dir) {
        return Err(refuse("it is already a disk of this node; retire it first if it has been replaced"));
    }
    dirs.push(dir.clone());
    daemon.config.check_volumes(dirs).map_err(|reason| refuse(&reason))?;
    let files = daemon.platform.files.clone();
    let path = dir.clone();
    let entries = blocking(move || files.list(&path)).await.map_err(|error| refuse(&error.to_string()))?;
    let is_volume = ["volume", "segments"].into_iter().all(|name| entries.iter().any(|entry| entry.name == name));
    if is_volume || entries.iter().all(|entry| entry.name == "lost+found") {
        Ok(())
    } else {
        Err(refuse("it is not empty"))
    }
}

/// Closes the volumes that are not registered.
///
/// # Errors
/// There is no leader, or the identity file cannot be written.
pub async fn close_retired(daemon: &Arc<Daemon>, member: &Member) -> Result<(), NodeError> {
    let node = member.node();
    let registered = member.state.read(move |view| view.node(node)).await?.volumes;
    for (volume, dir) in member.volumes.dirs() {
        if registered.contains(&volume) {
            continue;
        }
        tracing::info!(%volume, dir = %dir.display(), "closing retired volume");
        daemon.blocking(move |daemon| update_identity(daemon, |identity| identity.retire(volume, &dir))).await?;
        let tasks = member.volume_tasks.lock().remove(&volume);
        if let Some(tasks) = tasks {
            tasks.shutdown().cancel();
        }
        member.volumes.detach(volume).await;
    }
    Ok(())
}

/// Changes the identity file. Blocks the calling thread.
fn update_identity(daemon: &Daemon, change: impl FnOnce(&mut Identity)) -> Result<(), NodeError> {
    let file = daemon.identity_file();
    let mut identity = file.read()?.ok_or_else(|| NodeError::MissingIdentity { path: daemon.dir.raft() })?;
    change(&mut identity);
    Ok(file.write(&identity)?)
}
