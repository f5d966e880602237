//! The commands with which the admin API changes this node's identity.

use std::path::PathBuf;

use tokio::sync::oneshot;
use types::{DiskClass, Labels, Principal};
use wire::{ErrorCode, Failure, v1};

use crate::{Result, unused_disks};

/// The capacity of the command queue.
pub const COMMAND_QUEUE: usize = 4;

type Reply<T> = oneshot::Sender<Result<T>>;

/// A request to the lifecycle task.
pub enum Command {
    /// Creates a cluster that expects `bootstrap_expect` nodes, and a certificate for the administrator `admin`.
    Bootstrap {
        principal: Principal,
        bootstrap_expect: u32,
        admin: String,
        labels: Labels,
        reply: Reply<v1::InitializeResponse>,
    },
    /// Joins the cluster that issued `token`.
    Join { token: String, labels: Labels, reply: Reply<v1::JoinClusterResponse> },
    /// Continues a former installation from its disks.
    Import { request: console::ImportRequest, reply: Reply<console::ImportOutcome> },
    /// Makes a directory a volume of this node.
    AddVolume { volume: NewVolume, reply: Reply<v1::AddVolumeResponse> },
}

/// A directory that should become a volume.
pub struct NewVolume {
    /// Who asks. Only a user of the admin socket may name a directory that the node does not offer.
    pub principal: Principal,
    pub dir: PathBuf,
    /// Overrides the detected class.
    pub class: Option<DiskClass>,
    /// If it replaces another volume, the room that it needs for that.
    pub needed_bytes: Option<u64>,
}

impl super::Daemon {
    /// Returns the data directory and those of the volumes. A new drive may take the place of a volume that has failed.
    pub fn dirs_in_use(&self) -> Vec<PathBuf> {
        let data_dir = [self.config.data_dir.clone()];
        let Ok(member) = self.member() else { return [&self.config.volumes[..], &data_dir].concat() };
        let working = member.volumes.dirs().into_iter().filter(|(id, _)| member.volumes.is_writable(*id));
        working.map(|(_, dir)| dir).chain(data_dir).collect()
    }

    /// Lists the disks that this node offers.
    pub async fn unused_disks(&self) -> v1::ListUnusedDisksResponse {
        let in_use = self.dirs_in_use();
        v1::ListUnusedDisksResponse { disks: runtime::blocking(move || unused_disks::list(&in_use)).await }
    }

    /// Submits [`Command::AddVolume`].
    pub async fn add_volume(&self, volume: NewVolume) -> Result<v1::AddVolumeResponse, Failure> {
        self.submit(|reply| Command::AddVolume { volume, reply }).await
    }

    /// Submits a command and waits for its result.
    pub async fn submit<T>(&self, request: impl FnOnce(Reply<T>) -> Command) -> Result<T, Failure> {
        let stopping = || Failure::new(types::ErrorKind::Unavailable, ErrorCode::Stopping, "node is shutting down");
        let (reply, result) = oneshot::channel();
        self.commands.send(request(reply)).await.map_err(|_| stopping())?;
        Ok(result.await.map_err(|_| stopping())??)
    }
}
