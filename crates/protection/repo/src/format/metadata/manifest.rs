//! Manifests: the retained backups and live runs as of one commit.
//!
//! A reader needs only the newest manifest, however old the repository is. So that a long list of backups is not
//! uploaded again by every commit, a manifest may extend an earlier, complete one: its *checkpoint*.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use runtime::Seed;
use serde::{Deserialize, Serialize};
use types::{ClusterId, Epoch, Lin, SetDefinition, SetId, SnapshotId, Timestamp, encoding};
use uuid::Uuid;

use crate::error::verify_hash;
use crate::format::metadata::sealed::Kind;
use crate::mirror::{self};
use crate::names::{Name, ObjectNumber, Writer};
use crate::repository::Shared;
use crate::{RepoError, Result, RunReference, SoftDelete};

/// Manifest format version.
pub const MANIFEST_VERSION: u8 = 3;

const KIND: Kind = Kind { magic: b"HFmanif", version: MANIFEST_VERSION, purpose: "holdfast repository manifest v1" };

/// The contents of a repository as of one commit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The backups, oldest first, including the deleted ones that are not purged yet.
    pub backups: Vec<BackupInfo>,
    /// The live runs.
    pub runs: Vec<RunReference>,
    /// Voided backups, whose rows readers must ignore (docs/protocols/protection-repository.md#repository-owner).
    pub voids: Vec<Epoch>,
    /// The number of the last prune commit. Rows are moved or removed only by such commits, and older commits may have
    /// been deleted.
    pub pruned: Option<u64>,
    /// The number of the last commit that added a backup. If that backup is gone, its rows may still be in the runs.
    pub last_backup: Option<u64>,
    /// The largest number given to a repacked object, so that none is used twice.
    pub last_repacked: ObjectNumber,
    /// By policy name, the oldest backup whose journals have not expired
    /// (docs/protocols/protection-backups.md#continuous-backup).
    pub journals_from: BTreeMap<String, Epoch>,
    /// What is deleted but still kept.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub soft_delete: SoftDelete,
    /// The last generation that began with the promotion of a standby. The owners of earlier ones must stop accepting changes.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub promotion: Option<types::Generation>,
}

/// Summary of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupInfo {
    /// Backup number.
    pub epoch: Epoch,
    /// Backup set.
    pub set: SetId,
    /// Name of the policy that created it.
    pub policy: String,
    /// BLAKE3 of the set's definition (docs/protocols/protection-backups.md#set-membership).
    pub definition_hash: [u8; 32],
    /// The name of the commit that added it, which prune may since have deleted.
    pub commit: String,
    /// The number of that commit.
    pub number: u64,
    /// The roots of the set.
    pub roots: Vec<RootRecord>,
    /// Files whose extents are incomplete because the source could not be read. If there are any, the backup is
    /// partial.
    pub unreadable: BTreeSet<Lin>,
    /// Cluster time at which the source snapshot was taken.
    pub snapshot_time: Timestamp,
    /// The base of an incremental backup; `None` for a full backup. The base need not be retained.
    pub base: Option<Epoch>,
    /// Amounts added by this backup.
    pub totals: CommitTotals,
    /// The saved cluster configuration.
    pub state: Option<StateReference>,
    /// Whether an administrator has exempted it from expiry and deletion.
    pub held: bool,
    /// What it is a copy of.
    pub origin: Option<Origin>,
    /// How it came about.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub circumstances: types::Circumstances,
}

/// The mark of a backup: the snapshot of which it is a copy (docs/protocols/protection-backups.md#independent-copies).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The UUID of the original, which all its copies share.
    pub uuid: Uuid,
    /// The cluster that held the original.
    pub cluster: ClusterId,
    /// The snapshot there.
    pub snapshot: SnapshotId,
}

impl Origin {
    /// Identifies a snapshot of a cluster.
    pub fn new(cluster: ClusterId, snapshot: SnapshotId) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("holdfast snapshot uuid v1");
        let mut bytes = [0; 16];
        hasher.update(cluster.0.as_bytes()).update(&snapshot.0.to_be_bytes()).finalize_xof().fill(&mut bytes);
        Self { uuid: uuid::Builder::from_custom_bytes(bytes).into_uuid(), cluster, snapshot }
    }
}

impl BackupInfo {
    /// Returns whether this describes a [checkpoint](crate::Checkpoint) rather than a backup that was committed.
    pub fn is_unfinished(&self) -> bool {
        self.commit.starts_with(crate::names::CHECKPOINTS_PREFIX)
    }

    /// Returns whether both are copies of one snapshot.
    pub fn has_same_origin(&self, other: &Self) -> bool {
        self.origin.is_some() && self.origin == other.origin
    }
}

/// A root of a backup set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootRecord {
    /// The directory or file.
    pub lin: Lin,
    /// Absolute path in the source snapshot.
    pub path: Bytes,
}

/// Amounts that a backup added to the repository.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitTotals {
    /// Number of upload objects.
    pub objects: u64,
    /// Total size of the upload objects, in bytes.
    pub bytes_uploaded: u64,
    /// Uncompressed size of their blocks, in bytes.
    pub bytes_plain: u64,
    /// Rows by table, in the order of [`crate::Table::ALL`].
    pub rows: [u64; 5],
}

/// Reference to a saved cluster configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateReference {
    /// The object's writer.
    pub writer: Writer,
    /// Object size in bytes.
    pub size: u64,
    /// BLAKE3 of the sealed object.
    pub hash: [u8; 32],
}

/// Reference to a manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestReference {
    /// The object's writer.
    pub writer: Writer,
    /// BLAKE3 of the sealed object.
    pub hash: [u8; 32],
}

/// The contents of a manifest object.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoredManifest {
    /// The manifest whose backups precede those listed here. It has no checkpoint itself.
    pub(crate) checkpoint: Option<ManifestReference>,
    pub(crate) manifest: Manifest,
}

/// Returns the value of [`BackupInfo::definition_hash`].
pub fn definition_hash(definition: &SetDefinition) -> [u8; 32] {
    let encoded = encoding::encode(definition);
    blake3::derive_key("holdfast backup set definition v2", &encoded)
}

impl Manifest {
    /// Returns the backups whose journals are retained.
    pub fn anchors(&self) -> BTreeSet<Epoch> {
        let is_anchor = |backup: &&BackupInfo| {
            self.journals_from.get(&backup.policy).is_none_or(|from| backup.epoch >= *from)
                || self.soft_delete.journals.contains_key(&backup.epoch)
        };
        self.backups.iter().filter(is_anchor).map(|backup| backup.epoch).collect()
    }

    /// Returns the epoch from which on interim configurations may be newer than every backup, even if the backups after which
    /// they are named have been purged. Without them, a withdrawal of access would be undone.
    pub fn oldest_needed_interim(&self) -> Option<Epoch> {
        let newest = self.retained().map(|backup| backup.epoch).max();
        newest.or_else(|| self.backups.iter().map(|backup| backup.epoch).min())
    }
}

impl ManifestReference {
    /// Returns the manifest's name.
    pub const fn name(&self) -> Name {
        Name::Manifest(self.writer)
    }
}

impl StoredManifest {
    /// Reads whichever copy is intact. Also returns its sealed bytes.
    pub(crate) async fn read(shared: &Shared, reference: ManifestReference) -> Result<(Self, Bytes)> {
        let read = |copy: String| async move {
            let bytes = mirror::get(&shared.site, &copy).await?;
            Ok((Self::open(shared, reference, &bytes)?, bytes))
        };
        mirror::read_either(&shared.site, &reference.name().to_string(), &shared.damage, read).await
    }

    /// Verifies and decrypts the sealed bytes.
    pub(crate) fn open(shared: &Shared, reference: ManifestReference, bytes: &[u8]) -> Result<Self> {
        let name = &reference.name().to_string();
        verify_hash(name, bytes, reference.hash)?;
        Self::decode(name, &KIND.open(name, shared.id, &shared.keys, bytes)?)
    }

    pub(crate) fn decode(name: &str, plain: &[u8]) -> Result<Self> {
        encoding::decode(plain).map_err(|error| RepoError::undecodable(name, &error, "malformed manifest"))
    }

    /// Uploads both copies.
    pub(super) async fn put(&self, to: &Shared, writer: Writer, seed: &Seed) -> Result<ManifestReference> {
        let name = Name::Manifest(writer).to_string();
        let bytes = KIND.seal(&name, to.id, &to.keys, seed, &encoding::encode(self))?;
        let hash = *blake3::hash(&bytes).as_bytes();
        mirror::put(&to.site, &name, bytes).await?;
        Ok(ManifestReference { writer, hash })
    }
}
