//! Object names and the identifiers in them.
//!
//! Names are write-once and use fixed-width hex, so they sort numerically. Where the newest should list first, the
//! number is inverted (2⁶⁴ − 1 − n). A name includes its writer's generation, epoch, fencing token, node, incarnation
//! and sequence number, so two writers never collide, even if one is a zombie
//! (docs/protocols/protection-repository.md#repository-owner).

mod interval;
mod object_number;

pub use interval::{Interval, JournalId};
pub use object_number::ObjectNumber;

use std::fmt;

use derive_more::{Display, FromStr};
use serde::{Deserialize, Serialize};
use types::{ClusterId, Epoch, Fence, Generation, Incarnation, NodeId};
use uuid::Uuid;

/// The name of the bootstrap object.
pub const BOOTSTRAP_NAME: &str = "holdfast.json";
/// Prefix of key objects.
pub const KEYS_PREFIX: &str = "keys/";
/// Prefix of owner objects.
pub const OWNER_PREFIX: &str = "owner/";
/// Prefix of upload objects.
pub const OBJECTS_PREFIX: &str = site::DATA_PREFIX;
/// Prefix of table runs.
pub const TABLES_PREFIX: &str = "tables/";
/// Prefix of commits.
pub const COMMITS_PREFIX: &str = "commits/";
/// Prefix of manifests.
pub const MANIFESTS_PREFIX: &str = "manifests/";
/// Prefix of saved cluster configurations.
pub const STATE_PREFIX: &str = "state/";
/// Prefix of journal entries.
pub const JOURNAL_PREFIX: &str = "journal/";
/// Prefix of the checkpoints of unfinished backups.
pub const CHECKPOINTS_PREFIX: &str = "checkpoints/";
/// Prefix of the copies of upload objects' footers.
pub const FOOTERS_PREFIX: &str = "footers/";
/// Prefix of the pointers that a move leaves.
pub const MOVED_PREFIX: &str = "moved/";
/// Prefix of the second copy of every object that is not an upload object.
pub const MIRROR_PREFIX: &str = "mirror/";

/// The part of an object name that makes it unique: the writer's identity and a sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Writer {
    /// Owner generation of the writing cluster.
    pub generation: Generation,
    /// The backup being written.
    pub epoch: Epoch,
    /// Fencing token of the job's coordinator.
    pub fence: Fence,
    /// The writing node.
    pub node: NodeId,
    /// Incarnation of the node's process.
    pub incarnation: Incarnation,
    /// Counts the objects that this process writes in this epoch.
    pub sequence: u64,
}

impl Writer {
    /// Identifies the backup that is being written. A later owner may use the epoch of an unfinished one again.
    pub(crate) const fn backup(&self) -> (Generation, Epoch) {
        (self.generation, self.epoch)
    }

    /// Returns the same writer with another sequence number.
    #[must_use]
    pub const fn with_sequence(self, sequence: u64) -> Self {
        Self { sequence, ..self }
    }
}

impl fmt::Display for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { generation, epoch, fence, node, incarnation, sequence } = self;
        write!(f, "{:016x}-{:016x}-{:016x}-", generation.0, epoch.0, fence.0)?;
        write!(f, "{:016x}-{:016x}-{sequence:016x}", node.0, incarnation.0)
    }
}

impl std::str::FromStr for Writer {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut numbers = text.split('-').map(number);
        let mut next = || numbers.next().flatten().ok_or(());
        let writer = Self {
            generation: Generation(next()?),
            epoch: Epoch(next()?),
            fence: Fence(next()?),
            node: NodeId(next()?),
            incarnation: Incarnation(next()?),
            sequence: next()?,
        };
        if numbers.next().is_some() { Err(()) } else { Ok(writer) }
    }
}

/// Parses exactly 16 lower-case hex digits, so that each number has one spelling.
fn number(text: &str) -> Option<u64> {
    let is_canonical = text.len() == 16 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if is_canonical { u64::from_str_radix(text, 16).ok() } else { None }
}

/// Parses a UUID written as 32 lower-case hex digits.
fn uuid(text: &str) -> Option<Uuid> {
    let is_canonical = text.len() == 32 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if is_canonical { Uuid::try_parse(text).ok() } else { None }
}

/// The name of a repository object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
pub enum Name {
    /// `holdfast.json`
    #[display("{BOOTSTRAP_NAME}")]
    Bootstrap,
    /// `keys/<inverted number>-<cluster id>-<checksum>`
    #[display("{KEYS_PREFIX}{:016x}-{}-{checksum:016x}", !number, cluster.0.as_simple())]
    Keys {
        /// Incremented for each new key object.
        number: u64,
        /// The cluster that wrote it.
        cluster: ClusterId,
        /// The first 8 bytes of the object's BLAKE3, so that damage is detectable without the passphrase.
        checksum: u64,
    },
    /// `owner/<inverted generation>-<cluster id>`
    #[display("{OWNER_PREFIX}{:016x}-{}", !generation.0, cluster.0.as_simple())]
    Owner {
        /// The generation.
        generation: Generation,
        /// The cluster that owns the repository in that generation.
        cluster: ClusterId,
    },
    /// `objects/<writer>`
    #[display("{OBJECTS_PREFIX}{_0}")]
    Object(Writer),
    /// `tables/<table>/<level>/<writer>`
    #[display("{TABLES_PREFIX}{table}/{level:02x}/{writer}")]
    Run {
        /// The table.
        table: Table,
        /// Merge level; 0 for runs written by a single backup.
        level: u8,
        /// The writer.
        writer: Writer,
    },
    /// `commits/<inverted generation>-<inverted number>-<writer>`
    #[display("{COMMITS_PREFIX}{:016x}-{:016x}-{writer}", !writer.generation.0, !number)]
    Commit {
        /// The number of the commit.
        number: u64,
        /// The writer. Its generation also leads the name.
        writer: Writer,
    },
    /// `state/<writer>`
    #[display("{STATE_PREFIX}{_0}")]
    State(Writer),
    /// `manifests/<writer>`
    #[display("{MANIFESTS_PREFIX}{_0}")]
    Manifest(Writer),
    /// `journal/<generation>-<anchor>-<revision>-<number>-<seconds>-<nanoseconds>`
    #[display("{JOURNAL_PREFIX}{_0}")]
    Journal(Interval),
    /// `checkpoints/<writer>`
    #[display("{CHECKPOINTS_PREFIX}{_0}")]
    Checkpoint(Writer),
    /// `footers/<writer>`
    #[display("{FOOTERS_PREFIX}{_0}")]
    Footer(Writer),
}

impl Name {
    /// Returns whether it is an interim configuration of the epoch `oldest` or a later one.
    pub(crate) fn is_interim_from(&self, oldest: Option<Epoch>) -> bool {
        matches!((self, oldest), (Self::State(writer), Some(oldest)) if writer.is_journal() && writer.epoch >= oldest)
    }

    /// Returns the writer of an object that a job, a journal or a prune wrote.
    pub(crate) const fn writer(&self) -> Option<Writer> {
        match *self {
            Self::Bootstrap | Self::Keys { .. } | Self::Owner { .. } => None,
            Self::Run { writer, .. } | Self::Commit { writer, .. } | Self::Manifest(writer) => Some(writer),
            Self::Object(writer) | Self::State(writer) | Self::Checkpoint(writer) | Self::Footer(writer) => {
                Some(writer)
            }
            Self::Journal(interval) => Some(interval.journal.writer(NodeId(0), Incarnation(0))),
        }
    }

    /// Parses the name of a primary or mirror copy; `None` for a foreign name.
    pub(crate) fn of_copy(text: &str) -> Option<Self> {
        match text.strip_prefix(MIRROR_PREFIX) {
            Some(primary) => parse(primary).filter(|name| !matches!(name, Self::Object(_) | Self::Footer(_))),
            None => parse(text),
        }
    }
}

/// The string is not a valid repository object name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name:?} is not a repository object name")]
pub struct InvalidName {
    /// The rejected string.
    pub name: String,
}

impl std::str::FromStr for Name {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        parse(text).ok_or_else(|| InvalidName { name: text.to_owned() })
    }
}

fn parse(text: &str) -> Option<Name> {
    if text == BOOTSTRAP_NAME {
        return Some(Name::Bootstrap);
    }
    let (kind, rest) = text.split_once('/')?;
    match kind {
        "keys" => parse_keys(rest),
        "owner" => {
            let (generation, cluster) = rest.split_once('-')?;
            Some(Name::Owner { generation: Generation(!number(generation)?), cluster: ClusterId(uuid(cluster)?) })
        }
        "objects" => rest.parse().ok().map(Name::Object),
        "tables" => parse_run(rest),
        "commits" => parse_commit(rest),
        "state" => rest.parse().ok().map(Name::State),
        "manifests" => rest.parse().ok().map(Name::Manifest),
        "journal" => Interval::parse(rest).map(Name::Journal),
        "checkpoints" => rest.parse().ok().map(Name::Checkpoint),
        "footers" => rest.parse().ok().map(Name::Footer),
        _ => None,
    }
}

fn parse_keys(text: &str) -> Option<Name> {
    let mut parts = text.split('-');
    let counter = !number(parts.next()?)?;
    let cluster = ClusterId(uuid(parts.next()?)?);
    let checksum = number(parts.next()?)?;
    parts.next().is_none().then_some(Name::Keys { number: counter, cluster, checksum })
}

fn parse_run(text: &str) -> Option<Name> {
    let mut parts = text.split('/');
    let table = parts.next()?.parse().ok()?;
    let level = parts.next().filter(|level| level.len() == 2)?;
    let writer = parts.next()?.parse().ok()?;
    let name = Name::Run { table, level: u8::from_str_radix(level, 16).ok()?, writer };
    (parts.next().is_none() && name.to_string().strip_prefix(TABLES_PREFIX) == Some(text)).then_some(name)
}

fn parse_commit(text: &str) -> Option<Name> {
    let (generation, rest) = text.split_once('-')?;
    let (counter, writer) = rest.split_once('-')?;
    let writer: Writer = writer.parse().ok()?;
    (!number(generation)? == writer.generation.0).then_some(Name::Commit { number: !number(counter)?, writer })
}

/// The tables of a repository. Their names, in lower case, are part of object names and exported views.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display, FromStr)]
#[display(rename_all = "lowercase")]
#[from_str(rename_all = "lowercase")]
pub enum Table {
    /// LIN → attributes.
    Inodes,
    /// Directory and name → LIN.
    Entries,
    /// LIN and offset → block range.
    Extents,
    /// Digest → block location.
    Blocks,
    /// Number → upload object.
    Objects,
}

impl Table {
    /// All tables, in the order used by footers and commits.
    pub const ALL: [Self; 5] = [Self::Inodes, Self::Entries, Self::Extents, Self::Blocks, Self::Objects];
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITER: Writer = Writer {
        generation: Generation(1),
        epoch: Epoch(0x2a),
        fence: Fence(3),
        node: NodeId(4),
        incarnation: Incarnation(5),
        sequence: 6,
    };

    fn every_kind() -> Vec<Name> {
        let cluster = ClusterId(Uuid::from_u128(0x1234_5678_9abc_def0));
        let tables = Table::ALL.into_iter().map(|table| Name::Run { table, level: 1, writer: WRITER });
        [
            Name::Bootstrap,
            Name::Keys { number: 1, cluster, checksum: 7 },
            Name::Owner { generation: Generation(1), cluster },
            Name::Object(WRITER),
            Name::Commit { number: 9, writer: WRITER },
            Name::State(WRITER),
            Name::Checkpoint(WRITER),
            Name::Footer(WRITER),
        ]
        .into_iter()
        .chain(tables)
        .collect()
    }

    #[test]
    fn names_round_trip() {
        for name in every_kind() {
            assert_eq!(name.to_string().parse(), Ok(name), "{name}");
        }
    }

    #[test]
    fn name_format_is_stable() {
        let writer = "0000000000000001-000000000000002a-0000000000000003-0000000000000004-0000000000000005-\
                      0000000000000006";
        assert_eq!(Name::Object(WRITER).to_string(), format!("objects/{writer}"));
        let commit = Name::Commit { number: 9, writer: WRITER }.to_string();
        assert_eq!(commit, format!("commits/fffffffffffffffe-fffffffffffffff6-{writer}"));
        let run = Name::Run { table: Table::Inodes, level: 1, writer: WRITER }.to_string();
        assert_eq!(run, format!("tables/inodes/01/{writer}"));
    }

    #[test]
    fn rejects_non_canonical_names() {
        for name in every_kind() {
            let text = name.to_string();
            for other in [text.to_uppercase(), format!("{text}0"), format!("{text}/"), format!("/{text}")] {
                assert!(other.parse::<Name>().is_err(), "{other}");
            }
        }
        for text in ["", "objects/", "commits/x", "keys/1-2-3", "tables/inodes/1/x", "holdfast.json.bak"] {
            assert!(text.parse::<Name>().is_err(), "{text}");
        }
    }

    #[test]
    fn newest_commit_sorts_first() {
        let commit = |generation, number| {
            Name::Commit { number, writer: Writer { generation: Generation(generation), ..WRITER } }.to_string()
        };
        assert!(commit(1, 10) < commit(1, 9));
        assert!(commit(2, 1) < commit(1, 10));
    }
}
