//! What the jobs that restore in place share: `snapshot rollback` and `restore --to-cluster --overwrite`.
//!
//! Each compares first, and checks the usage that it will end with. It is exempt from quotas after that, since it adds before
//! it removes, and must not stop half-way.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use cluster::ClusterError;
use control::optional;
use namespace::View;
use runtime::Seed;
use serde::{Deserialize, Serialize};
use types::problem::{Problem, Remedy, Span};
use types::{Account, Attributes, ErrorKind, FileKind, Lin, Name, OperationError, QuotaState, Resource, text};
use wire::{ErrorCode, Failure, v1};

/// Paths that are listed; all are counted.
const LISTED_MAX: usize = 200;
/// Paths can be long, and the list must fit in a job's record.
const LISTED_LENGTH_MAX: usize = LISTED_MAX * 80;

/// How a path changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    /// It is created.
    Added,
    /// It is removed.
    Removed,
    /// It is replaced, or gets other metadata.
    Modified,
    /// A directory is moved back to it.
    Renamed,
}

/// The paths that a job changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Differences {
    added: u64,
    removed: u64,
    modified: u64,
    /// The first of them, each after a symbol.
    pub listed: Vec<String>,
    /// Whether the top path does not exist.
    pub is_missing: bool,
    /// The files that an overwrite replaces only because they cannot be read. Their paths count as modified.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub(crate) unreadable: u64,
}

impl Differences {
    /// Counts a path.
    pub fn record(&mut self, difference: Difference, path: impl Display) {
        let (symbol, count) = match difference {
            Difference::Added => ('+', &mut self.added),
            Difference::Removed => ('-', &mut self.removed),
            Difference::Modified => ('M', &mut self.modified),
            Difference::Renamed => ('R', &mut self.modified),
        };
        *count += 1;
        if self.listed.len() < LISTED_MAX && self.listed.iter().map(String::len).sum::<usize>() < LISTED_LENGTH_MAX {
            self.listed.push(format!("{symbol} {path}"));
        }
    }

    /// Returns whether nothing differs.
    pub const fn is_empty(&self) -> bool {
        self.added + self.removed + self.modified == 0
    }

    /// Returns the wire form. `undo_snapshot` is empty if none was taken.
    pub fn describe(self, path: &[u8], dry_run: bool, undo_snapshot: String) -> v1::InPlaceChanges {
        let Self { added, removed, modified, listed, is_missing: was_missing, unreadable: _ } = self;
        let path = path.to_vec().into();
        v1::InPlaceChanges { path, dry_run, undo_snapshot, added, removed, modified, listed, was_missing }
    }
}

/// Returns an unused name for the snapshot that undoes a job, which is a `rollback` or a `restore`.
pub fn undo_snapshot_name(job: &str, seed: &Seed) -> String {
    format!("before-{job}-{:012x}", seed.u64() >> 16)
}

/// Returns how lists of jobs and the audit log name a job. A dry run must not pass for the real job, or supersede its failure.
pub fn subject(path: &[u8], dry_run: bool) -> String {
    format!("{}{}", String::from_utf8_lossy(path), if dry_run { " (dry run)" } else { "" })
}

/// What a comparison of saved and live files has found so far.
#[derive(Default)]
pub struct Findings {
    /// The paths that change.
    pub differences: Differences,
    /// How that changes the usage of each account.
    pub growth: Growth,
    /// The live hard-linked files that are kept.
    kept: BTreeSet<Lin>,
}

impl Findings {
    /// Keeps a live file in the place of a saved one that it equals. Returns `false` if it already stands for another,
    /// because names that were separate files would then stay linked.
    pub fn keep(&mut self, live: &Attributes) -> bool {
        live.nlink <= 1 || self.kept.insert(live.lin)
    }

    /// Records that a live directory gets the metadata of a saved one.
    pub fn update_directory(&mut self, path: impl Display, saved: &Attributes, live: &Attributes) {
        self.differences.record(Difference::Modified, path);
        self.growth.charge(live, &[], -1);
        self.growth.add(saved, &[]);
    }
}

/// How a job changes the usage of each account. Memory grows with the hard-linked files that lose a name.
#[derive(Default)]
pub struct Growth {
    accounts: BTreeMap<Account, Usage>,
    removed_links: BTreeMap<Lin, u32>,
}

#[derive(Clone, Copy, Default)]
struct Usage {
    bytes: i128,
    inodes: i128,
}

impl Growth {
    /// Charges a new inode to its owner and to the directory quotas above it.
    pub fn add(&mut self, inode: &Attributes, quotas: &[Account]) {
        self.charge(inode, quotas, 1);
    }

    /// Accounts for an inode that moves from one set of directory quotas to another.
    pub fn transfer(&mut self, inode: &Attributes, from: &[Account], to: &[Account]) {
        if from != to {
            self.charge(inode, from, -1);
            self.charge(inode, to, 1);
        }
    }

    /// Credits an inode once it has lost all its names.
    pub fn unlink(&mut self, inode: &Attributes, quotas: &[Account]) {
        if inode.kind != FileKind::Directory && inode.nlink > 1 {
            let removed = self.removed_links.entry(inode.lin).or_default();
            *removed += 1;
            if *removed < inode.nlink {
                return;
            }
        }
        self.charge(inode, quotas, -1);
    }

    fn charge(&mut self, inode: &Attributes, quotas: &[Account], sign: i128) {
        let bytes = if inode.kind == FileKind::File { inode.size } else { 0 };
        for account in quotas.iter().copied().chain([Account::User(inode.uid), Account::Group(inode.gid)]) {
            let usage = self.accounts.entry(account).or_default();
            usage.bytes += sign * i128::from(bytes);
            usage.inodes += sign;
        }
    }

    /// Fails if an account would grow beyond its quota. `job` is `rollback` or `restore`. Performs blocking I/O.
    pub fn check(&self, live: &View, job: &str) -> Result<(), ClusterError> {
        for (&account, growth) in &self.accounts {
            let quota = optional(live.quota(account))?.filter(|quota| quota.state == QuotaState::Enforced);
            let Some(quota) = quota else { continue };
            for (resource, more, used, limit) in [
                (Resource::Bytes, growth.bytes, quota.used_bytes, quota.limits.bytes),
                (Resource::Inodes, growth.inodes, quota.used_inodes, quota.limits.inodes),
            ] {
                let needed = i128::from(used) + more;
                let Some(limit) = limit.filter(|limit| more > 0 && needed > i128::from(*limit)) else { continue };
                let owner = match account {
                    Account::Directory(lin) => directory_subject(live, lin)?,
                    _ => Span::value(cluster::accounts::read_directory(live)?.account_name(account)),
                };
                let raise = raise_quota(account, &owner, resource);
                let message = text!(
                    "the {} would bring {} to {} {}, but its quota is {}, so nothing was changed: raise \
             it, or choose a smaller path",
                    Span::value(job),
                    owner,
                    Span::value(needed),
                    Span::value(resource),
                    limit
                );
                return Err(Failure::new(ErrorKind::OverQuota, ErrorCode::OverQuota, message).remedy(raise).into());
            }
        }
        Ok(())
    }
}

/// Returns the error of an exceeded directory quota with the path of that directory, or `None` for any other error. Performs
/// blocking I/O.
pub(crate) fn explain_quota(live: &View, error: &OperationError) -> Result<Option<Problem>, namespace::Failure> {
    let &OperationError::OverQuota { account, resource, .. } = error else { return Ok(None) };
    let Account::Directory(lin) = account else { return Ok(None) };
    let owner = directory_subject(live, lin)?;
    let remedies = vec![Remedy::delete_quota_files(), raise_quota(account, &owner, resource)];
    Ok(error.explain_quota(owner.into()).map(|problem| Problem { remedies, ..problem }))
}

fn directory_subject(live: &View, lin: Lin) -> Result<Span, namespace::Failure> {
    let path = live.directory_path(lin)?.unwrap_or_default();
    Ok(Span::path(String::from_utf8_lossy(&path).replace(char::is_control, "?")))
}

/// Returns the remedy for an exhausted limit. It names no amount, because a job keeps it after the quota has changed.
fn raise_quota(account: Account, owner: &Span, resource: Resource) -> Remedy {
    match (account, resource) {
        (Account::Directory(_), Resource::Bytes) => Remedy::raise_quota_of(&owner.text),
        (Account::Directory(_), Resource::Inodes) => Remedy::raise_inode_quota_of(&owner.text),
        _ => Remedy::list_quotas(),
    }
}

/// Returns the inode of an entry, if it and its directory exist. Performs blocking I/O.
pub fn lookup(view: &View, parent: Lin, name: &Name) -> Result<Option<Lin>, namespace::Failure> {
    Ok(optional(view.lookup(parent, name))?.map(|entry| entry.lin))
}

/// Returns the directory quotas that cover the entries of `directory`, given those `above` it. Performs blocking I/O.
pub fn quotas_in(live: &View, directory: Option<Lin>, above: &[Account]) -> Result<Vec<Account>, namespace::Failure> {
    let mut quotas = above.to_vec();
    if let Some(lin) = directory {
        quotas.extend(optional(live.quota(Account::Directory(lin)))?.map(|quota| quota.account));
    }
    Ok(quotas)
}
