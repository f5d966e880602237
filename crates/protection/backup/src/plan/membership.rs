//! Decides which inodes belong to a backup set (docs/protocols/protection-backups.md#set-membership).
//!
//! A set is the file system tree pruned to the roots, their ancestors, and their descendants that are not excluded. The
//! decision is made per name, and an inode is in the set if any of its names is. It depends only on the definition and
//! the snapshot's metadata, so every node and every later job reaches the same result.

use std::collections::{HashMap, HashSet, VecDeque};

use bytes::Bytes;
use control::optional;
use namespace::{Failure, View};
use policy::exclude::Excludes;
use types::{Attributes, FileKind, Job, Lin, Name, PolicyTarget, SetDefinition, Tail};

use super::{Item, Piece, Pieces, Result};

/// Approximate memory limit of the scope cache, in bytes.
const CACHE_BYTES_MAX: usize = 32 << 20;
/// The first name of an inode is cached if it has at least this many.
const CACHED_LINKS_MIN: u32 = 64;
/// Maximum inodes whose first name is cached: about 20 MiB.
const FIRST_LINKS_MAX: usize = 1 << 16;
/// The search for what a set leaves out reads at most this many directory entries, and names this many paths.
const SEARCHED_MAX: usize = 100_000;
const NAMED_MAX: usize = 10;
/// File name and header from the Cache Directory Tagging Specification, <https://bford.info/cachedir/>.
const TAG_NAME: &[u8] = b"CACHEDIR.TAG";
const TAG_SIGNATURE: &[u8] = b"Signature: 8a477f597d28d172789f06886806bc55";

/// A backup set in one snapshot. All calls block.
pub struct Membership {
    view: View,
    definition: SetDefinition,
    /// Paths here have a slash before each name, so that of `/` is empty.
    roots: HashSet<Vec<u8>>,
    ancestors: HashSet<Vec<u8>>,
    excludes: Excludes,
    cache: HashMap<Lin, Scope>,
    cache_bytes: usize,
    first_links: FirstLinks,
}

/// Caches one name of each inode that has many. A walk asks for it at every name, which must not take quadratic time.
#[derive(Default)]
pub(super) struct FirstLinks(HashMap<Lin, Option<Link>>);

type Link = (Lin, Name);

impl FirstLinks {
    pub(super) fn get(&self, lin: Lin) -> Option<&Option<Link>> {
        self.0.get(&lin)
    }

    /// Returns `first`.
    pub(super) fn remember(&mut self, view: &View, lin: Lin, first: Option<Link>) -> Result<Option<Link>, Failure> {
        if optional(view.attributes(lin))?.is_some_and(|inode| inode.nlink >= CACHED_LINKS_MIN) {
            if self.0.len() >= FIRST_LINKS_MAX {
                self.0.clear();
            }
            self.0.insert(lin, first.clone());
        }
        Ok(first)
    }
}

/// Everything about a directory that affects which of its entries are in the set. While scope and definition stay the
/// same, so does the decision about every unchanged entry. The default is the scope of a directory outside the set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Scope {
    selects: Selects,
    /// Kept only where it matters, so that renaming a directory usually preserves its scope.
    path: Option<Bytes>,
    /// Length of the prefix of `path` that names the innermost root, if patterns are anchored there.
    root_length: usize,
}

/// The entries of a directory that are candidates for the set, besides roots and their ancestors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Selects {
    #[default]
    Nothing,
    CacheTag,
    Everything,
}

impl Scope {
    pub(crate) fn is_outside(&self) -> bool {
        *self == Self::default()
    }

    /// Returns an entry's path, or just `/name` where the directory's path does not matter.
    fn join(&self, name: &Name) -> Vec<u8> {
        [self.path.as_deref().unwrap_or_default(), name.as_bytes()].join(&b'/')
    }
}

impl Membership {
    /// Returns the job's set in its snapshot, and in its base snapshot under the definition used then.
    pub fn of_job(view: &View, job: &Job, policy: &PolicyTarget) -> Result<(Self, Option<Self>)> {
        let base_definition = policy.target.base_definition.as_ref().unwrap_or(&job.definition);
        let base = job.base_snapshot.map(|base| Self::new(view.at(base)?, base_definition));
        Ok((Self::new(view.at(job.snapshot)?, &job.definition)?, base.transpose()?))
    }

    pub(crate) fn new(view: View, definition: &SetDefinition) -> Result<Self> {
        let roots = definition.paths.iter().map(|path| path.trim_end_matches('/'));
        let ancestors = roots.clone().flat_map(|root| root.match_indices('/').filter_map(|(end, _)| root.get(..end)));
        Ok(Self {
            view,
            definition: definition.clone(),
            roots: roots.map(Vec::from).collect(),
            ancestors: ancestors.map(Vec::from).collect(),
            excludes: Excludes::new(&definition.excludes, &definition.paths)?,
            cache: HashMap::new(),
            cache_bytes: 0,
            first_links: FirstLinks::default(),
        })
    }

    /// Switches to a newer view of the same snapshot. A long-lived view keeps the store from compacting.
    pub fn renew(&mut self, view: View) {
        self.view = view;
    }

    /// Announces the inodes that will be read next; see [`View::with_read_ahead`].
    pub(crate) fn read_ahead(&mut self, lins: impl IntoIterator<Item = Lin>) {
        self.view = self.view.with_read_ahead(lins);
    }

    /// Returns the snapshot view.
    pub const fn view(&self) -> &View {
        &self.view
    }

    pub(crate) const fn definition(&self) -> &SetDefinition {
        &self.definition
    }

    /// Returns the inode's names that are in the set, sorted.
    pub(crate) fn links(&mut self, lin: Lin) -> Result<Vec<(Lin, Name)>, Failure> {
        optional(self.view.attributes(lin))?.map_or(Ok(Vec::new()), |inode| self.links_of(&inode))
    }

    /// Like [`Self::links`], for attributes that were read from [`Self::view`].
    pub(crate) fn links_of(&mut self, inode: &Attributes) -> Result<Vec<(Lin, Name)>, Failure> {
        let mut inside = Vec::new();
        for (parent, name) in self.view.links_of(inode)? {
            if self.contains_entry(parent, &name, inode.lin)? {
                inside.push((parent, name));
            }
        }
        inside.sort_unstable();
        Ok(inside)
    }

    /// Returns the first of [`Self::links`].
    pub(crate) fn first_link(&mut self, lin: Lin) -> Result<Option<(Lin, Name)>, Failure> {
        if let Some(first) = self.first_links.get(lin) {
            return Ok(first.clone());
        }
        let first = self.links(lin)?.into_iter().next();
        self.first_links.remember(&self.view, lin, first)
    }

    /// Returns whether an existing directory entry for `lin` is in the set.
    pub(crate) fn contains_entry(&mut self, parent: Lin, name: &Name, lin: Lin) -> Result<bool, Failure> {
        let scope = self.scope(parent)?;
        let leads_to_root = |path| self.roots.contains(&path) || self.ancestors.contains(&path);
        Ok((scope.path.is_some() && leads_to_root(scope.join(name))) || self.selects(&scope, name, lin)?)
    }

    /// Returns whether all entries of a directory are known to be in the set without reading them.
    pub(crate) fn contains_all_entries(&mut self, directory: Lin) -> Result<bool, Failure> {
        Ok(!self.filters_entries() && self.scope(directory)?.selects == Selects::Everything)
    }

    /// Returns the topmost paths outside the set, followed by a note if the search has stopped early.
    fn left_out(&mut self) -> Result<Vec<String>, Failure> {
        let (mut paths, mut budget) = (Vec::new(), SEARCHED_MAX);
        let mut pending = VecDeque::from([(Lin::ROOT, String::new())]);
        while let Some((directory, path)) = pending.pop_front() {
            if self.contains_all_entries(directory)? && !self.definition.exclude_caches {
                continue;
            }
            for entry in self.view.read_directory(directory, None, budget)? {
                if !self.contains_entry(directory, &entry.name, entry.lin)? {
                    paths.push(format!("{path}/{}", entry.name));
                } else if entry.kind == FileKind::Directory {
                    pending.push_back((entry.lin, format!("{path}/{}", entry.name)));
                }
                budget -= 1;
                if budget == 0 || paths.len() == NAMED_MAX {
                    paths.push("any other files that it excludes (the search stopped early)".to_owned());
                    return Ok(paths);
                }
            }
        }
        Ok(paths)
    }

    /// Returns the directories whose scope depends on this file's content.
    pub(crate) fn tagged_by(&self, lin: Lin) -> Result<Vec<Lin>, Failure> {
        if !self.definition.exclude_caches {
            return Ok(Vec::new());
        }
        let links = optional(self.view.links(lin))?.unwrap_or_default().into_iter();
        Ok(links.filter(|(_, name)| name.as_bytes() == TAG_NAME).map(|(parent, _)| parent).collect())
    }

    /// Climbs to the nearest directory whose scope is cached, then derives the scopes on the way back down.
    pub(crate) fn scope(&mut self, directory: Lin) -> Result<Scope, Failure> {
        let mut at = directory;
        let mut below = Vec::new();
        let mut scope = loop {
            if let Some(scope) = self.cache.get(&at) {
                break scope.clone();
            }
            if at == Lin::ROOT {
                break self.derive(at, Some(Vec::new()), None)?;
            }
            let link = optional(self.view.links(at))?.unwrap_or_default().pop();
            let Some((parent, name)) = link else { break Scope::default() };
            below.push((at, name));
            at = parent;
        };
        for (lin, name) in below.into_iter().rev() {
            let path = scope.path.is_some().then(|| scope.join(&name));
            let root_length = self.selects(&scope, &name, lin)?.then_some(scope.root_length);
            scope = self.derive(lin, path, root_length)?;
        }
        Ok(scope)
    }

    /// Computes and caches a scope. `root_length` is the parent's, if the parent selects the directory.
    fn derive(&mut self, directory: Lin, path: Option<Vec<u8>>, root_length: Option<usize>) -> Result<Scope, Failure> {
        let root_length = path.as_ref().filter(|path| self.roots.contains(*path)).map(Vec::len).or(root_length);
        let selects = match root_length {
            None => Selects::Nothing,
            Some(_) if self.definition.exclude_caches && is_cache(&self.view, directory)? => Selects::CacheTag,
            Some(_) => Selects::Everything,
        };
        let anchor = root_length.filter(|_| self.excludes.depend_on_path());
        let path = path.filter(|path| anchor.is_some() || self.ancestors.contains(path));
        if self.cache_bytes > CACHE_BYTES_MAX {
            self.cache.clear();
            self.cache_bytes = 0;
        }
        self.cache_bytes += size_of::<(Lin, Scope)>() + path.as_ref().map_or(0, Vec::len);
        let scope = Scope { selects, path: path.map(Bytes::from), root_length: anchor.unwrap_or(0) };
        self.cache.insert(directory, scope.clone());
        Ok(scope)
    }

    /// Returns whether an entry is below a root and not excluded.
    fn selects(&self, parent: &Scope, name: &Name, lin: Lin) -> Result<bool, Failure> {
        let is_candidate = match parent.selects {
            Selects::Nothing => false,
            Selects::CacheTag => name.as_bytes() == TAG_NAME,
            Selects::Everything => true,
        };
        if !is_candidate || !self.filters_entries() {
            return Ok(is_candidate);
        }
        let Attributes { kind, size, .. } = self.view.attributes(lin)?;
        let too_large = kind == FileKind::File && self.definition.exclude_larger_than.is_some_and(|limit| size > limit);
        Ok(!too_large && !self.excludes.matches(&parent.join(name), parent.root_length, kind == FileKind::Directory))
    }

    const fn filters_entries(&self) -> bool {
        !self.definition.excludes.is_empty() || self.definition.exclude_larger_than.is_some()
    }
}

/// Returns whether a directory has a valid cache tag. Only inline content counts: a block might be readable by one job
/// but not the next, and the two would disagree about the same snapshot.
fn is_cache(view: &View, directory: Lin) -> Result<bool, Failure> {
    let name = Name::new(TAG_NAME).expect("the constant is a valid name");
    let Some(tag) = optional(view.lookup(directory, &name))? else { return Ok(false) };
    let mut pieces = Pieces::new(view, Item { lin: tag.lin, from: 0, until: Some(TAG_SIGNATURE.len() as u64) })?;
    let mut header = Vec::new();
    while let Some(Piece::Tail(Tail { offset, bytes })) = pieces.take()?
        && offset == header.len() as u64
    {
        header.extend_from_slice(&bytes);
    }
    Ok(header.starts_with(TAG_SIGNATURE))
}

/// Returns those of `files` that a backup set includes. Blocks.
pub fn members(view: &View, definition: &SetDefinition, files: Vec<Lin>) -> Result<Vec<Lin>> {
    let mut set = Membership::new(view.clone(), definition)?;
    let mut members = Vec::new();
    for lin in files {
        members.extend((!set.links(lin)?.is_empty()).then_some(lin));
    }
    Ok(members)
}

/// Returns a warning for each policy that leaves out files, which its standby therefore lacks. Performs blocking I/O.
pub fn left_out_files(view: &View) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    for policy in view.policies()?.into_iter().filter(|policy| !policy.spec.schedule.paused) {
        let paths = Membership::new(view.clone(), &policy.spec.definition)?.left_out()?.join(", ");
        let name = policy.spec.name;
        warnings.extend((!paths.is_empty()).then(|| {
            format!("a standby lacks what policy {name} leaves out, and once this cluster follows, only a snapshot has it: {paths}")
        }));
    }
    Ok(warnings)
}
