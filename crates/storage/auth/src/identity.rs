//! The identity file, which binds a data directory to a cluster, a node ID and a set of volumes (a node
//! without its identity must join as a new node, and never votes with an old log; see
//! docs/protocols/storage-cluster.md#node-identity).
//!
//! The file is written twice: as [`MembershipState::Joining`] before any other membership state, and as
//! [`MembershipState::Member`] after all of it. Nothing is acknowledged before the second write, so a directory found
//! in the joining state can be cleared and the join retried. A directory with a Raft log but no identity file is
//! rejected and needs an operator.

use std::path::{Path, PathBuf};

use runtime::{FileError, Files};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use types::{ClusterId, ErrorKind, NodeId, VolumeId};

pub(crate) const FORMAT: u32 = 2;
/// The format of a data directory whose metadata has yet to be converted (docs/protocols/base.md#conversion).
const UNCONVERTED_FORMAT: u32 = 1;
/// File name within the data directory.
pub const IDENTITY_FILE: &str = "identity.toml";

/// A node's identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(deny_unknown_fields)]
#[display("node {node} of cluster {cluster}")]
pub struct Identity {
    format: u32,
    /// Whether the join has completed.
    pub state: MembershipState,
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The node ID, or zero until the join has assigned one.
    pub node: NodeId,
    /// The number of nodes that the cluster is bootstrapped with.
    #[serde(rename = "first_nodes")]
    pub bootstrap_expect: u16,
    /// The volumes that the node joined with and still has, in configuration order.
    pub volumes: Vec<VolumeId>,
    /// The directories of retired volumes, which are ignored in the configuration.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retired: Vec<PathBuf>,
    /// The volumes added since the node joined. The configuration need not list them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub added: Vec<AddedVolume>,
}

/// A volume that was added to a running node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddedVolume {
    /// Its ID.
    pub id: VolumeId,
    /// Its absolute path.
    pub dir: PathBuf,
}

/// Whether a node has finished joining.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MembershipState {
    /// The join is in progress. Other membership files may be incomplete.
    Joining,
    /// The node is a member.
    Member,
    /// The node has been removed from the cluster, and never takes part again.
    Removed,
}

/// An error reading or writing the identity file.
#[derive(Debug, Error)]
pub enum IdentityError {
    /// A file operation failed.
    #[error("cannot access the identity file")]
    File(#[from] FileError),
    /// The file cannot be parsed.
    #[error("identity file {path:?} is malformed: {reason}")]
    Malformed {
        /// The file.
        path: PathBuf,
        /// The parse error.
        reason: String,
    },
}

impl IdentityError {
    /// Returns the error's category.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::File(_) => ErrorKind::Internal,
            Self::Malformed { .. } => ErrorKind::Corrupt,
        }
    }
}

impl Identity {
    /// Creates an identity in the joining state.
    pub const fn joining(cluster: ClusterId, node: NodeId, bootstrap_expect: u16, volumes: Vec<VolumeId>) -> Self {
        let state = MembershipState::Joining;
        Self { format: FORMAT, state, cluster, node, bootstrap_expect, volumes, retired: Vec::new(), added: Vec::new() }
    }

    /// Returns the directories of all volumes and the IDs expected in them, given the `configured` directories. The two
    /// differ in length if the configuration is wrong.
    pub fn locate_volumes(&self, configured: &[PathBuf]) -> (Vec<PathBuf>, Vec<VolumeId>) {
        let added = || self.added.iter().map(|volume| &volume.dir);
        let is_original = |dir: &&PathBuf| !self.retired.iter().chain(added()).any(|other| is_same_path(dir, other));
        let dirs = configured.iter().filter(is_original).chain(added()).cloned().collect();
        (dirs, self.volumes.iter().copied().chain(self.added.iter().map(|volume| volume.id)).collect())
    }

    /// Records the volumes that were found in the directories of [`Self::locate_volumes`], in the same order.
    pub fn relocate_volumes(&mut self, found: &[VolumeId]) {
        let recorded = self.volumes.iter_mut().chain(self.added.iter_mut().map(|volume| &mut volume.id));
        recorded.zip(found).for_each(|(recorded, found)| *recorded = *found);
    }

    /// Forgets a volume.
    pub fn retire(&mut self, volume: VolumeId, dir: &Path) {
        self.volumes.retain(|other| *other != volume);
        self.added.retain(|other| other.id != volume);
        if !self.retired.iter().any(|other| is_same_path(dir, other)) {
            self.retired.push(absolute(dir));
        }
    }

    /// Returns whether release 0.4.0 or an earlier one has written the node's metadata last.
    pub const fn needs_conversion(&self) -> bool {
        self.format == UNCONVERTED_FORMAT
    }

    /// Marks the conversion as complete. Earlier releases refuse a data directory with this identity.
    #[must_use]
    pub fn into_converted(self) -> Self {
        Self { format: FORMAT, ..self }
    }

    /// Marks the join as complete.
    #[must_use]
    pub fn into_member(self) -> Self {
        Self { state: MembershipState::Member, ..self }
    }
}

/// Configured paths are relative if the path of the configuration file is.
fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

fn is_same_path(one: &Path, other: &Path) -> bool {
    absolute(one) == absolute(other)
}

/// A node's identity file, in the data directory `dir`.
#[derive(Clone, Debug, derive_more::Constructor)]
pub struct IdentityFile {
    files: Files,
    dir: PathBuf,
}

impl IdentityFile {
    /// Reads the identity, or returns `None` if the file does not exist.
    pub fn read(&self) -> Result<Option<Identity>, IdentityError> {
        let path = self.dir.join(IDENTITY_FILE);
        if !self.files.exists(&path)? {
            return Ok(None);
        }
        let malformed = |reason: String| IdentityError::Malformed { path: path.clone(), reason };
        let text = String::from_utf8(self.files.read_durable(&path)?).map_err(|error| malformed(error.to_string()))?;
        let identity: Identity = toml::from_str(&text).map_err(|error| malformed(error.to_string()))?;
        if identity.format != FORMAT && !identity.needs_conversion() {
            let format = identity.format;
            return Err(malformed(format!(
                "unsupported format {format}; if a newer release wrote it, upgrade Holdfast"
            )));
        }
        Ok(Some(identity))
    }

    /// Writes the identity atomically and durably.
    pub fn write(&self, identity: &Identity) -> Result<(), IdentityError> {
        let path = self.dir.join(IDENTITY_FILE);
        let text = toml::to_string(identity)
            .map_err(|error| IdentityError::Malformed { path: path.clone(), reason: error.to_string() })?;
        Ok(crate::mirror::write(&self.files, &path, text.as_bytes())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity() -> Identity {
        let uuid = uuid::Uuid::from_u128;
        Identity::joining(ClusterId(uuid(1)), NodeId(2), 3, vec![VolumeId(uuid(10)), VolumeId(uuid(11))])
    }

    #[test]
    fn identity_round_trips() {
        let dir = tempfile::tempdir().unwrap();
        let file = IdentityFile::new(Files::real(), dir.path().to_owned());
        assert_eq!(file.read().unwrap(), None);
        file.write(&identity().into_member()).unwrap();
        assert_eq!(file.read().unwrap(), Some(identity().into_member()));
    }

    #[test]
    fn configuration_may_or_may_not_list_added_and_retired_volumes() {
        let mut identity = identity();
        let id = |number| VolumeId(uuid::Uuid::from_u128(number));
        identity.retire(id(10), Path::new("/a"));
        identity.added.push(AddedVolume { id: id(12), dir: "/c".into() });
        for configured in [&["/a", "/b"][..], &["/b"], &["/c", "/b"], &["/a", "/b", "/c"]] {
            let configured: Vec<_> = configured.iter().map(PathBuf::from).collect();
            assert_eq!(identity.locate_volumes(&configured), (vec!["/b".into(), "/c".into()], vec![id(11), id(12)]));
        }
    }

    #[test]
    fn rejects_unknown_keys_and_formats() {
        let dir = tempfile::tempdir().unwrap();
        let file = IdentityFile::new(Files::real(), dir.path().to_owned());
        let text = toml::to_string(&identity()).unwrap();
        for text in [text.replace("format = 2", "format = 9"), format!("surprise = 1\n{text}"), "format".to_owned()] {
            Files::real().write_atomic(&dir.path().join(IDENTITY_FILE), text.as_bytes(), 0o600).unwrap();
            assert!(matches!(file.read(), Err(IdentityError::Malformed { .. })), "{text}");
        }
    }

    /// After a power loss, the file must hold the last completed write or the one in flight.
    #[test]
    fn identity_survives_power_loss() {
        use testkit::power::{Moment, Recorder, dir};

        let seed = testkit::seed();
        let dir = dir();
        let recorder = Recorder::new(dir.path());
        let data = |root: &Path| root.join("data");
        recorder.files().create_dirs(&data(dir.path())).unwrap();
        let file = IdentityFile::new(recorder.files(), data(dir.path()));
        let again = Identity { node: NodeId(7), volumes: Vec::new(), ..identity() };
        let states = [identity(), identity().into_member(), again.clone(), again.into_member()];
        let written: Vec<_> = states.iter().map(|state| file.write(state).map(|()| recorder.now()).unwrap()).collect();
        recorder.check_mirror().unwrap();

        for moment in recorder.moments_from(Moment::FIRST) {
            let completed = written.iter().filter(|at| **at <= moment).count();
            let possible = [completed.checked_sub(1).map(|last| &states[last]), states.get(completed)];
            for loss in 0..20 {
                let root = testkit::power::dir();
                let seed = seed.child(&format!("{moment:?}, loss {loss}"));
                let left = recorder.disk(moment).after_power_loss(&seed);
                let left = Recorder::materialize(root.path(), left).unwrap();
                let found = IdentityFile::new(left.files(), data(root.path())).read().unwrap();
                let is_none = found.is_none() && completed == 0;
                assert!(
                    is_none || possible.into_iter().flatten().any(|state| found.as_ref() == Some(state)),
                    "{found:?}"
                );

                // After a process kill, an identity that the next process reads must also be durable.
                let root = testkit::power::dir();
                let left = testkit::power::dir();
                let killed = Recorder::materialize(root.path(), recorder.disk(moment)).unwrap();
                let observed = IdentityFile::new(killed.files(), data(root.path())).read().unwrap();
                let disk = killed.disk(killed.now()).after_power_loss(&seed);
                let files = Recorder::materialize(left.path(), disk).unwrap().files();
                assert_eq!(IdentityFile::new(files, data(left.path())).read().unwrap(), observed);
            }
        }
    }
}
