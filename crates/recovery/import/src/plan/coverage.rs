//! Decides whether a backup would have contained a path. If so, and it does not, the path had been deleted by then.

use policy::exclude::Excludes;
use repo::BackupInfo;
use types::{ErrorKind, FileKind, SetDefinition};

use crate::{ImportError, Result};

/// The paths that one backup's set selects (docs/protocols/protection-backups.md#set-membership).
pub struct Coverage {
    /// Each has a slash before every name, so that `/` is empty.
    roots: Vec<Vec<u8>>,
    definition: SetDefinition,
    excludes: Excludes,
}

/// An entry of an older backup.
pub struct Candidate<'a> {
    pub path: &'a [u8],
    pub kind: FileKind,
    pub size: u64,
    /// Whether its directory has a `CACHEDIR.TAG`.
    pub is_in_cache: bool,
}

impl Coverage {
    /// Without its definition, a backup counts as excluding nothing.
    pub fn new(backup: &BackupInfo, definition: Option<SetDefinition>) -> Result<Self> {
        let roots = backup.roots.iter().map(|root| root.path.strip_suffix(b"/").unwrap_or(&root.path).to_vec());
        let definition = definition.unwrap_or_default();
        let excludes = Excludes::new(&definition.excludes, &definition.paths);
        let excludes = excludes.map_err(|error| ImportError::rejected(ErrorKind::Corrupt, error.to_string()))?;
        Ok(Self { roots: roots.collect(), definition, excludes })
    }

    /// Returns whether everything below a directory is selected.
    pub fn selects_all(&self, directory: &[u8]) -> bool {
        let SetDefinition { excludes, exclude_larger_than, exclude_caches, .. } = &self.definition;
        excludes.is_empty() && exclude_larger_than.is_none() && !exclude_caches && self.root_length(directory).is_some()
    }

    pub fn selects(&self, &Candidate { path, kind, size, is_in_cache }: &Candidate<'_>) -> bool {
        let Some(root_length) = self.root_length(path) else { return false };
        let is_too_large = self.definition.exclude_larger_than.is_some_and(|limit| size > limit);
        if (kind == FileKind::File && is_too_large) || (is_in_cache && self.definition.exclude_caches) {
            return false;
        }
        let ends = (root_length + 1..path.len()).filter(|&end| path.get(end) == Some(&b'/'));
        let mut directories = ends.filter_map(|end| path.get(..end));
        !directories.any(|directory| self.excludes.matches(directory, root_length, true))
            && !self.excludes.matches(path, root_length, kind == FileKind::Directory)
    }

    /// Returns the length of the innermost root that is `path` or one of its ancestors.
    fn root_length(&self, path: &[u8]) -> Option<usize> {
        let contains = |root: &&Vec<u8>| matches!(path.strip_prefix(root.as_slice()), Some([] | [b'/', ..]));
        self.roots.iter().filter(contains).map(Vec::len).max()
    }
}
