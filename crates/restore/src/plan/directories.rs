//! Maps the selected directories to target paths. Held in memory, at about 100 bytes each.

use std::collections::BTreeMap;

use types::{Lin, Name};

use crate::RelativePath;

/// A deeper path is treated as a cycle in damaged tables.
const DEPTH_MAX: usize = 1 << 16;

/// Why a directory in damaged tables has no path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathError {
    /// An ancestor is missing.
    Detached,
    /// The ancestors form a cycle.
    Cycle,
}

impl PathError {
    /// Returns the failure reason for entries under the directory.
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Detached => "parent directory is missing",
            Self::Cycle => "directory cycle",
        }
    }
}

/// The selected directories.
#[derive(Clone, Debug, Default)]
pub struct Directories {
    parents: BTreeMap<Lin, (Lin, Name)>,
    top: Option<Lin>,
}

impl Directories {
    /// Creates an empty map. `top` is the directory that becomes the target; `None` means `/`.
    #[must_use]
    pub const fn new(top: Option<Lin>) -> Self {
        Self { parents: BTreeMap::new(), top }
    }

    /// Adds a directory. Returns whether it is new.
    pub fn add(&mut self, lin: Lin, parent: Lin, name: Name) -> bool {
        self.parents.insert(lin, (parent, name)).is_none() && self.top != Some(lin)
    }

    /// Returns whether the directory is selected.
    #[must_use]
    pub fn contains(&self, lin: Lin) -> bool {
        self.parents.contains_key(&lin) || self.top == Some(lin)
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.all().count()
    }

    pub fn all(&self) -> impl Iterator<Item = Lin> {
        let top = self.top.iter().filter(|lin| !self.parents.contains_key(lin));
        self.parents.keys().chain(top).copied()
    }

    /// Returns a directory's path in the target.
    ///
    /// # Errors
    /// The directory is not connected to the top of the selection.
    pub fn path(&self, lin: Lin) -> Result<RelativePath, PathError> {
        let mut names = Vec::new();
        let mut at = lin;
        while let Some((parent, name)) = self.parents.get(&at) {
            if names.len() >= DEPTH_MAX {
                return Err(PathError::Cycle);
            }
            names.push(name);
            at = *parent;
        }
        if at != self.top.unwrap_or(Lin::ROOT) {
            return Err(PathError::Detached);
        }
        Ok(names.iter().rev().fold(RelativePath::root(), |path, name| path.join(name)))
    }

    /// Returns all reachable directories with their paths, parents first.
    #[must_use]
    pub fn paths(&self) -> Vec<(RelativePath, Lin)> {
        let mut paths: Vec<_> = self.all().filter_map(|lin| Some((self.path(lin).ok()?, lin))).collect();
        paths.sort_unstable();
        paths
    }

    /// Returns the bare name of each unreachable directory, with the reason.
    pub fn unreachable(&self) -> impl Iterator<Item = (RelativePath, PathError)> {
        self.parents.iter().filter_map(|(lin, (_, name))| {
            let unreachable = self.path(*lin).err()?;
            Some((RelativePath::root().join(name), unreachable))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        Name::new(text.to_owned()).unwrap()
    }

    #[test]
    fn paths_are_relative_to_selection() {
        let mut directories = Directories::new(Some(Lin(2)));
        directories.add(Lin(5), Lin(4), name("c"));
        directories.add(Lin(4), Lin(2), name("b"));
        directories.add(Lin(9), Lin(8), name("elsewhere"));
        assert_eq!(directories.path(Lin(5)).unwrap(), RelativePath::parse(b"b/c").unwrap());
        assert_eq!(directories.path(Lin(9)), Err(PathError::Detached));
        let lins: Vec<_> = directories.paths().into_iter().map(|(_, lin)| lin).collect();
        assert_eq!(lins, [Lin(2), Lin(4), Lin(5)]);
    }

    #[test]
    fn detects_cycle() {
        let mut directories = Directories::default();
        directories.add(Lin(5), Lin(6), name("a"));
        directories.add(Lin(6), Lin(5), name("b"));
        assert_eq!(directories.path(Lin(5)), Err(PathError::Cycle));
        assert_eq!((directories.paths().len(), directories.unreachable().count()), (0, 2));
    }
}
