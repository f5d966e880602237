//! The files whose data a recovery point lacks, because the primary could not read it
//! (docs/protocols/protection-standby.md#lagging-files).

use std::collections::{BTreeMap, BTreeSet};

use backup::inode_record;
use control::optional;
use namespace::{Failure, View};
use repo::InodeRecord;
use types::{Acl, FileKind, Lin, Name};

use super::local::xattrs;
use crate::in_place::lookup;

/// The most lagging files, all of which the job's record lists.
pub const FILES_MAX: usize = 10_000;
/// The most paths that are recorded and shown, and the most characters of each.
const PATHS_MAX: usize = 10;
const PATH_LENGTH_MAX: usize = 300;

/// The lagging files of a standby, some with their paths.
pub type LaggingFiles = BTreeMap<Lin, Option<String>>;

/// How one step treats the lagging files. Its methods perform blocking I/O.
#[derive(Clone, Default)]
pub struct Lag {
    /// The files whose data the step ignores.
    pub files: BTreeSet<Lin>,
    /// What clients read.
    pub served: Option<View>,
    /// The files that the step makes equal to a file of `served`, each with the LIN of that.
    pub versions: BTreeMap<Lin, Lin>,
    /// A directory entry that the step gives to each, or would.
    names: BTreeMap<Lin, (Lin, Name)>,
}

impl Lag {
    /// Selects `files`, and those that are `known` to lag. The head has the served versions of the latter already.
    pub fn new(mut files: BTreeSet<Lin>, served: Option<View>, known: &LaggingFiles) -> Result<Self, Failure> {
        let mut lag = Self { served, ..Self::default() };
        for &lin in files.iter().filter(|lin| !known.contains_key(lin)) {
            if lag.is_served(lin)? {
                lag.versions.insert(lin, lin);
            }
        }
        files.extend(known.keys());
        Ok(Self { files, ..lag })
    }

    fn is_served(&self, lin: Lin) -> Result<bool, Failure> {
        let Some(served) = &self.served else { return Ok(false) };
        Ok(optional(served.attributes(lin))?.is_some_and(|file| file.nlink > 0 && file.kind == FileKind::File))
    }

    /// Returns whether an inode can get a name. A new file that lags can only if it replaces another, which is then its version.
    pub fn may_link(&mut self, lin: Lin, parent: Lin, name: &Name) -> Result<bool, Failure> {
        if !self.files.contains(&lin) {
            return Ok(true);
        }
        self.names.insert(lin, (parent, name.clone()));
        if self.is_served(lin)? {
            return Ok(true);
        }
        if let Some(served) = &self.served
            && let Some(replaced) = lookup(served, parent, name)?
            && self.is_served(replaced)?
        {
            return Ok(*self.versions.entry(lin).or_insert(replaced) == replaced);
        }
        Ok(false)
    }

    /// Returns the attributes that the step gives a lagging file, if any: those of its served version, restricted by
    /// the primary's `new` row.
    pub fn record(&self, lin: Lin, new: Option<InodeRecord>) -> Result<Option<InodeRecord>, Failure> {
        let unchanged = (new.is_some() && self.is_served(lin)?).then_some(lin);
        let (Some(served), Some(version)) = (&self.served, self.versions.get(&lin).copied().or(unchanged)) else {
            return Ok(None);
        };
        let file = served.file(version)?;
        let old = inode_record(&file, xattrs(served, &file.attributes)?);
        Ok(Some(if let Some(new) = new { restrict(old, new) } else { old }))
    }

    /// Adds paths to `lins`, which lag after the step. Some are known only from `before` it.
    pub fn list(&self, head: &View, lins: &BTreeSet<Lin>, before: &LaggingFiles) -> Result<LaggingFiles, Failure> {
        let mut files = LaggingFiles::from_iter(lins.iter().map(|lin| (*lin, None)));
        for (lin, path) in files.iter_mut().take(PATHS_MAX) {
            let links =
                optional(head.attributes(*lin))?.map(|file| head.links_of(&file)).transpose()?.unwrap_or_default();
            *path = before.get(lin).cloned().flatten();
            if let Some((parent, name)) = links.first().or(self.names.get(lin)) {
                let directory = optional(head.directory_path(*parent))?.flatten().unwrap_or_default();
                let whole = format!("{}/{name}", String::from_utf8_lossy(&directory).trim_end_matches('/'));
                *path = Some(whole.chars().filter(|character| !character.is_control()).take(PATH_LENGTH_MAX).collect());
            }
        }
        Ok(files)
    }
}

/// Returns `old` with permissions that admit only those whom both records do, because wider ones may be meant only for the new
/// data. A change other than of the mode makes the file private: to its owner, or to root if that has changed too.
fn restrict(old: InodeRecord, mut new: InodeRecord) -> InodeRecord {
    let trustees = |record: &InodeRecord| {
        let acl = record.xattrs.iter().find(|(name, _)| name == Acl::ACCESS);
        (record.uid, record.gid, acl.and_then(|(_, value)| Acl::decode(value)).map(|acl| acl.with_mode(0)))
    };
    let limit = if trustees(&old) == trustees(&new) { new.mode } else { new.mode & 0o700 };
    let mode = old.mode & limit;
    if let Some((_, value)) = new.xattrs.iter_mut().find(|(name, _)| name == Acl::ACCESS)
        && let Some(acl) = Acl::decode(value)
    {
        *value = acl.with_mode(mode).encode();
    }
    let uid = if old.uid == new.uid { old.uid } else { 0 };
    InodeRecord { mode, uid, gid: new.gid, ctime: new.ctime, xattrs: new.xattrs, ..old }
}

/// Names the lagging files, if there are any.
pub fn describe(files: &LaggingFiles) -> Option<String> {
    let paths = Vec::from_iter(files.values().flatten().cloned()).join(", ");
    (!files.is_empty()).then(|| {
        format!(
            "only the files that the primary cannot read ({}) keep their earlier versions, or are missing: {paths}",
            files.len()
        )
    })
}
